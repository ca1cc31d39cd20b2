"""Finds the files that name a job's packages, and the mistakes in them."""

from __future__ import annotations

import os
import posixpath
import re
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from packaging.requirements import InvalidRequirement, Requirement

from ....common.text import plain
from ....protocol.causes import cause_of
from ....protocol.errors import LocalError
from .entry_point import entry_point
from .program import Program
from .selection import EXCLUDED, IGNORED, Selection

_FILES = ("pyproject.toml", "uv.lock", "requirements.txt")
# Installers forgive some invalid requirements, but neither "name=1.0" nor "pip install name".
_NEVER_VALID = re.compile(r"[\w.\[\],-]+ *=(?!=).*|[!%]?[\w.-]+ +[A-Za-z][\w.-]*(?: .*|[=<>].*)?")
_PATH_OPTION = re.compile(r"(?:-[rce]|--requirement|--constraint|--editable)[ =]*([^\s$:\\\"'\[#]+)")


def declared_in(folder: Path) -> list[str]:
    """Return the names of the files in a folder that declare packages. A pyproject.toml may only configure tools."""
    names = [name for name in _FILES if os.path.isfile(folder / name)]
    if "pyproject.toml" in names and not re.search(
        r"(?m)^\[(project|tool\.poetry)\b", _text(folder / "pyproject.toml")
    ):
        names.remove("pyproject.toml")
    return names


def add_lock_files(selection: Selection) -> None:
    """Send each uv.lock that git ignores with its pyproject.toml, since the author's uv follows it."""
    for path, why in tuple(selection.left_out.items()):
        folder, name = posixpath.split(path)
        if (name, why) == ("uv.lock", IGNORED) and posixpath.join(folder, "pyproject.toml") in selection.sizes:
            selection.add_file(selection.folder / path)


def dependency_files(program: Program, arguments: Sequence[str], selection: Selection) -> list[str]:
    """Return the uploaded files that name packages, from the places in which a node looks for them."""
    entry = entry_point(program.runs, (*program.words, *arguments))
    script = Path(entry.path if entry is not None and entry.path in selection.sizes else "")
    project_folders = [*(script.parents or (Path(program.start), *Path(program.start).parents)), Path()]
    requirements_folders = [Path(program.start) if program.runs == "command" else script.parent, Path()]
    paths = []
    for name in (*_FILES, "poetry.lock", "setup.py"):
        folders = requirements_folders if name == "requirements.txt" else project_folders
        paths += [path for folder in folders if (path := (folder / name).as_posix()) in selection.sizes][:1]
    return paths


def check_dependencies(program: Program, paths: Sequence[str], selection: Selection) -> Iterator[str]:
    """Yield warnings of the files that name packages. Raises LocalError if the worker cannot install them."""
    is_only_choice = len(paths) == 1 and not program.has_metadata
    for path in paths:
        if path.endswith("requirements.txt"):
            for problem, is_fatal in _requirement_problems(path, selection):
                if is_fatal and is_only_choice:
                    raise LocalError(plain(problem), field="folder", fix=f"correct it, or add --exclude /{path}")
                yield problem
        elif path.endswith("pyproject.toml") and (problem := _project_problem(selection.folder / path)):
            yield f"{path} is invalid: {problem}"
    for name in _FILES:
        if name in selection.left_out and selection.left_out[name] != EXCLUDED:
            yield f"{name} is not sent, so the job does not follow it; --include {name} sends it"


def requirement_lines(file: Path) -> Iterator[tuple[int, str]]:
    """Yield the numbered lines of a requirements file, without comments and with continued lines joined."""
    start = ""
    for number, line in enumerate(_text(file).splitlines(), 1):
        text = start + re.sub(r"(^|\s)#.*", "", line)
        start = text[:-1] if text.endswith("\\") else ""
        if not start and text.strip():
            yield number, text.strip()


def _requirement_problems(path: str, selection: Selection) -> Iterator[tuple[str, bool]]:
    for number, line in requirement_lines(selection.folder / path):
        place = f"line {number} of {path}"
        if match := _PATH_OPTION.fullmatch(line):
            is_editable = line.lstrip("-").startswith("e")
            target = posixpath.normpath(posixpath.join("" if is_editable else posixpath.dirname(path), match[1]))
            if not selection.has(target):
                yield f"{place} names {target}, which is not uploaded", not (is_editable or target.startswith("/"))
        elif "@ file://" in line and "${" not in line and not re.search(r"file:///(job|content)/", line):
            yield f"{place} names a file that the worker may not have", False
        elif not re.search(r"^[-.]|[/$\\]|\.(whl|zip|tar\.gz)\b", line):
            requirement = line.partition(" --")[0]
            try:
                Requirement(requirement)
            except InvalidRequirement:
                yield f"{place} is not a requirement: {requirement:.80}", bool(_NEVER_VALID.fullmatch(requirement))


def _project_problem(file: Path) -> str:
    try:
        project = tomllib.loads(_text(file)).get("project")
        dependencies = project.get("dependencies", []) if isinstance(project, dict) else []
        if not isinstance(dependencies, list) or not all(isinstance(text, str) for text in dependencies):
            return "dependencies must be a list of strings"
        for text in dependencies:
            if "{root:" not in text and "${" not in text:  # Hatch and PDM expand these.
                Requirement(text)
    except ValueError as error:
        return cause_of(error, 200)
    return ""


def _text(file: Path) -> str:
    with suppress(OSError):
        data = file.read_bytes()
        return data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig", "replace")
    return ""
