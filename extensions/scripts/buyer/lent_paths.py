"""Reads the values of `--lent`, and keeps the places of lent folders out of the upload."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Sequence

from ....common.installer import shell_line
from ....common.text import plain
from ....protocol.errors import LocalError
from ....protocol.lent_mounts import LENT_ROOT, NAME_PATTERN, LentMount, overlapping_path
from ....protocol.limits.lending import FOLDERS_PER_JOB_MAX
from ....protocol.script_text import path_problem
from .program import Program
from .selection import Selection


def lent_mounts(texts: Sequence[str], program: Program) -> tuple[LentMount, ...]:
    """Parse each NAME[=PATH], whose path is relative to where the job starts. Raises LocalError."""
    mounts = tuple(dict.fromkeys(_mount(text, program) for text in texts))
    if len(mounts) > FOLDERS_PER_JOB_MAX:
        fix = "ask the owner to lend one folder that holds several"
        raise LocalError(f"a job takes at most {FOLDERS_PER_JOB_MAX} lent folders", field="lent", fix=fix)
    if path := overlapping_path(mounts):
        problem = f"several folders would be at or below {path}"
        raise LocalError(plain(problem), field="lent", fix="give each a path of its own")
    return mounts


def _mount(text: str, program: Program) -> LentMount:
    name, has_path, typed_path = text.partition("=")
    if not re.match(NAME_PATTERN, name):
        fix = "give a name that `cyxnode folder ls` lists, as in --lent imagenet or --lent imagenet=data"
        raise LocalError(f"{name!r:.80} is not the name of a lent folder", field="lent", fix=fix)
    if not has_path:
        return LentMount(name)
    path = posixpath.normpath(posixpath.join(program.start, typed_path.replace(os.sep, "/")))
    script = program.file.relative_to(program.folder).as_posix() if program.file else ""
    if typed_path.startswith("~") or f"{path}/".startswith(("/", "../")):
        problem = f"lies outside the upload, which is {program.folder}"
    elif path == "." or f"{program.start}/".startswith(f"{path}/") or f"{script}/".startswith(f"{path}/"):
        problem = "would hide the script or the folder in which it starts"
    elif not (problem := path_problem(path)):
        return LentMount(name, path)
    fix = f"give a relative path, as in {shell_line('--lent', f'{name}=data')}, or none for {LENT_ROOT}/{name}"
    raise LocalError(plain(f"the path {typed_path!r:.80} {problem}"), field="lent", fix=fix)


def hiding_patterns(mounts: Sequence[LentMount]) -> list[str]:
    """Return the patterns of `--exclude` for what lies at the places of lent folders."""
    return ["/" + re.sub(r"[\\\[\]*? ]", r"\\\g<0>", mount.path) for mount in mounts if mount.path]


def add_mount_points(selection: Selection) -> None:
    """Send an empty folder for each lent one, whatever an option has included. It is then no news in the result."""
    for lent_path in selection.lent_paths:
        if file := next((path for path in selection.sizes if lent_path.startswith(f"{path}/")), ""):
            problem = f"{lent_path} cannot be a folder, since {file} is a file"
            raise LocalError(plain(problem), field="lent", fix="give another path")
    for paths in (selection.sizes, selection.left_out):
        for path in list(filter(selection.is_lent, paths)):
            del paths[path]
    selection.empty_folders = [path for path in selection.empty_folders if not selection.is_lent(path)]
    for lent_path in selection.lent_paths:
        selection.add_empty_folder(selection.folder / lent_path)


def with_changes(earlier: Sequence[str], added: Sequence[str]) -> tuple[str, ...]:
    """Add the values of a rerun, each in place of an earlier one with the same path."""

    def place(text: str) -> str:
        name, has_path, path = text.partition("=")
        return posixpath.normpath(path) if has_path else f"{LENT_ROOT}/{name}"

    return (*(text for text in earlier if place(text) not in map(place, added)), *added)
