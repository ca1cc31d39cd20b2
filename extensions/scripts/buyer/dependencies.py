"""Finds the files that name a job's packages, and the mistakes in them."""

from __future__ import annotations

import json
import os
import posixpath
import re
import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from packaging.requirements import InvalidRequirement, Requirement

from ....common.text import plain
from ....protocol.causes import cause_of
from ....protocol.errors import LocalError
from ..sandbox.inside.lookup import lookup_folders, project_folders
from .preflight import not_sent_error
from .program import Program
from .selection import IGNORED, Selection, exclude_option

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
    return _nearest_files(program, arguments, selection.sizes.__contains__)


def check_dependencies_are_sent(program: Program, arguments: Sequence[str], selection: Selection) -> None:
    """Raise LocalError if a file from which the job would get its packages is neither uploaded nor excluded."""

    def exists(path: str) -> bool:
        return os.path.isfile(selection.folder / path) and not selection.excluded.match_file(path)

    if selection.wanted_paths is not None:  # Such a file in a personal folder may belong to anything.
        return
    for path in _nearest_files(program, arguments, exists):
        file = selection.folder / path
        is_followed = file.name == "requirements.txt" or (not program.has_metadata and file.name == "pyproject.toml")
        if is_followed and file.name in declared_in(file.parent) and path not in selection.sizes:
            raise not_sent_error(f"the job would not get the packages of {path}", path, selection, "folder")


def _nearest_files(program: Program, arguments: Sequence[str], exists: Callable[[str], bool]) -> list[str]:
    paths = []
    for name in (*_FILES, "poetry.lock", "setup.py"):
        find_folders = lookup_folders if name == "requirements.txt" else project_folders
        folders = find_folders(program.runs, (*program.words, *arguments), program.start)
        paths += [path for folder in folders if exists(path := (folder / name).as_posix())][:1]
    return paths


def check_dependencies(program: Program, paths: Sequence[str], selection: Selection) -> Iterator[str]:
    """Yield warnings of the files that name packages. Raises LocalError if the worker cannot install them."""
    is_only_choice = len(paths) == 1 and not program.has_metadata
    for path in paths:
        problems = list[tuple[str, bool]]()
        if path.endswith("requirements.txt"):
            problems = [
                (text, is_fatal and is_only_choice) for text, is_fatal in _requirement_problems(path, selection)
            ]
        elif path.endswith("pyproject.toml") and not program.has_metadata:
            problems = [
                (f"{path} is invalid: {text}", is_fatal)
                for text, is_fatal in _project_problems(selection.folder / path)
            ]
        for problem, is_fatal in problems:
            if is_fatal:
                raise LocalError(plain(problem), field="folder", fix=f"correct it, or add {exclude_option(path)}")
            yield problem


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
            yield from ((f"{place} is {text}", is_fatal) for text, is_fatal in _invalid(line.partition(" --")[0]))


def _project_problems(file: Path) -> Iterator[tuple[str, bool]]:
    try:
        project = tomllib.loads(_text(file)).get("project")
    except ValueError as error:
        yield cause_of(error, 200), True
        return
    dependencies = project.get("dependencies", []) if isinstance(project, dict) else []
    if not isinstance(dependencies, list) or not all(isinstance(text, str) for text in dependencies):
        yield "dependencies must be a list of strings", True
        return
    for text in dependencies:
        if "{root:" not in text and "${" not in text:  # Hatch and PDM expand these.
            yield from _invalid(text)


def _invalid(requirement: str) -> Iterator[tuple[str, bool]]:
    try:
        Requirement(requirement)
    except InvalidRequirement:
        yield f"not a requirement: {requirement:.80}", bool(_NEVER_VALID.fullmatch(requirement))


def _text(file: Path) -> str:
    with suppress(OSError):
        data = file.read_bytes()
        return data.decode(json.detect_encoding(data), "replace")
    return ""
