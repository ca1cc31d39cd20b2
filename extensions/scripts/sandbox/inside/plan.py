"""Decides which layers a job's environment has, and has them installed (see `environment.py`).

What the inline metadata, `requirements.txt` and `--with` name comes first, and a failure ends the job, unless the
file's pins cannot be built (`command.py`). uv then adds the dependencies of the script's project, and the project's own
code. If that fails, plain uv may still install them (`job_environment.py`).
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from packaging.utils import canonicalize_name

from .conflicts import without_conflicts
from .declared import Declared
from .dependencies import dependency_layer, find_lock
from .editable import editable_layer, path_layer
from .environment import ProjectFailed, SetupFailed, is_installed_by_job, say
from .imports import WELL_KNOWN_PACKAGES, provided_modules
from .packages import installed_packages, metadata_folders, name_of, parse_requirements
from .project import PROJECT_ERRORS, Project, Selection, read_project, shown
from .project_bounds import following_lock, project_bounds
from .pytorch import TORCH_FAMILY
from .requirements import Requirements, UnbuildableFile, install_requirements, read_requirements
from .uv import find_uv


def install_layers(
    requirements: Requirements,
    project: Project | None,
    selection: Selection,
    node_folders: list[str],
    *,
    kept_names: Collection[str] = (),
) -> list[str]:
    """Install what is missing, and return the job's layers, the highest first. Raises SetupFailed.

    `kept_names` are packages in `node_folders` that must not be hidden.
    """
    named_projects = requirements.local_projects()
    if project is not None and _has_lock(project):
        requirements = replace(requirements, may_be_dated=False)
        with suppress(*PROJECT_ERRORS):  # The project's own installation reports an unreadable lock.
            requirements = following_lock(requirements, project)
    installer = _Installer(node_folders)
    try:
        installer.install_within_project(requirements.without_local_projects(), project)
        if project is not None or named_projects:
            installer.install_projects(project, selection, named_projects)
    except UnbuildableFile:
        raise
    except PROJECT_ERRORS as error:
        if not named_projects:
            raise (ProjectFailed if installer.has_requirements else SetupFailed)(str(error)) from None
        say(f"pip now installs the project together with the other requirements, because {error}.")
        installer = _Installer(node_folders)
        installer.install_requirements(requirements)
    return installer.finish(requirements.origins, kept_names)


def imports_instead_of(file: Path, modules: set[str], packages: list[str]) -> Requirements:
    """Return `packages` with those of a requirements file that have the names of these modules, without their pins."""
    say(f"{file} is not followed, because its pins cannot be built. The script gets only what it imports.")
    listed_names = set(map(name_of, parse_requirements(read_requirements(None, file, ()).lines)))
    names = sorted(listed_names.intersection(map(canonicalize_name, modules)))
    requirements = read_requirements(None, None, packages)
    origins = [*requirements.origins, *([f"the script's imports of {', '.join(names)}"] if names else [])]
    return replace(requirements, packages=[*names, *packages], origins=origins)


def add_undeclared(modules: set[str], file: Path | None, layers: list[str], node_folders: list[str]) -> list[str]:
    """Return the layers with more on top, for imported modules that are still missing. Raises SetupFailed.

    They come from `file`, a `requirements.txt` nearer to a script, and then from the list of well-known packages. These
    must fit the versions that the project has chosen.
    """

    def add(requirements: Requirements) -> list[str]:
        own_names = metadata_folders(list(filter(is_installed_by_job, layers))).keys()
        return install_layers(requirements, None, Selection(), layers, kept_names=own_names)

    if file is not None:
        try:
            layers = add(replace(read_requirements(None, file, ()), may_be_dated=False))
        except UnbuildableFile:
            layers = add(imports_instead_of(file, modules, []))
        modules = modules - provided_modules(layers)
    if names := sorted({WELL_KNOWN_PACKAGES[module] for module in modules & WELL_KNOWN_PACKAGES.keys()}):
        setuptools = WELL_KNOWN_PACKAGES["pkg_resources"]
        imported_names = ", ".join(name for name in names if name != setuptools)
        origins = [f"the script's imports of {imported_names}"] if imported_names else []
        if setuptools in names:
            origins.append(f"an import of pkg_resources in the job's code or packages, which needs {setuptools}")
        layers = add(Requirements(names, [], None, origins, sorted(_pins(layers) - _pins(node_folders))))
    return layers


def _has_lock(project: Project) -> bool:
    with suppress(*PROJECT_ERRORS):
        return find_lock(project.workspace()) is not None
    return False


def _pins(layers: list[str]) -> set[str]:
    """Return the installed versions. PyTorch may change for torchvision's sake, and setuptools for pkg_resources."""
    packages = installed_packages(layers)
    return {f"{name}=={packages[name].version}" for name in packages.keys() - {*TORCH_FAMILY, "setuptools"}}


