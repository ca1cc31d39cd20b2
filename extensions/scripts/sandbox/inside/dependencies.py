"""Installs a project's dependencies with uv, as a layer on top of the node's packages (see `environment.py`).

A `uv.lock` is followed file by file, except for PyTorch. That stays the node's if the project and the locked packages
accept its version, because another one is a download of several GB, and the lock's build was chosen for the author's
GPU. Another version comes in the node's build (`pytorch.py`). If the lock's files cannot be installed, its
versions are tried, and then the project's own ranges.

A default dependency group is installed without its entries from a missing path, and without those from Git whose names
no file imports. `UV_NO_DEV`, `UV_NO_GROUP` and `UV_NO_DEFAULT_GROUPS` leave out whole groups.
"""

from __future__ import annotations

import platform
import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

from .declared import Declared
from .environment import SetupFailed, create_environment, say, site_packages
from .layers import cached_layer, file_digest, installer_inputs
from .lock import locked_requirements, pins_for_other_pythons, pylock_text, version_of
from .old_projects import Unlocked, install_unlocked
from .other_python import say_fallback
from .packages import accepts, applies, installed_packages, name_of, needs, parse_requirements
from .poetry import poetry_pins
from .project import Project, shown
from .pytorch import TORCH_COMPANIONS, TORCH_FAMILY, TORCH_LIBRARIES, names_unreachable_index, without_build
from .record import is_upgrade
from .requirements import depends_on_job, index_options, source_options
from .resolver import Resolver
from .upload_dates import PinnedProject, pinned_project
from .uv import UvFailed, run_uv

_FREED_PINS_MAX = 5


def dependency_layer(
    declared: Declared,
    project: Project,
    local_names: Collection[str],
    other_lines: Sequence[str],
    layers: list[str],
) -> tuple[str, str]:
    """Install the dependencies, unless an earlier job has. Return their layer, and words for what it follows.

    `other_lines` are the requirements that are installed in `layers`. They win where both name a package.
    """
    others = {name_of(other): other for other in parse_requirements(other_lines)}
    root = declared.root
    lock = find_lock(root)
    requirements = [each for each in declared.requirements if name_of(each) not in others]
    sources = {name: source for name, source in declared.sources.items() if name not in others}
    pinned = None if lock else _pinned_project(root, requirements, sources, other_lines)

    def build(environment: Path) -> list[str]:
        installation = _Installation(environment, declared, local_names, other_lines, layers)
        say("Installing the project's dependencies. `--env UV_NO_SYNC=1` would skip this.")
        return installation.install(project, lock, Unlocked(requirements, sources, pinned))

    files = [root.folder / "uv.toml", *(Path(source["path"]) for source in sources.values() if "path" in source)]
    settings = [root.get("tool", "uv"), root.get("project", "requires-python"), declared.extras, declared.groups]
    inputs = [sorted(map(str, requirements)), sources, other_lines, sorted(local_names), project.folder, settings]
    inputs += [lock and file_digest(lock), list(map(file_digest, files)), installer_inputs(layers)]
    inputs += [pinned is None]
    has_branch = any("git" in source and not source.keys() & {"rev", "tag"} for source in sources.values())
    is_reusable = lock is not None or not (has_branch or any(depends_on_job(str(each)) for each in requirements))
    layer, followed = cached_layer(["dependencies", inputs], build, is_reusable=is_reusable, renews=is_upgrade())
    return layer, followed


def find_lock(root: Project) -> Path | None:
    return next((path for name in ("uv.lock", "poetry.lock") if (path := root.folder / name).is_file()), None)


def _pinned_project(
    root: Project, requirements: list[Requirement], sources: dict[str, Any], other_lines: Sequence[str]
) -> PinnedProject | None:
    """Return the project if its pins may limit its other packages, which uv's own settings may decide instead."""
    keys = ("index-url", "extra-index-url", "find-links", "exclude-newer")
    settings = [*filter(None, (root.get("tool", "uv", key) for key in keys)), *(root.get("tool", "uv", "index") or ())]
    if (root.folder / "uv.toml").is_file():
        return None
    indexed_requirements = [each for each in requirements if name_of(each) not in sources]
    return pinned_project(indexed_requirements, [*settings, *source_options(other_lines)])


