"""Installs a project's dependencies with uv, as a layer on top of the node's packages (see `environment.py`).

A `uv.lock` is followed file by file, except for PyTorch. That stays the node's if the project and the locked packages
accept its version, because another one is a download of several GB, and the lock's build was chosen for the author's
GPU. If the lock's files cannot be installed, its versions are tried, and then the project's own ranges.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

from .declared import Declared
from .environment import SetupFailed, create_environment, say, site_packages
from .layers import cached_layer, file_digest, installer_inputs
from .lock import locked_requirements, pins_for_other_pythons, pylock_text, version_of
from .packages import accepts, installed_packages, name_of, needs, parse_requirements
from .poetry import poetry_pins
from .project import Project, shown
from .pytorch import TORCH_COMPANIONS, TORCH_FAMILY, match_torch_build, names_unreachable_index, without_build
from .requirements import WHEEL_CHECK, allow_newer, depends_on_job, index_options, source_options
from .upload_dates import PinnedProject, pinned_project
from .uv import UvFailed, run_uv, stand_ins, toml_text

_FREED_PINS_MAX = 5
_TORCH_LIBRARIES = ("nvidia-", "cuda-", "triton")  # A lock has those of its own PyTorch.


def dependency_layer(
    declared: Declared, project: Project, local_names: Collection[str], other_lines: Sequence[str], layers: list[str]
) -> tuple[str, str]:
    """Install the dependencies, unless an earlier job has. Return their layer, and words for what it follows.

    `other_lines` are the requirements that pip has installed into `layers`. They win where both name a package.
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
        try:
            return installation.install(project, lock, requirements, sources, pinned)
        except SetupFailed:
            newer_requirements = [
                each if name_of(each) in sources else Requirement(allow_newer(str(each), installation.has_wheel))
                for each in requirements
            ]
            if newer_requirements == requirements:
                raise
            return installation.install(project, lock, newer_requirements, sources)

    files = [root.folder / "uv.toml", *(Path(source["path"]) for source in sources.values() if "path" in source)]
    settings = [root.get("tool", "uv"), root.get("project", "requires-python"), declared.extras, declared.groups]
    inputs = [sorted(map(str, requirements)), sources, other_lines, sorted(local_names), project.folder, settings]
    inputs += [lock and file_digest(lock), list(map(file_digest, files)), installer_inputs(layers)]
    inputs += [[pinned.commit_day]] if pinned else []
    has_branch = any("git" in source and not source.keys() & {"rev", "tag"} for source in sources.values())
    is_reusable = lock is not None or not (has_branch or any(depends_on_job(str(each)) for each in requirements))
    layer, followed = cached_layer(["dependencies", inputs], build, is_reusable=is_reusable)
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
        self._python = create_environment(environment, layers)
        self._declared = declared
        self._root = declared.root
        self._local_names = local_names
        self._layers = layers
        self._lower_packages = installed_packages(layers)
        self._index_options = index_options(other_lines)
        self._others = [  # as pip has installed them, whether by name or from a URL
            Requirement(f"{other.name}{other.specifier}")
            for other in parse_requirements(other_lines)
            if name_of(other) in self._lower_packages and name_of(other) not in local_names
            if accepts(other, self._lower_packages[name_of(other)].version)
        ]
        self._torch_version = self._lower_packages["torch"].version if "torch" in self._lower_packages else None

    def install(
        self,
        project: Project,
        lock: Path | None,
        requirements: list[Requirement],
        sources: dict[str, Any],
        pinned: PinnedProject | None = None,
    ) -> list[str]:
        """Return the layer, and words for what it follows."""
        file = shown(project.folder / ("pyproject.toml" if project.get("project") or project.name else "setup.py"))
        python_versions = SpecifierSet(self._root.get("project", "requires-python") or "")
        fits_python = python_versions.contains(platform.python_version(), prereleases=True)
        if not fits_python:
            say(f"The project asks for Python {python_versions}, and gets the node's {platform.python_version()}.")
        if names_unreachable_index([self._indexes(sources), sources, self._root.get("tool", "uv")]):
            requirements = [Requirement(without_build(str(each))) for each in requirements]
            sources = {
                name: source
                for name, source in sources.items()
                if not names_unreachable_index([source, self._indexes({name: source})])
            }
        attempts = dict[str, Callable[[], None]]()
        if lock is not None:
            if lock.name == "uv.lock" and fits_python:
                attempts[shown(lock)] = lambda: self._install_lock(project, requirements, sources)
            attempts[f"the versions in {shown(lock)}"] = lambda: self._resolve_pinned(
                requirements, sources, self._pins(project, lock)
            )
        if pinned is not None and (bounds := pinned.upper_bounds(self._python, self._others, self._layers)):
            attempts[f"{file} with the versions of its time"] = lambda: self._resolve_dated(
                requirements, sources, bounds
            )
        attempts[file] = lambda: self._resolve(requirements, sources, [])
        for followed, attempt in attempts.items():
            try:
                attempt()
            except UvFailed:
                if lock is not None and followed == shown(lock):
                    say(f"uv could not install the very files that {followed} names, so it tries their versions.")
                else:
                    say(f"uv could not follow {followed}.")
                shutil.rmtree(self._environment)
                create_environment(self._environment, self._layers)
                continue
            create_environment(self._environment, [])
            if lock is not None and self._keeps_torch(requirements):
                followed += f" with the node's PyTorch {self._torch_version}"
            return [self._own_layer, followed]
        raise SetupFailed("uv has failed")

    def has_wheel(self, requirement: str) -> bool:
        return self._plan([*WHEEL_CHECK, requirement]) is not None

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
        if self._torch_version is not None and "torch" in map(name_of, locked):
            self._install_locked(self._locked(project, TORCH_FAMILY))
            if self._lock_accepts_torch(self._torch_version, requirements, locked):
                names = [name for name in map(name_of, locked) if name in TORCH_COMPANIONS]
                torch_requirements = [Requirement(name) for name in (*names, f"torch=={self._torch_version}")]
                torch_requirements += [each for each in requirements if name_of(each) in TORCH_FAMILY]
                locked = []
        self._install_locked(locked)
        installed = installed_packages([self._own_layer, *self._layers])
        lacking = [
            each
            for each in requirements
            if name_of(each) not in installed or not accepts(each, installed[name_of(each)].version)
        ]
        if lacking or torch_requirements or self._others:
            self._resolve([*lacking, *torch_requirements], sources, [])

    def _lock_accepts_torch(self, version: str, requirements: list[Requirement], locked: list[Requirement]) -> bool:
        """Return whether the project and the locked packages, which are installed, work with the node's PyTorch."""
        if any(re.search(r"torch\w*-?\d", each.url or "") for each in locked):
            return False  # Wheels of flash-attn and its like name their PyTorch only in the file's name.
        installed = installed_packages([self._own_layer]).values()
        all_needs = [*requirements, *(need for package in installed for need in needs(package).values())]
        if not all(accepts(need, version) for need in all_needs if name_of(need) == "torch"):
            return False
        companions = [need for need in all_needs if name_of(need) in TORCH_COMPANIONS and need.specifier]
        options = self._request([*companions, Requirement(f"torch=={version}")], {}, [])
        return not companions or self._plan(options) is not None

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
        return [
            str(pin)
            for pin in parse_requirements(texts)
            if name_of(pin) not in free_names and not name_of(pin).startswith(_TORCH_LIBRARIES)
            if name_of(pin) not in torch_needs or accepts(torch_needs[name_of(pin)], version_of(pin))
        ]

    def _resolve_pinned(self, requirements: list[Requirement], sources: dict[str, Any], pins: list[str]) -> None:
        """Install a lock's versions, but for the few that have no wheel for the node's Python and cannot be built."""
        for _ in range(_FREED_PINS_MAX):
            try:
                return self._resolve(requirements, sources, pins)
            except UvFailed as error:
                pin = next((pin for pin in pins if f"build `{pin}`" in str(error)), None)
                if pin is None:
                    raise
                say(f"{pin} cannot be built, so another version is chosen.")
                pins = [other for other in pins if other != pin]
        return self._resolve(requirements, sources, pins)

    def _resolve_dated(self, requirements: list[Requirement], sources: dict[str, Any], bounds: list[str]) -> None:
        """Install within upper bounds. Raises UvFailed if they would replace PyTorch or what pip has chosen."""
        pins = [f"{other.name}=={self._lower_packages[name_of(other)].version}" for other in self._others]
        if self._torch_version is not None:
            other_sources = {name: source for name, source in sources.items() if name not in TORCH_FAMILY}
            held_pins = [*pins, f"torch=={self._torch_version}"]
            plan = self._plan(self._request(requirements, other_sources, [*held_pins, *bounds]))
            if plan is None and self._plan(self._request(requirements, other_sources, held_pins)) is not None:
                raise UvFailed
        self._resolve(requirements, sources, [*pins, *bounds])

    def _resolve(self, requirements: list[Requirement], sources: dict[str, Any], pins: list[str]) -> None:
        """Install with the node's PyTorch if possible. uv alone would replace it to get the latest torchvision."""
        requirements = [*requirements, *self._others]
        version = self._torch_version
        if version is not None and "torch" not in installed_packages([self._own_layer]):
            other_sources = {name: source for name, source in sources.items() if name not in TORCH_FAMILY}
            plan = self._plan(self._request(requirements, other_sources, pins))
            held_pins = [*pins, f"torch=={version}"] if plan is not None and "torch" in plan else pins
            if plan is not None and "torch" in plan:
                held_plan = self._plan(self._request(requirements, other_sources, held_pins))
                # If a package that is named directly changes, uv has gone back to some ancient release of it.
                names = set(map(name_of, requirements)) - set(TORCH_FAMILY)
                is_same = held_plan is not None and all(held_plan.get(name) == plan.get(name) for name in names)
                plan = held_plan if is_same else None
            if plan is not None and "torch" not in plan:
                self._install(*self._request(requirements, other_sources, held_pins))
                if match_torch_build(self._python, version, self._install_from):
                    return
                say(f"That did not work with the node's PyTorch {version}, so uv now installs another.")
                requirements = [each for each in requirements if name_of(each) != "torch"]
                requirements.append(Requirement(f"torch==={version.partition('+')[0]}"))
                sources = other_sources
        self._install(*self._request(requirements, sources, pins))

    def _request(self, requirements: list[Requirement], sources: dict[str, Any], pins: list[str]) -> list[str]:
        """Write the files that ask uv for these requirements, and return its options for them."""
        # uv decides in this order, and would otherwise fit all other packages to the PyTorch that it finds.
        texts = [str(each) for each in sorted(requirements, key=lambda each: name_of(each) == "torch")]
        tables: dict[str, object] = {
            "project": {"name": "cyxnode-job", "version": "0", "dependencies": texts},
            "tool": {"uv": {"sources": sources, "index": self._indexes(sources)}},
        }
        files = [
            ("--requirements", "pyproject.toml", toml_text(tables)),
            ("--requirements", "indexes.txt", "\n".join(self._index_options)),
            ("--constraints", "constraints.txt", "\n".join(pins)),
            ("--excludes", "excludes.txt", "\n".join(self._local_names)),
        ]
        for _, name, text in files:
            (self._environment / name).write_text(text)
        return [f"{option}={self._environment / name}" for option, name, text in files if text]

    def _indexes(self, sources: dict[str, Any]) -> list[dict[str, Any]]:
        """Return the tables of the indexes that these sources name."""
        index_names = {source.get("index") for source in sources.values()} - {None}
        indexes = {
            index["name"]: index | {"explicit": True, "url": _absolute(index["url"], owner.folder)}
            for owner in (self._root, *self._declared.projects.values())
            for index in owner.get("tool", "uv", "index") or ()
            if index.get("name") in index_names
        }
        return list(indexes.values())

    def _plan(self, options: list[str]) -> dict[str, str] | None:
        """Return the versions of the packages that uv would install, or None if it cannot."""
        try:
            output = self._install("--dry-run", *options, is_quiet=True)
        except UvFailed:
            return None
        return dict(re.findall(r"(?m)^ \+ ([\w.-]+)(.*)", output))

    def _install_from(self, index: str, requirement: str) -> bool:
        try:
            self._install("--no-deps", "--no-config", f"--default-index={index}", requirement)
        except UvFailed:
            return False
        return True

    def _install(self, *options: str, is_quiet: bool = False) -> str:
        with stand_ins(self._environment, self._layers):
            return run_uv(self._python, "pip", "install", *options, folder=self._root.folder, is_quiet=is_quiet)


def _absolute(url: str, folder: Path) -> str:
    return url if "://" in url else os.path.join(folder, url)
