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
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

from ....common.text import plain
from ....protocol.causes import cause_of, shortened
from ....protocol.errors import LocalError, file_errors
from .entry_point import START_OPTION

_FIRST_LINE_MAX_BYTES = 256  # Linux reads no more of a #! line.
_RUNS: dict[str, Literal["script", "notebook"]] = {".py": "script", ".ipynb": "notebook"}
_METADATA_START = re.compile(r"(?m)^# /// script$")
_METADATA = re.compile(r"(?m)^# /// script\n((?:#(?: .*)?\n)*?)# /// *$")


@dataclass(frozen=True, slots=True)
class Program:
    """The first words of a job's command. `file` is the script in `folder`, or None for a program of the worker."""

    runs: Literal["script", "notebook", "command"]
    words: tuple[str, ...]
    folder: Path
    file: Path | None = None
    has_metadata: bool = False  # Whether the script names its packages inline.
    start: str = ""  # the subfolder in which it starts, if not in `folder` itself

    @property
    def executable(self) -> str | None:
        """A command's program as a path in `folder`, where it need not exist."""
        word = self.words[2 if self.start else 0]
        return posixpath.normpath(posixpath.join(self.start, word)) if self.runs == "command" else None

    def started_in(self, subfolder: Path) -> Program:
        """Return the same program as a command that starts in a subfolder. A node of any release can run that."""
        words = self.words
        if self.file is not None:
            path = Path(os.path.relpath(self.file, subfolder)).as_posix()
            is_plain = self.runs == "script" and not path.startswith("-")
            words = (*(["python"] if self.runs == "script" else words[:-1]), path if is_plain else f"./{path}")
        start = subfolder.relative_to(self.folder).as_posix()
        return replace(self, runs="command", words=("env", START_OPTION + start, *words), start=start)

    def moved_to(self, folder: Path) -> Program:
        """Return the same script as it is started in its folder or in one above."""
        assert self.file is not None
        path = self.file.relative_to(folder).as_posix()
        return replace(self, words=(*self.words[:-1], f"./{path}" if self.runs == "command" else path), folder=folder)


def find_program(name: str, folder: Path | None) -> Program:
    """Return the program that a path or a command's name stands for. Raises LocalError."""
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
        return Program("command", (name,), _checked_folder(folder or Path()))
    file = file.parent.resolve() / file.name
    folder = _checked_folder(folder or file.parent)
    if not file.is_relative_to(folder):
        raise LocalError(f"{file} is outside {folder}", field="folder", fix="name a folder that holds the script")
    path = file.relative_to(folder).as_posix()
    runs = _RUNS.get(file.suffix.lower())
    with file_errors(file, field="script", fix="make it readable"), file.open("rb") as stream:
        content = stream.read() if runs else stream.readline(_FIRST_LINE_MAX_BYTES)
    if runs == "script":
        return Program(runs, (path,), folder, file, _has_metadata(content, file))
    if runs == "notebook":
        _check_notebook(content, file)
        return Program(runs, (path,), folder, file)
    if content.startswith(b"#!") and content.endswith(b"\r\n"):
        fix = "save it with LF line ends, for example with dos2unix"
        raise LocalError(f"{file} has Windows line ends, so Linux cannot run its #! line", field="script", fix=fix)
    if content.startswith((b"#!", b"\x7fELF")):
        return Program("command", (f"./{path}",), folder, file)
    if file.suffix == ".sh":
        return Program("command", ("bash", f"./{path}"), folder, file)
    fix = f"begin it with a #! line, or name its interpreter: cyxnode submit script -- PROGRAM {plain(path)}"
    raise LocalError(f"{file} is not a Python file, a notebook or an executable", field="script", fix=fix)


def _is_command(name: str, folder: Path) -> bool:
    """Return whether this Python or the project has such a command, which is often named like its package."""
    entry_point = rf"""(?<![\w-]){re.escape(name)}["']?\s*=\s*["']?[\w.]+:\w""".encode()
    for file in ("pyproject.toml", "setup.py", "setup.cfg"):
        with suppress(OSError):
            if re.search(entry_point, (folder / file).read_bytes()):
                return True
    return name in ("bash", "make", "sh") or shutil.which(name, path=sysconfig.get_path("scripts")) is not None


def _checked_folder(folder: Path) -> Path:
    folder = folder.resolve()
    if Path.home().resolve().is_relative_to(folder):
        fix = "move the script into a folder of its own, or name such a folder with --folder"
        raise LocalError(f"{folder} would be uploaded, with all of your home folder", field="folder", fix=fix)
    return folder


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