class _Installation:
    """Fills one new layer."""

    def __init__(
        self,
        environment: Path,
        declared: Declared,
        local_names: Collection[str],
        other_lines: Sequence[str],
        layers: list[str],
    ) -> None:
        self._environment = environment
        self._own_layer = str(site_packages(environment))
        self._declared = declared
        self._root = declared.root
        self._local_names = local_names
        self._layers = layers
        self._lower_packages = installed_packages(layers)
        self._others = [  # as they are installed, whether by name or from a URL
            Requirement(f"{other.name}{other.specifier}")
            for other in parse_requirements(other_lines)
            if name_of(other) in self._lower_packages and name_of(other) not in local_names
            if accepts(other, self._lower_packages[name_of(other)].version)
        ]
        self._resolver = Resolver(
            environment,
            layers,
            index_options(other_lines),
            projects=[self._root, *declared.projects.values()],
            others=self._others,
            excluded_names=local_names,
        )
        self._python = self._resolver.python
        self._torch_version = self._resolver.torch_version
        self._freed_pins = list[Requirement]()  # the locked versions that the node's Python cannot install

    def install(self, project: Project, lock: Path | None, unlocked: Unlocked) -> list[str]:
        """Return the layer, and words for what it follows."""
        requirements = unlocked.requirements
        sources = unlocked.sources
        file = shown(project.folder / ("pyproject.toml" if project.get("project") or project.name else "setup.py"))
        python_versions = SpecifierSet(self._root.get("project", "requires-python") or "")
        fits_python = python_versions.contains(platform.python_version(), prereleases=True)
        if not fits_python:
            say_fallback(f"The project asks for Python {python_versions}, which is not used here")
        if names_unreachable_index([self._resolver.indexes(sources), sources, self._root.get("tool", "uv")]):
            requirements = [Requirement(without_build(str(each))) for each in requirements]
            sources = {
                name: source
                for name, source in sources.items()
                if not names_unreachable_index([source, self._resolver.indexes({name: source})])
            }
        attempts = dict[str, Callable[[], None]]()
        if lock is not None:
            if lock.name == "uv.lock" and fits_python:
                attempts[shown(lock)] = lambda: self._install_lock(project, requirements, sources)
            attempts[f"the versions in {shown(lock)}"] = lambda: self._resolve_pinned(
                requirements, sources, self._pins(project, lock)
            )
        unlocked = replace(unlocked, requirements=requirements, sources=sources)
        attempts[file] = lambda: install_unlocked(self._resolver, unlocked)
        failure = UvFailed()
        for followed, attempt in attempts.items():
            try:
                attempt()
            except UvFailed as error:
                failure = error
                if lock is not None and followed == shown(lock):
                    say(f"uv could not install the very files that {followed} names, so it tries their versions.")
                else:
                    say(f"uv could not follow {followed}.")
                self._resolver.clear()
                self._freed_pins.clear()
                continue
            create_environment(self._environment, [])
            if lock is not None and self._keeps_torch(requirements):
                followed += f" with the node's PyTorch {self._torch_version}"
            return [self._own_layer, followed + self._exceptions_text()]
        raise SetupFailed(failure.reason)

    def _exceptions_text(self) -> str:
        """Name the versions that the job has got in place of locked ones."""
        installed = installed_packages([self._own_layer, *self._layers])
        exceptions = [
            f"{name} {installed[name].version} (locked: {version_of(pin)})"
            for pin in self._freed_pins
            if (name := name_of(pin)) in installed and not accepts(pin, installed[name].version)
        ]
        return f", except for {', '.join(sorted(exceptions))}" if exceptions else ""

    def _keeps_torch(self, requirements: list[Requirement]) -> bool:
        packages = installed_packages([self._own_layer])
        names = {*map(name_of, requirements), *(name for package in packages.values() for name in needs(package))}
        return self._torch_version is not None and "torch" in names and "torch" not in packages

    def _install_lock(self, project: Project, requirements: list[Requirement], sources: dict[str, Any]) -> None:
        """Install the lock's own files, and then what it lacks, as it does after an edit of the project's ranges."""
        locked = self._locked(project)
        if pins_for_other_pythons(self._root.folder / "uv.lock").intersection(
            str(pin) for pin in locked if name_of(pin) not in TORCH_FAMILY
        ):
            raise UvFailed
        torch_requirements = list[Requirement]()
        is_torch_chosen = "torch" in map(name_of, self._others)  # The lock's CUDA libraries would then hide its own.
        if self._torch_version is not None and (is_torch_chosen or "torch" in map(name_of, locked)):
            if is_torch_chosen or self._lock_accepts_torch(self._torch_version, requirements, locked):
                self._install_locked(self._locked(project, TORCH_FAMILY))
            if is_torch_chosen or self._lock_accepts_torch(self._torch_version, requirements, locked):
                names = [name for name in map(name_of, locked) if name in TORCH_COMPANIONS]
                torch_requirements = [Requirement(name) for name in (*names, f"torch=={self._torch_version}")]
                torch_requirements += [each for each in requirements if name_of(each) in TORCH_FAMILY]
                locked = []
            else:
                locked = self._install_locked_torch(project, locked)
        self._install_locked(locked)
        installed = installed_packages([self._own_layer, *self._layers])
        lacking = [
            each
            for each in requirements
            if name_of(each) not in installed or not accepts(each, installed[name_of(each)].version)
        ]
        if lacking or torch_requirements or self._others:
            self._resolver.install([*lacking, *torch_requirements], sources, [])

    def _install_locked_torch(self, project: Project, locked: list[Requirement]) -> list[Requirement]:
        """Begin anew with the lock's PyTorch, in the node's build if possible. Return the other packages to install."""
        self._resolver.clear()
        family = [pin for pin in locked if name_of(pin) in TORCH_FAMILY]
        if not any(pin.url for pin in family) and self._resolver.install_torch([without_build(str(p)) for p in family]):
            return self._locked(project, TORCH_FAMILY)
        others = self._locked(project, TORCH_FAMILY)
        self._install_locked([pin for pin in locked if pin not in others])
        return others

    def _lock_accepts_torch(self, version: str, requirements: list[Requirement], locked: list[Requirement]) -> bool:
        """Return whether the project and the locked packages that are installed work with the node's PyTorch."""
        if any(re.search(r"torch\w*-?\d", each.url or "") for each in locked):
            return False  # Wheels of flash-attn and its like name their PyTorch only in the file's name.
        installed = installed_packages([self._own_layer]).values()
        all_needs = [*requirements, *(need for package in installed for need in needs(package).values())]
        if not all(accepts(need, version) for need in all_needs if name_of(need) == "torch"):
            return False
        companions = [need for need in all_needs if name_of(need) in TORCH_COMPANIONS and need.specifier]
        return (
            not companions or self._resolver.plan([*companions, Requirement(f"torch=={version}")], {}, []) is not None
        )

    def _locked(self, project: Project, pruned_names: Sequence[str] = ()) -> list[Requirement]:
        skipped_names = {*self._local_names, *map(name_of, self._others)}
        locked = locked_requirements(self._python, self._declared, project, pruned_names)
        return [requirement for requirement in locked if name_of(requirement) not in skipped_names]

    def _install_locked(self, locked: list[Requirement]) -> None:
        """Install locked packages, except for those whose version is there already."""
        versions = {name: each.version for name, each in installed_packages([self._own_layer, *self._layers]).items()}
        if pins := [pin for pin in locked if not pin.url and versions.get(name_of(pin)) != version_of(pin)]:
            path = self._environment / "pylock.toml"
            path.write_text(text := pylock_text(self._root.folder / "uv.lock", pins))
            if names_unreachable_index(text):
                raise UvFailed
            run_uv(self._python, "pip", "install", "--preview-features=pylock", "-r", path, folder=self._root.folder)
        if urls := [str(requirement) for requirement in locked if requirement.url]:
            run_uv(self._python, "pip", "install", "--no-deps", *urls, folder=self._root.folder)

    def _pins(self, project: Project, lock: Path) -> list[str]:
        """Return a lock's versions as constraints, without those that would rule out the node's PyTorch or Python."""
        if lock.name == "poetry.lock":
            texts = poetry_pins(lock)
        else:
            texts = [str(pin) for pin in self._locked(project) if not pin.url]
        torch_needs = needs(self._lower_packages["torch"]) if self._torch_version else {}
        free_names = {*TORCH_FAMILY, *map(name_of, self._others)}
        old_pins = pins_for_other_pythons(lock)
        old_names = {name_of(pin) for pin in parse_requirements(texts) if f"{name_of(pin)}{pin.specifier}" in old_pins}
        if old_names := old_names - free_names:
            say(f"The locked versions of {', '.join(sorted(old_names))} have no wheel for the node's Python.")
        free_names |= old_names
        self._freed_pins += [pin for pin in parse_requirements(texts) if name_of(pin) in old_names and applies(pin)]
        return [
            str(pin)
            for pin in parse_requirements(texts)
            if name_of(pin) not in free_names and not name_of(pin).startswith(TORCH_LIBRARIES)
            if name_of(pin) not in torch_needs or accepts(torch_needs[name_of(pin)], version_of(pin))
        ]

    def _resolve_pinned(self, requirements: list[Requirement], sources: dict[str, Any], pins: list[str]) -> None:
        """Install a lock's versions, but for the few that have no wheel for the node's Python and cannot be built."""
        for _ in range(_FREED_PINS_MAX):
            try:
                return self._resolver.install(requirements, sources, pins)
            except UvFailed as error:
                pin = next((pin for pin in pins if f"build `{pin}`" in str(error)), None)
                if pin is None:
                    raise
                say(f"{pin} cannot be built, so another version is chosen.")
                self._freed_pins.append(Requirement(pin))
                pins = [other for other in pins if other != pin]
        return self._resolver.install(requirements, sources, pins)
