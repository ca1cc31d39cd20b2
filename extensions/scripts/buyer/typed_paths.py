"""Translates the paths of --include, --exclude and --with into paths from the top of the upload.

Each is read from the folder in which the command was typed, as a shell completes it. One that is not found there is
read from the top of the upload, and then from the script's folder.
"""

from __future__ import annotations

import glob
import os
import posixpath
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from .place import current_folder, typed_subfolder
from .program import Program

_LOCAL_PACKAGE = re.compile(r"(\.[^\[;@]*|[^\[;@:]+/[^\[;@:]*|[^\[;@:]+\.whl)(\[.*\])?")


def included_path(pattern: str, program: Program) -> str:
    for base in _bases(program):
        folder = program.folder / base
        if os.path.lexists(folder / pattern) or next(_matches(pattern, folder), None):
            return os.path.join(base, pattern)
    return pattern


def excluded_patterns(patterns: Sequence[str], program: Program) -> list[str]:
    """Return each pattern for every folder from which it may be meant, since a file that is sent by mistake leaks."""
    lines = []
    for pattern in patterns:
        lines.append(pattern)
        negation, path = ("!", pattern[1:]) if pattern.startswith("!") else ("", pattern)
        if "/" in path.rstrip("/"):  # Any other pattern matches in every folder.
            for base in _bases(program):
                folder = re.sub(r"[\[\]*?]", r"\\\g<0>", base)
                anchored = posixpath.normpath(f"/{folder}/{path}".replace("//", "/")) + "/" * path.endswith("/")
                if base or path.startswith("./"):
                    lines.append(negation + anchored)
            typed_path = Path(os.path.realpath(current_folder() / os.path.dirname(path.rstrip("/")))) / Path(path).name
            if program.folder in typed_path.parents and (
                os.path.isabs(path) or not current_folder().is_relative_to(program.folder)
            ):
                anchored = f"/{typed_path.relative_to(program.folder).as_posix()}" + "/" * path.endswith("/")
                lines.append(negation + anchored)
    return lines


def package_from_top(package: str, program: Program) -> str:
    """Return a requirement whose path, as in `.[train]` or `wheels/a.whl`, begins where a node installs it."""
    if (match := _LOCAL_PACKAGE.fullmatch(package.strip())) is None or os.path.isabs(match[1]):
        return package
    for base in _bases(program):
        path = posixpath.normpath(posixpath.join(base, match[1]))
        files = (program.folder / path / name for name in ("", "pyproject.toml", "setup.py"))
        if any(map(os.path.isfile, files)):
            return f"{path if path == '.' else f'./{path}'}{match[2] or ''}" if base else package
    return package


def _matches(pattern: str, folder: Path) -> Iterator[str]:
    return glob.iglob(pattern, root_dir=folder, recursive=True, include_hidden=True)


def _bases(program: Program) -> list[str]:
    own_folder = "" if program.file is None else "/".join(program.file.parent.relative_to(program.folder).parts)
    return list(dict.fromkeys((typed_subfolder(program.folder), "", own_folder)))