class _Installer:
    """Stacks the layers of one job, from the lowest to the highest."""

    def __init__(self, node_folders: list[str]) -> None:
        self.has_requirements = False  # whether their layer is complete
        self._node_folders = node_folders
        self._layers = list[str]()  # above the node's, the highest first
        self._lines = list[str]()
        self._required_names = set[str]()
        self._unbuilt_projects = list[Project]()
        self._followed = ""  # the project's file

    def install_requirements(self, requirements: Requirements) -> None:
        self._layers = install_requirements(requirements, self._node_folders)
        self._lines = requirements.lines
        self._required_names = set(map(name_of, parse_requirements(requirements.lines)))
        self.has_requirements = True

    def install_within_project(self, requirements: Requirements, project: Project | None) -> None:
        """Install the requirements in the project's versions where they leave a choice, or else as they are."""
        bounds = list[str]()
        with suppress(*PROJECT_ERRORS):
            bounds = list(project_bounds(requirements, project)) if project else []
        if bounds:
            with suppress(SetupFailed):
                return self.install_requirements(replace(requirements, held_versions=bounds))
            say("The requirements do not fit the project's versions, so they are installed without those.")
        self.install_requirements(requirements)

    def install_projects(self, project: Project | None, selection: Selection, named: dict[Path, list[str]]) -> None:
        """Install the script's project, and with their extras those that its requirements name, as `-e .` does."""
        find_uv()
        if project is None:
            project = read_project(next(iter(named)))
            selection = Selection(default_groups=False)
        selection = replace(selection, extras=[*selection.extras, *named.get(project.folder, ())])
        try:
            declared = self._declare(project, selection, named)
        except PROJECT_ERRORS as error:
            selection = replace(selection, default_groups=False)
            declared = self._declare(project, selection, named)
            say(f"The default dependency groups are left out, because {error}.")
        if names := ", ".join(declared.left_out_names()):
            say(f"Left out of the default dependency groups, as they come from Git or from a missing path: {names}")
        if named and declared.local_names() & metadata_folders(self._layers).keys():
            raise SetupFailed("one of them depends on it")
        try:
            self._add_dependencies(declared, project)
        except SetupFailed:
            smaller = self._declare(project, replace(selection, default_groups=False), named)
            if smaller.groups == declared.groups:
                raise
            say("Trying again without the default dependency groups.")
            declared = smaller
            self._add_dependencies(declared, project)
        self.add_own_code(list(declared.projects.values()), declared.required_folders)
        if any(unbuilt.folder in named for unbuilt in self._unbuilt_projects):
            raise SetupFailed("uv cannot build it")

    def add_own_code(self, projects: list[Project], required_folders: Collection[Path]) -> None:
        """Install projects as editable. Those that are no packages, or cannot be built, are only put on the path."""
        lower_layers = [*self._layers, *self._node_folders]
        for project in projects:
            is_required = project.folder in required_folders and project.get("tool", "uv", "package") is None
            self._unbuilt_projects.append(project)
            if not (project.is_package or is_required):
                continue
            if layer := editable_layer(project, lower_layers):
                self._layers.insert(0, layer)
                self._unbuilt_projects.pop()
            else:
                say(f"The project in {shown(project.folder)}/ cannot be built, and is only put on Python's path.")

    def finish(self, origins: list[str], kept_names: Collection[str]) -> list[str]:
        """Say which files were followed, and return all layers."""
        if followed := ", and otherwise ".join(filter(None, (" and ".join(origins), self._followed))):
            say(f"The packages follow {followed}.")
        lower_layers = self._node_folders
        if self._layers:
            lower_layers = without_conflicts(self._layers, self._node_folders, {*self._required_names, *kept_names})
        # The last place keeps a project's own `datasets.py` from hiding the package of that name.
        folders = [str(path) for project in self._unbuilt_projects for path in (project.folder / "src", project.folder)]
        path_layers = [path_layer(folders)] if folders else []
        return [*self._layers, *lower_layers, *path_layers]

    def _declare(self, project: Project, selection: Selection, named: dict[Path, list[str]]) -> Declared:
        declared = Declared(project.workspace(), [*self._layers, *self._node_folders])
        declared.select(project, selection)
        for folder, extras in named.items():
            declared.add(read_project(folder), extras)
            declared.required_folders.add(folder)
        return declared

    def _add_dependencies(self, declared: Declared, project: Project) -> None:
        names = declared.local_names()
        declared.requirements = [each for each in declared.requirements if name_of(each) not in names]
        if declared.requirements:
            lower_layers = [*self._layers, *self._node_folders]
            layer, self._followed = dependency_layer(declared, project, names, self._lines, lower_layers)
            self._layers.insert(0, layer)
        self._required_names |= set(map(name_of, declared.requirements))
