"""Installs requirements into one layer with uv, and keeps the node's PyTorch where that is possible.

Every choice is made by a dry run, which reads only metadata, so a layer never downloads two versions of PyTorch. Large
files are hard links into uv's cache, so layers with the same package share most of its space (`layers.py`).
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from importlib.metadata import Distribution
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement

from .environment import create_environment, say, site_packages
from .packages import PYARROW_FOR_NUMPY_1, has_numpy_1, installed_packages, name_of
from .project import Project
from .pytorch import TORCH_FAMILY, match_torch_build, reaches_index, suitable_builds
from .uv import UvFailed, planned_versions, run_uv, stand_ins, toml_text


class Resolver:
    """Fills a new environment on top of `layers`."""

    def __init__(
        self,
        environment: Path,
        layers: list[str],
        lines: Sequence[str],
        *,
        projects: Sequence[Project] = (),
        others: Sequence[Requirement] = (),
        excluded_names: Collection[str] = (),
        variables: Mapping[str, str] | None = None,
    ) -> None:
        """`lines` of a requirements file join every request, as do `others`, which a lower layer has installed.

        The first of `projects` gives uv its settings, and each may define indexes.
        """
        self.python = create_environment(environment, layers)
        self.layers = layers
        self.others = others
        self._environment = environment
        self._lines = lines
        self._projects = projects
        self._excluded_names = excluded_names
        self._variables = variables or {}
        self._lower_packages = installed_packages(layers)
        self.torch_version = self._lower_packages["torch"].version if "torch" in self._lower_packages else None

    def clear(self) -> None:
        """Remove what a failed attempt has installed."""
        shutil.rmtree(self._environment)
        create_environment(self._environment, self.layers)

    def own_packages(self) -> dict[str, Distribution]:
        return installed_packages([str(site_packages(self._environment))])

    def install(self, requirements: list[Requirement], sources: dict[str, Any], pins: Sequence[str]) -> None:
        """Install with the node's PyTorch if possible. uv alone would replace it to get the latest torchvision."""
        requirements = [*requirements, *self.others]
        if not requirements and not self._lines:
            return
        pins = [*pins, *self._pyarrow_limits(requirements, _without_torch(sources), pins)]
        version = self.torch_version
        if version is not None and "torch" not in self.own_packages():
            other_sources = _without_torch(sources)
            plan = self.plan(requirements, other_sources, pins)
            held_pins = pins
            if plan is not None and "torch" in plan:
                held_pins = [*pins, f"torch=={version}"]
                held_plan = self.plan(requirements, other_sources, held_pins)
                # If a package that is named directly changes, uv has gone back to some ancient release of it.
                names = set(map(name_of, requirements)) - set(TORCH_FAMILY)
                if held_plan is None or any(held_plan.get(name) != plan.get(name) for name in names):
                    say(f"The requirements exclude the node's PyTorch {version}, so {plan['torch']} is installed.")
                    self._install_other_torch(plan, requirements, sources, pins)
                    pins = [*pins, f"torch=={self.own_packages()['torch'].version}"]
                    sources = other_sources
                else:
                    plan = held_plan
            if plan is not None and "torch" not in plan:
                self._run(*self._request(requirements, other_sources, held_pins))
                if match_torch_build(self.python, version, self._install_from):
                    return
                requirements = [each for each in requirements if name_of(each) != "torch"]
                requirements.append(Requirement(f"torch==={version.partition('+')[0]}"))
                sources = other_sources
        self._run(*self._request(requirements, sources, pins))

    def _install_other_torch(
        self, plan: dict[str, str], requirements: list[Requirement], sources: dict[str, Any], pins: Sequence[str]
    ) -> None:
        """Install PyTorch before the packages that are built against it, in the node's build unless one is chosen."""
        torch_sources = {name: source for name, source in sources.items() if name in TORCH_FAMILY}
        has_own_source = bool(torch_sources) and "//download.pytorch.org/" not in str(self.indexes(torch_sources))
        versions = {name: plan[name] for name in TORCH_FAMILY if name in plan}
        is_chosen = has_own_source or any("+" in version or ":" in version for version in versions.values())
        if is_chosen or not self.install_torch([f"{name}=={version}" for name, version in versions.items()]):
            plan = (self.plan(requirements, sources, pins) if torch_sources else None) or plan
            texts = (
                f"{name} {'@' if ':' in plan[name] else '=='} {plan[name]}" for name in TORCH_FAMILY if name in plan
            )
            self._run(*self._request(list(map(Requirement, texts)), torch_sources, pins, self._index_lines()))

    def install_torch(self, pins: Sequence[str]) -> bool:
        with stand_ins(self._environment, self.layers):
            return install_torch(self.python, pins, self.layers)

    def install_bounded(
        self, requirements: list[Requirement], sources: dict[str, Any], pins: Sequence[str], bounds: list[str]
    ) -> None:
        """Install within upper bounds. Raises UvFailed if they would replace PyTorch or one of `others`."""
        pins = [*pins, *(f"{other.name}=={self._lower_packages[name_of(other)].version}" for other in self.others)]
        if self.torch_version is not None:
            held_pins = [*pins, f"torch=={self.torch_version}"]
            plan = self.plan(requirements, _without_torch(sources), [*held_pins, *bounds])
            if plan is None and self.plan(requirements, _without_torch(sources), held_pins) is not None:
                raise UvFailed
        self.install(requirements, sources, [*pins, *bounds])

    def plan(
        self, requirements: list[Requirement], sources: dict[str, Any], pins: Sequence[str], *options: str
    ) -> dict[str, str] | None:
        """Return the versions of the packages that uv would install, or None if it cannot.

        Raises UvFailed if a version that is required exactly cannot be built, since no other attempt would help.
        """
        try:
            output = self._run("--dry-run", *self._request(requirements, sources, pins), *options, is_quiet=True)
        except UvFailed as error:
            if error.is_unbuilt_pin(requirements):
                print(error, end="", flush=True)
                raise
            return None
        return planned_versions(output)

    def has_wheels(self, requirements: list[Requirement]) -> bool:
        """Return whether each requirement has a wheel for the node's Python. Raises UvFailed if the index fails."""
        options = self._request(requirements, {}, [], self._index_lines())
        try:
            self._run("--dry-run", "--no-deps", "--only-binary=:all:", *options, is_quiet=True)
        except UvFailed as error:
            if error.is_passing:
                print(error, end="", flush=True)
                raise
            return False
        return True

    def lowest_versions(
        self, requirements: list[Requirement], pins: Sequence[str], wheel_names: Collection[str]
    ) -> dict[str, str]:
        """Return the oldest versions of these requirements that fit together, apart from PyTorch. Raises UvFailed.

        The packages of `wheel_names` must have a wheel.
        """
        options = self._request(requirements, {}, pins, self._index_lines(), TORCH_FAMILY)
        options += ["--resolution=lowest-direct", *(f"--only-binary={name}" for name in sorted(wheel_names))]
        try:
            return planned_versions(self._uv("compile", *options, is_quiet=True))
        except UvFailed as error:
            print(error, end="", flush=True)
            raise

    def indexes(self, sources: dict[str, Any]) -> list[dict[str, Any]]:
        """Return the tables of the indexes that these sources name."""
        index_names = {source.get("index") for source in sources.values()} - {None}
        indexes = {
            index["name"]: index | {"explicit": True, "url": _absolute(index["url"], owner.folder)}
            for owner in self._projects
            for index in owner.get("tool", "uv", "index") or ()
            if index.get("name") in index_names
        }
        return list(indexes.values())

    def _pyarrow_limits(
        self, requirements: list[Requirement], sources: dict[str, Any], pins: Sequence[str]
    ) -> list[str]:
        """Return a constraint for pyarrow if the environment will have NumPy 1, and the requirements allow it."""
        numpy_version = (self.plan(requirements, sources, pins) or {}).get("numpy")
        layers = [str(site_packages(self._environment)), *self.layers]
        if not (numpy_version.startswith("1.") if numpy_version else has_numpy_1(layers)):
            return []
        return [] if self.plan(requirements, sources, [*pins, PYARROW_FOR_NUMPY_1]) is None else [PYARROW_FOR_NUMPY_1]

    def _index_lines(self) -> list[str]:
        return [line for line in self._lines if line.startswith("-")]

    def _request(
        self,
        requirements: list[Requirement],
        sources: dict[str, Any],
        pins: Sequence[str],
        lines: Sequence[str] | None = None,
        excluded_names: Collection[str] = (),
    ) -> list[str]:
        """Write the files that ask uv for these requirements, and return its options for them."""
        # uv decides in this order, and would otherwise fit all other packages to the PyTorch that it finds.
        texts = [str(each) for each in sorted(requirements, key=lambda each: name_of(each) == "torch")]
        tables: dict[str, object] = {
            "project": {"name": "cyxnode-job", "version": "0", "dependencies": texts},
            "tool": {"uv": {"sources": sources, "index": self.indexes(sources)}},
        }
        files = [
            ("", "pyproject.toml", toml_text(tables)),
            ("", "lines.txt", "\n".join(self._lines if lines is None else lines)),
            ("--constraints=", "constraints.txt", "\n".join(pins)),
            ("--excludes=", "excludes.txt", "\n".join([*self._excluded_names, *excluded_names])),
        ]
        for _, name, text in files:
            (self._environment / name).write_text(text)
        return [f"{option}{self._environment / name}" for option, name, text in files if text]

    def _install_from(self, index: str, requirement: str) -> bool:
        try:
            self._run("--no-deps", "--no-config", f"--default-index={index}", requirement)
        except UvFailed:
            return False
        return True

    def _run(self, *options: str, is_quiet: bool = False) -> str:
        """Run `uv pip install`, which unlike `uv pip compile` needs an option before each file of requirements."""
        arguments = (f"--requirements={option}" if option.startswith("/") else option for option in options)
        with stand_ins(self._environment, self.layers):
            return self._uv("install", *arguments, is_quiet=is_quiet)

    def _uv(self, *arguments: str, is_quiet: bool) -> str:
        folder = self._projects[0].folder if self._projects else self._environment
        return run_uv(self.python, "pip", *arguments, folder=folder, is_quiet=is_quiet, **self._variables)


def install_torch(python: Path, pins: Sequence[str], node_folders: Sequence[str]) -> bool:
    """Install versions of PyTorch and its companions in a build that the node runs. Return whether there is one."""
    builds = suitable_builds(node_folders)
    for build in builds if builds and reaches_index() else ():
        arguments = ("pip", "install", f"--torch-backend={build}", *(f"{pin}+{build}" for pin in pins))
        with suppress(UvFailed):
            run_uv(python, *arguments, "--dry-run", folder=python.parent, is_quiet=True)
            run_uv(python, *arguments, folder=python.parent)
            return True
    return False


def _without_torch(sources: dict[str, Any]) -> dict[str, Any]:
    return {name: source for name, source in sources.items() if name not in TORCH_FAMILY}


def _absolute(url: str, folder: Path) -> str:
    return url if "://" in url else os.path.join(folder, url)
