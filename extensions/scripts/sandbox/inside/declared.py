"""Collects what a project depends on: other projects in the job's folder, and packages from elsewhere."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from . import JOB_FOLDER
from .editable import editable_layer
from .environment import SetupFailed
from .packages import applies, installed_packages, name_of
from .poetry import poetry_requirements
from .project import Project, Selection, read_project, shown
from .sources import imported_modules


class Declared:
    """The dependencies of the projects that have been added, on this machine, with uv's sources for them."""

    def __init__(self, root: Project, layers: Sequence[str]) -> None:
        self.root = root  # of the workspace
        self.projects = dict[Path, Project]()
        self.required_folders = set[Path]()  # of the projects that another requires, which must be built
        self.requirements = list[Requirement]()  # without markers
        self.sources = dict[str, dict[str, Any]]()
        self.extras = list[str]()  # that the selections have chosen
        self.groups = list[str]()
        self.skipped_names = set[str]()  # of the default groups' entries that are not installed
        self._layers = layers
        self._members = {member.name: member for member in root.members()}
        self._visited = set[tuple[Path, str]]()

    def select(self, project: Project, selection: Selection) -> None:
        """Add a project as `uv sync` would in its folder. A workspace without a project stands for all its members."""
        is_whole = selection.all_packages or not (project.name or project.is_package)
        for member in self.root.members() if is_whole else [project]:
            all_extras = member.get("project", "optional-dependencies") or () if selection.all_extras else ()
            extras = [*selection.extras, *all_extras]
            self.extras += extras
            self.add(member, extras)
            for group in selection.groups_of(member):
                is_default = not selection.all_groups and group not in set(map(canonicalize_name, selection.groups))
                for requirement in map(Requirement, member.group_requirements(group)):
                    self.groups.append(group)
                    if is_default and self._is_dispensable(member, requirement, extras, group):
                        self.skipped_names.add(name_of(requirement))
                    else:
                        self._require(member, requirement, extras, group)

    def add(self, project: Project, extras: Collection[str]) -> None:
        """Add a project with these extras, and without its dependency groups."""
        self.projects[project.folder] = project
        self._members.setdefault(project.name, project)
        keys = {(project.folder, extra) for extra in ("", *extras)}
        if not keys <= self._visited:
            self._visited |= keys
            for requirement in self._requirements_of(project, extras):
                self._require(project, requirement, extras, None)

    def left_out_names(self) -> list[str]:
        """Return the skipped entries of default groups that nothing else requires."""
        return sorted(self.skipped_names - set(map(name_of, self.requirements)) - self.local_names())

    def local_names(self) -> set[str]:
        """Return the names of the added projects that are packages, which no index may supply instead."""
        names = {name for name, member in self._members.items() if member.folder in self.projects and member.is_package}
        return (names | {self.projects[folder].name for folder in self.required_folders}) - {""}

    def _is_dispensable(self, project: Project, requirement: Requirement, extras: Collection[str], group: str) -> bool:
        """Return whether a group's entry names a path that the job lacks, or a Git repository that no file imports."""
        source = self._source(project, name_of(requirement), extras, group)
        url = requirement.url or ""
        if path := unquote(urlsplit(url).path) if url.startswith("file:") else source.get("path"):
            return not any(Path(path, name).is_file() for name in ("", "pyproject.toml", "setup.py"))
        is_from_git = url.startswith("git+") or "git" in source
        return is_from_git and name_of(requirement) not in self._imported_names

    @cached_property
    def _imported_names(self) -> set[str]:
        return set(map(canonicalize_name, imported_modules(Path(JOB_FOLDER))))

    def _requirements_of(self, project: Project, extras: Collection[str]) -> Iterator[Requirement]:
        dynamic_keys = project.get("project", "dynamic") or ()
        is_dynamic = "dependencies" in dynamic_keys or (bool(extras) and "optional-dependencies" in dynamic_keys)
        if project.get("tool", "poetry", "dependencies") and project.get("project", "dependencies") is None:
            yield from map(Requirement, poetry_requirements(project))
        elif is_dynamic or (project.get("project") is None and project.is_package):
            layer = editable_layer(project, self._layers)
            if layer is None:
                raise SetupFailed(f"only a build tells them, and that of {shown(project.folder)}/ has failed")
            for package in installed_packages([layer]).values():
                self._members.setdefault(canonicalize_name(package.name), project)
                yield from map(Requirement, package.requires or ())
        else:
            yield from map(Requirement, project.get("project", "dependencies") or ())
            for extra, texts in (project.get("project", "optional-dependencies") or {}).items():
                if canonicalize_name(extra) in map(canonicalize_name, extras):
                    yield from map(Requirement, texts)

    def _require(self, project: Project, requirement: Requirement, extras: Collection[str], group: str | None) -> None:
        if not applies(requirement, extras):
            return
        name = name_of(requirement)
        source = self._source(project, name, extras, group)
        if requirement.url and requirement.url.startswith("file:"):
            source = {"path": unquote(urlsplit(requirement.url).path)}
            requirement.url = None
        if "path" in source and Path(source["path"]).is_dir():
            self.required_folders.add(Path(source["path"]))
            self.add(read_project(Path(source["path"])), requirement.extras)
        elif name == project.name and requirement.extras:
            self.add(project, requirement.extras)
        elif name in self._members and (source.get("workspace") or (not source and requirement.extras)):
            self.required_folders.add(self._members[name].folder)
            self.add(self._members[name], requirement.extras)
        else:
            requirement.marker = None
            self.requirements.append(requirement)
            self.sources |= {name: source} if source else {}

    def _source(self, project: Project, name: str, extras: Collection[str], group: str | None) -> dict[str, Any]:
        """Return the entry of `[tool.uv.sources]` that holds for a package, without its conditions."""
        for owner in (project, self.root):
            for key, value in (owner.get("tool", "uv", "sources") or {}).items():
                for source in (value if isinstance(value, list) else [value]) if canonicalize_name(key) == name else ():
                    is_chosen = source.get("extra") in (None, *extras) and source.get("group") in (None, group)
                    if is_chosen and ("marker" not in source or Marker(source["marker"]).evaluate()):
                        paths = {"path": str((owner.folder / source["path"]).resolve())} if "path" in source else {}
                        return {key: source[key] for key in source if key not in ("extra", "group", "marker")} | paths
        return {}
