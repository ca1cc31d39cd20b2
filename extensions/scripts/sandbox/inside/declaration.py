"""Hashes all that declares a job's requirements, so that a rerun can tell whether its record still holds.

Comments of a requirements file, a project's version, the settings of other tools and the code do not count.
"""

from __future__ import annotations

import configparser
import hashlib
import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from .environment import NOTEBOOK_PACKAGES
from .layers import file_digest
from .logins import VARIABLE

if TYPE_CHECKING:
    from .project import Project

_TABLES = (
    *(("project", key) for key in ("name", "dependencies", "optional-dependencies", "requires-python", "dynamic")),
    *(("tool", "poetry", key) for key in ("dependencies", "extras", "group")),
    *(("tool", "uv"), ("dependency-groups",), ("build-system",)),
)
_PROJECT_FILES = ("uv.lock", "poetry.lock", "uv.toml", ".python-version", "setup.py")
_SETUP_KEY = re.compile(r"(metadata|options) (name|dependency.links|.*require.*)|(options.extras_require|extras) .*")
_LIST_FILE = re.compile(r"[\w./-]+\.(?:txt|in|list)\b")


@dataclass(frozen=True, slots=True)
class Declaration:
    digest: str
    words: set[str]  # Every declared package's name is among them.
    lines: list[str]  # of the requirements, without the projects'
    text: str  # with the projects' tables and the inline metadata


def read_declaration(
    variables: Mapping[str, str],
    metadata: str | None,
    files: Sequence[Path],
    packages: Sequence[str],
    project: Project | None,
    options: object = None,
) -> Declaration:
    """`variables` are those of the order, which has no secrets, and `options` those of `uv run`. Raises SetupFailed."""
    if tuple(packages[-len(NOTEBOOK_PACKAGES) :]) == NOTEBOOK_PACKAGES:  # Only some nodes need them added.
        packages = packages[: -len(NOTEBOOK_PACKAGES)]
    lines = list[str]()
    projects = dict[Path, "Project"]()
    if metadata is not None or files or packages or project:  # Other jobs should not wait for these imports.
        from .project import PROJECT_ERRORS, read_project
        from .requirements import local_project, read_requirements

        lines = read_requirements(metadata, None, packages).lines
        lines += [line for file in files for line in read_requirements(None, file, ()).lines]
        folders = [folder for folder, _ in filter(None, map(local_project, lines))]
        folders += [project.folder] if project else []
        for folder in folders:
            if folder not in projects:
                with suppress(*PROJECT_ERRORS):  # Installing reports them.
                    projects[folder] = read_project(folder)
                    folders += _related_folders(projects[folder])
    tables = {
        str(folder): [*(each.get(*keys) for keys in _TABLES), _setup_requirements(folder)]
        for folder, each in projects.items()
    }
    text = json.dumps([metadata, lines, tables], sort_keys=True, default=str)
    named = VARIABLE.findall(text)
    settings = sorted(item for item in variables.items() if item[0].startswith(("PIP_", "UV_")) or item[0] in named)
    paths = [Path(word) for word in re.findall(r"[\w./+-]+", json.dumps([settings, lines]))]
    paths += [path for each in projects.values() for path in _declaring_files(each)]
    digests = {str(path): file_digest(path) for path in paths if os.path.isfile(path)}
    digest = hashlib.sha256(json.dumps([settings, options, text, digests], sort_keys=True).encode()).hexdigest()[:32]
    return Declaration(digest, set(re.findall(r"[\w.-]+", text)), lines, text)


def _setup_requirements(folder: Path) -> dict[str, str]:
    """Return what a `setup.cfg` says about requirements. Other tools keep their settings in it too."""
    parser = configparser.RawConfigParser(strict=False)
    with suppress(configparser.Error, ValueError):  # A build reports them.
        parser.read(folder / "setup.cfg", encoding="utf-8")
    values = {f"{section} {key}": value for section in parser.sections() for key, value in parser.items(section)}
    return {key: value for key, value in values.items() if _SETUP_KEY.fullmatch(key)}


def _related_folders(project: Project) -> list[Path]:
    members = [member.folder for member in project.workspace().members()]
    return [*members, *(path for path in _source_paths(project) if path.is_dir())]


def _source_paths(project: Project) -> list[Path]:
    tables = json.dumps([project.get("tool", "uv", "sources"), project.get("tool", "poetry")], default=str)
    return [(project.folder / path).resolve() for path in re.findall(r'"path": "([^"]+)"', tables)]


def _declaring_files(project: Project) -> Iterator[Path]:
    """Yield a project's locks and settings, its local wheels, and the lists from which its build may read."""
    yield from (project.folder / name for name in _PROJECT_FILES)
    yield from _source_paths(project)
    if project.get("project") is None or project.get("project", "dynamic"):
        paths = filter(Path.is_file, (project.folder / name for name in ("pyproject.toml", "setup.py")))
        texts = [*(path.read_text(errors="replace") for path in paths), *_setup_requirements(project.folder).values()]
        yield from (project.folder / name for text in texts for name in _LIST_FILE.findall(text))
