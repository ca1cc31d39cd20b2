"""Fast-forwards a git clone in two steps, so that it can be refused before any file has changed."""

from __future__ import annotations

import subprocess
import zipfile
from dataclasses import dataclass
from pathlib import Path

from ...common.hints import installer_command
from ...common.installer import InstallError


@dataclass(frozen=True, slots=True)
class FastForward:
    """A fetched commit that the clone in `folder` can move to without losing anything."""

    folder: Path
    commit: str

    def export(self, target: Path) -> None:
        """Write the commit's files into the folder `target`."""
        archive_path = target.with_suffix(".zip")
        _git(self.folder, "archive", f"--output={archive_path}", self.commit, failure="cannot be exported")
        with zipfile.ZipFile(archive_path) as archive:
            archive.extractall(target)

    def apply(self) -> None:
        _git(self.folder, "merge", "--ff-only", self.commit, failure="cannot be fast-forwarded")


def fetch(folder: Path) -> FastForward | None:
    """Fetch the branch that a clone follows. Return None if it has nothing new, and raise if it cannot be followed."""
    _git(folder, "rev-parse", "@{upstream}", failure="follows no remote branch")
    _git(folder, "fetch", "--quiet", failure="cannot be fetched")
    commit = _git(folder, "rev-parse", "@{upstream}", failure="follows no remote branch")
    if not _git(folder, "rev-list", f"HEAD..{commit}", failure="cannot be read"):
        return None
    _git(folder, "merge-base", "--is-ancestor", "HEAD", commit, failure="has commits that its remote branch lacks")
    _git(folder, "status", "--short", failure="cannot be read")  # Without this, a touched file would count as changed.
    _git(folder, "read-tree", "-n", "-m", "-u", "HEAD", commit, failure="has changes that the update would overwrite")
    return FastForward(folder, commit)


def _git(folder: Path, *arguments: str, failure: str) -> str:
    fix = f"resolve that with git, or install its files as they are: {installer_command('--update', str(folder))}"
    command = ["git", "-C", str(folder), *arguments]
    try:
        process = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    except FileNotFoundError:
        raise InstallError(f"--update: the clone {folder} needs git", fix="install git") from None
    if process.returncode:
        reason = process.stderr.strip().partition("\n")[0].removeprefix("fatal: ").removeprefix("error: ")
        raise InstallError(f"--update: the clone {folder} {failure}" + (reason and f": {reason}"), fix=fix)
    return process.stdout.strip()
