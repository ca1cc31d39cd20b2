"""Shows lent folders in a script's sandbox.

bubblewrap mounts an overlay only from 0.11 on. So a job with lent folders has an outer bubblewrap, in which
`overlays.py` mounts the views and then starts the usual sandbox, which binds them read-only. The outer one confines
nothing. It only gives the right to mount, also where AppArmor keeps user namespaces from other programs.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import trio

from ....common.files import default_home
from ....protocol.lent_mounts import LentMount
from . import limits
from .inside import JOB_FOLDER
from .mounts import bubblewrap, interpreter
from .probe import why_sandbox_fails
from .process import open_sandbox

_STAGING = "lent"  # in the job's folder. It is empty outside the outer bubblewrap.


class UnusableFolder(Exception):
    """A lent folder cannot be shown to a script. The text is for its buyer."""


def owners_problem(name: str, problem: str) -> str:
    return f"the lent folder {name} {problem}; ask the node's owner to check it with `cyxnode folder ls`"


def why_private(path: Path, cyxnode_home: Path) -> str:
    """Return why a folder must not be lent, or an empty string. It compares inodes, so a bind mount hides nothing."""
    homes = [home for home in (cyxnode_home, default_home()) if home.exists()]
    if _is_within(Path.home(), path):
        return "holds the owner's home folder"
    if any(_is_within(home, path) for home in homes):
        return "holds cyxnode's keys"
    return "lies in a cyxnode home" if any(_is_within(path, home) for home in homes) else ""


def _is_within(inner: Path, outer: Path) -> bool:
    inner = Path(os.path.realpath(inner))
    for folder in (inner, *inner.parents):
        with suppress(OSError):
            if folder.samefile(outer):
                return True
    return False


def lent_mounts(job_folder: Path, mounts: Sequence[LentMount]) -> list[str]:
    """Create the mount points in a job's folder, and return the script's mounts. Raises UnusableFolder.

    No process of the job runs meanwhile, so a mount point stays as it was checked.
    """
    argv = []
    for mount in dict.fromkeys(mounts):
        folder = job_folder / "files"
        for part in Path(mount.path).parts:
            folder /= part
            with suppress(FileExistsError):
                folder.mkdir()
            if folder.is_symlink() or not folder.is_dir():
                problem = f"{mount.name} cannot be shown at {mount.path!r:.80}, because a file or a link is in the way"
                raise UnusableFolder(f"the lent folder {problem}; give --lent another path")
        target = os.path.join(JOB_FOLDER, mount.place)
        argv += ["--ro-bind", str(job_folder.resolve() / _STAGING / f"view-{mount.name}"), target]
    return argv


def with_views(job_folder: Path, folders: Mapping[str, Path], cyxnode_home: Path, command: Sequence[str]) -> list[str]:
    """Wrap a script's bubblewrap so that it finds the sources of `lent_mounts`. Raises UnusableFolder.

    The inner bubblewrap becomes process 1 of the outer one, so killing the first process still ends all others.
    """
    if not folders:
        return list(command)
    for name, path in folders.items():
        if problem := why_private(path, cyxnode_home):
            raise UnusableFolder(owners_problem(name, problem))
    staging = job_folder.resolve() / _STAGING
    staging.mkdir(exist_ok=True)
    paths = {name: str(path) for name, path in folders.items()}
    request = json.dumps({"staging": str(staging), "folders": paths, "entries_max": limits.LENT_ENTRIES_MAX})
    argv = [shutil.which("bwrap") or "bwrap", "--unshare-user", "--unshare-pid", "--as-pid-1", "--die-with-parent"]
    argv += ["--uid", "0", "--gid", "0", "--cap-add", "ALL", "--dev-bind", "/", "/"]
    argv += ["--tmpfs", str(staging), "--", interpreter(), "-I", "-S", "-B"]
    return [*argv, str(Path(__file__).with_name("overlays.py")), request, *command]


async def why_unlendable(path: Path, cyxnode_home: Path) -> str:
    """Show a folder to a trial sandbox, and return why a job would not get it, or an empty string."""
    if problem := why_private(path, cyxnode_home):
        return problem
    if obstacle := await trio.to_thread.run_sync(why_sandbox_fails, cyxnode_home):
        return f"cannot be shown to a sandbox: {obstacle}"
    with ExitStack() as resources:
        job_folder = Path(resources.enter_context(tempfile.TemporaryDirectory(dir=cyxnode_home)))
        output = resources.enter_context(tempfile.TemporaryFile())
        mounts = ["--proc", "/proc", *lent_mounts(job_folder, [LentMount("trial")])]
        trial = bubblewrap(cyxnode_home, mounts, ["/bin/sh", "-c", """echo '{"is_ready": true}' >&0"""])
        command = with_views(job_folder, {"trial": path}, cyxnode_home, trial)
        with trio.move_on_after(limits.PROBE_TIMEOUT_S):
            async with open_sandbox(command, output.fileno()) as sandbox:
                report, _ = await sandbox.receive(resources)
            if report:
                return str(report.get("problem", ""))
        cause = os.fsdecode(os.pread(output.fileno(), limits.PIECE_BYTES, 0)).strip() or "it does not answer"
        return f"cannot be shown to a sandbox: {cause}"
