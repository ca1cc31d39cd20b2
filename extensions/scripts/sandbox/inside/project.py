"""Finds the Python project that a script belongs to, and reads its `pyproject.toml`."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from packaging.utils import canonicalize_name

from . import JOB_FOLDER
from .environment import SetupFailed, is_set

# A project's files can hold values of any type, which nothing has checked.
PROJECT_ERRORS = (SetupFailed, ValueError, TypeError, LookupError, AttributeError, NotImplementedError)
_BUILD_LIBRARY = re.compile(rb"(?m)^\s*(?:from|import)\s+(?:setuptools|distutils|skbuild)\b")


@dataclass(frozen=True, slots=True)
class Project:
    """A folder with the tables of its `pyproject.toml`, which are empty if it has only a `setup.py`."""

    folder: Path
    tables: dict[str, Any]

    def get(self, *keys: str) -> Any:
        """Return the value below these keys, or None."""
        value: Any = self.tables
        for key in keys:
            value = value.get(key) if isinstance(value, dict) else None
        return value

    @property
    def name(self) -> str:
        return canonicalize_name(self.get("project", "name") or self.get("tool", "poetry", "name") or "")

    @property
    def has_setup_script(self) -> bool:
        """Whether its `setup.py` builds a package. Some scripts of that name download data instead."""
        script = self.folder / "setup.py"
        return script.is_file() and bool(_BUILD_LIBRARY.search(script.read_bytes()))

    @property
    def is_package(self) -> bool:
        """Whether it is meant to be built and installed, and is not only a folder of scripts with dependencies."""
        if (choice := self.get("tool", "uv", "package")) is not None:
            return bool(choice)
        if self.get("tool", "poetry", "package-mode") is False:
            return False
        return bool(self.get("build-system") or self.get("project", "scripts") or self.has_setup_script)

    @property
    def declares_anything(self) -> bool:
        """Whether it is a project at all. Many a `pyproject.toml` only configures tools."""
        keys = [("project",), ("tool", "poetry"), ("tool", "uv", "workspace"), ("dependency-groups",)]
        has_setup_table = self.get("build-system") and (self.folder / "setup.cfg").is_file()
        return any(self.get(*key) for key in keys) or bool(has_setup_table) or self.has_setup_script

    @property
    def is_for_uv(self) -> bool:
        """Whether `uv sync` can install it, which reads neither Poetry's tables nor a `setup.py` alone."""
        return any(self.get(*keys) for keys in [("project",), ("tool", "uv", "workspace"), ("dependency-groups",)])

    @property
    def uv_settings(self) -> dict[str, Any]:
        """Its settings for uv. A `uv.toml` hides those of `pyproject.toml`."""
        file = self.folder / "uv.toml"
        return _read_toml(file) if file.is_file() else dict(self.get("tool", "uv") or {})

    @property
    def groups(self) -> dict[str, list[Any]]:
        tables = self.get("dependency-groups") or {}
        groups: dict[str, list[Any]] = {canonicalize_name(name): items for name, items in tables.items()}
        return groups | {"dev": [*groups.get("dev", ()), *(self.get("tool", "uv", "dev-dependencies") or ())]}

    def group_requirements(self, group: str, parents: tuple[str, ...] = ()) -> Iterator[str]:
        """Yield the requirements of a dependency group (PEP 735), with those of the groups that it includes."""
        if group in parents or group not in self.groups:
            raise SetupFailed(f"the dependency group {group!r} is missing, or includes itself")
        for item in self.groups[group]:
            if isinstance(item, str):
                yield item
            else:
                yield from self.group_requirements(canonicalize_name(item["include-group"]), (*parents, group))

    def members(self) -> list[Project]:
        """Return the projects of the uv workspace whose root this is, with the root itself."""

        def folders(key: str) -> set[Path]:
            patterns = map(os.path.normpath, self.get("tool", "uv", "workspace", key) or ())
            return {path.resolve() for pattern in patterns if pattern != "." for path in self.folder.glob(pattern)}

        members = sorted(folders("members") - folders("exclude"))
        return [self, *(read_project(folder) for folder in members if (folder / "pyproject.toml").is_file())]

    def workspace(self) -> Project:
        """Return the root of its uv workspace, or itself."""
        for folder in _up_to_job_folder(self.folder):
            root = read_project(folder)
            if any(member.folder == self.folder for member in root.members()) and root.get("tool", "uv", "workspace"):
                return root
        return self


@dataclass(slots=True)
class Selection:
    """The parts of a project that are installed, as uv's options of the same names choose them."""

    extras: list[str] = field(default_factory=list)
    all_extras: bool = False
    groups: list[str] = field(default_factory=list)
    no_groups: list[str] = field(default_factory=list)
    all_groups: bool = False
    default_groups: bool = True
    all_packages: bool = False

    def options(self) -> list[str]:
        """Return the options of `uv sync` that make this selection."""
        values = {"--extra": self.extras, "--group": self.groups, "--no-group": self.no_groups}
        flags = {"--all-extras": self.all_extras, "--all-groups": self.all_groups, "--all-packages": self.all_packages}
        flags["--no-default-groups"] = not self.default_groups
        options = (f"{name}={value}" for name, items in values.items() for value in items)
        return [*("--no-dev" if each == "--no-group=dev" else each for each in options), *filter(flags.get, flags)]

    def groups_of(self, project: Project) -> list[str]:
        defaults = project.get("tool", "uv", "default-groups")
        if self.all_groups or (self.default_groups and defaults == "all"):
            names = list(project.groups)
        else:
            names = (["dev"] if defaults is None else defaults) if self.default_groups else []
        chosen_names = {canonicalize_name(name) for name in (*names, *self.groups)}
        return sorted((chosen_names - set(map(canonicalize_name, self.no_groups))) & project.groups.keys())


def default_selection() -> Selection:
    """Return what uv would install without options, given the job's variables."""
    no_groups = [*os.environ.get("UV_NO_GROUP", "").split(), *(["dev"] if is_set("UV_NO_DEV") else [])]
    return Selection(no_groups=no_groups, default_groups=not is_set("UV_NO_DEFAULT_GROUPS"))


def read_project(folder: Path) -> Project:
    file = folder / "pyproject.toml"
    return Project(folder, _read_toml(file) if file.is_file() else {})


def _read_toml(file: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(file.read_text(encoding="utf-8-sig"))
    except ValueError as error:
        problem = f"{shown(file)} cannot be read ({error})"
        raise SetupFailed(f"{problem}, but the script can start without it; add --env UV_NO_SYNC=1") from None


def find_project(folder: Path) -> Project | None:
    """Return the nearest project in or above a folder of the job. Raises SetupFailed."""
    projects = map(read_project, _up_to_job_folder(folder.resolve()))
    return next((project for project in projects if project.declares_anything), None)


def shown(path: Path) -> str:
    """Return a path as the buyer knows it."""
    return os.path.relpath(path, JOB_FOLDER)


def _up_to_job_folder(folder: Path) -> list[Path]:
    return [path for path in (folder, *folder.parents) if path.is_relative_to(JOB_FOLDER)]
