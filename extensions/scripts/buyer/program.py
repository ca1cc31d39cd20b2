"""Works out what a script job runs and in which folder, and finds the mistakes that would end it on its worker."""

from __future__ import annotations

import json
import os
import posixpath
import re
import shutil
import sysconfig
import tomllib
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

from ....common.installer import shell_line
from ....common.text import plain
from ....protocol.causes import cause_of, shortened
from ....protocol.errors import LocalError, file_errors
from .place import Place, choose_place, current_folder

_FIRST_LINE_MAX_BYTES = 256  # Linux reads no more of a #! line.
_RUNS: dict[str, Literal["script", "notebook"]] = {".py": "script", ".ipynb": "notebook"}
_INTERPRETERS = {".r": "Rscript", ".jl": "julia", ".js": "node", ".pl": "perl", ".rb": "ruby", ".lua": "lua"}
_METADATA_START = re.compile(r"(?m)^# /// script$")
_METADATA = re.compile(r"(?m)^# /// script\n((?:#(?: .*)?\n)*?)# /// *$")


@dataclass(frozen=True, slots=True)
class Program:
    """The first words of a job's command. `file` is the script in `folder`, or None for a program of the worker.

    The words name the script by its path from `start`, as in the user's shell.
    """

    runs: Literal["script", "notebook", "command"]
    words: tuple[str, ...]
    folder: Path
    file: Path | None = None
    has_metadata: bool = False  # Whether the script names its packages inline.
    start: str = ""  # the subfolder in which it starts, if not in `folder` itself

    @property
    def executable(self) -> str | None:
        """A command's program as a path in `folder`, where it need not exist."""
        return posixpath.normpath(posixpath.join(self.start, self.words[0])) if self.runs == "command" else None


def find_program(name: str, folder: Path | None, place: Place | None = None) -> Program:
    """Return the program that a path or a command's name stands for. Raises LocalError.

    `folder` is from --folder. A rerun gives the `place` of the earlier job, which is then not chosen again.
    """
    if folder is not None and not os.path.isdir(folder):
        raise LocalError(f"{plain(str(folder))} is not a folder", field="folder", fix="name the folder to upload")
    if re.match(r"https?://", name):
        raise LocalError("is a URL", field="script", fix="download the file, and give its path")
    candidates = [Path(name)] if folder is None else [Path(name), folder / name]
    file = next(filter(os.path.isfile, candidates), None)
    if file is None:
        is_folder = any(map(os.path.isdir, candidates)) and not _is_command(name, folder or Path())
        if not re.fullmatch(r"[\w+-]+(\.[0-9]+)*", name) or is_folder:
            fix = "give the path of a script or a notebook, or a command as separate words after --"
            raise LocalError(f"{plain(name)[:200]!r} is not a file", field="script", fix=fix)
        place = place or choose_place(current_folder(), folder)
        return Program("command", (name,), place.folder, start=place.start)
    file = file.parent.resolve() / file.name
    place = place or choose_place(file.parent, folder)
    folder = place.folder
    if not file.is_relative_to(folder):
        raise LocalError(f"{file} is outside {folder}", field="folder", fix="name a folder that holds the script")
    runs = _RUNS.get(file.suffix.lower())
    start = "/".join(file.parent.relative_to(folder).parts) if runs == "notebook" else place.start  # as in Jupyter
    path = Path(os.path.relpath(file, folder / start)).as_posix()
    with file_errors(file, field="script", fix="make it readable"), file.open("rb") as stream:
        content = stream.read() if runs else stream.readline(_FIRST_LINE_MAX_BYTES)
    if runs == "script":
        return Program(runs, (path,), folder, file, _has_metadata(content, file), start)
    if runs == "notebook":
        _check_notebook(content, file)
        return Program(runs, (path,), folder, file, start=start)
    if content.startswith(b"#!") and content.endswith(b"\r\n"):
        fix = "save it with LF line ends, for example with dos2unix"
        raise LocalError(f"{file} has Windows line ends, so Linux cannot run its #! line", field="script", fix=fix)
    if content.startswith((b"#!", b"\x7fELF")):
        return Program("command", (f"./{path}",), folder, file, start=start)
    if file.suffix == ".sh":
        return Program("command", ("bash", f"./{path}"), folder, file, start=start)
    example = shell_line("cyxnode", "submit", "script", "--", _INTERPRETERS.get(file.suffix.lower(), "bash"), path)
    fix = plain(f"begin it with a #! line, or name its interpreter, as in: {example}")
    raise LocalError(f"{file} is not a Python file, a notebook or an executable", field="script", fix=fix)


def _is_command(name: str, folder: Path) -> bool:
    """Return whether this Python or the project has such a command, which is often named like its package."""
    entry_point = rf"""(?<![\w-]){re.escape(name)}["']?\s*=\s*["']?[\w.]+:\w""".encode()
    for file in ("pyproject.toml", "setup.py", "setup.cfg"):
        with suppress(OSError):
            if re.search(entry_point, (folder / file).read_bytes()):
                return True
    return name in ("bash", "make", "sh") or shutil.which(name, path=sysconfig.get_path("scripts")) is not None


def _check_notebook(content: bytes, file: Path) -> None:
    fix = "open it in Jupyter, and save it again"
    try:
        notebook = json.loads(content)
    except (ValueError, RecursionError) as error:
        raise LocalError(f"{file} is not valid JSON: {cause_of(error, 200)}", field="script", fix=fix) from None
    cells = notebook.get("cells") if isinstance(notebook, dict) else None
    if not isinstance(cells, list) or not all(isinstance(cell, dict) and "source" in cell for cell in cells):
        raise LocalError(f"{file} is not a notebook of format 4", field="script", fix=fix)


def _has_metadata(content: bytes, file: Path) -> bool:
    """Return whether a script has inline metadata (PEP 723). Raises LocalError if that cannot be read."""
    text = re.sub(r"\r\n?", "\n", content.decode("utf-8-sig", "replace"))
    if not _METADATA_START.search(text):
        return False
    try:
        blocks = _METADATA.findall(text)
        if len(blocks) != 1:
            raise ValueError("there must be one block of comment lines, which ends with '# ///'")
        metadata = tomllib.loads("\n".join(line[2:] for line in blocks[0].split("\n")))
        dependencies = metadata.get("dependencies", [])
        python_versions = metadata.get("requires-python", "")
        if not isinstance(dependencies, list) or not all(isinstance(item, str) for item in dependencies):
            raise ValueError("dependencies must be a list of strings")
        SpecifierSet(str(python_versions))
        for dependency in dependencies:
            Requirement(dependency)
    except ValueError as error:
        problem = f"the inline metadata of {file} is invalid: {shortened(plain(' '.join(str(error).split())), 200)}"
        raise LocalError(problem, field="script", fix="correct the block that begins with '# /// script'") from None
    return True
