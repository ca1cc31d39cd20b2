"""Installs requirements without a lock, which may be older than the node's Python.

The aim is the author's environment, moved forward only as far as this Python needs:

- If the pins cannot be installed, each becomes the oldest version at or above it that can. uv finds them together, so
  `transformers==4.10.0` moves too if the tokenizers that it needs cannot be built. A PyTorch without a wheel becomes
  the node's, since any other one is a download of several GB, and pins also move as far as that needs.
- The packages that the project leaves open get the versions of its time (`upload_dates.py`).
- NumPy is version 1 if a pinned package was compiled before NumPy 2 existed. Old releases do not declare that.

The last two are preferences, and give way if they have no solution.

If a `requirements.txt` still cannot be built, the script gets what it imports, without the pins. The pins of `--with`
never move. NumPy 1 needs a Python older than 3.13, and does not apply to a lock.
"""

from __future__ import annotations

import platform
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.version import Version

from .environment import say
from .packages import accepts, applies, installed_packages, is_pin, metadata_folders, name_of, needs
from .pytorch import TORCH_FAMILY
from .resolver import Resolver
from .upload_dates import PinnedProject
from .uv import UvFailed

_FIRST_FOR_NUMPY_2 = {
    **dict.fromkeys(("opencv-python", "opencv-python-headless", "opencv-contrib-python"), "4.10.0.84"),
    "h5py": "3.11",
    "matplotlib": "3.8.4",
    "pandas": "2.2.2",
    "pyarrow": "16",
    "scikit-image": "0.23.1",
    "scikit-learn": "1.4.2",
    "scipy": "1.13",
    "torch": "2.3",
    "torchvision": "0.18",
}
# Compiling an old release of these takes many minutes, and seldom succeeds.
_NEVER_COMPILED = frozenset({*_FIRST_FOR_NUMPY_2, *TORCH_FAMILY, "numpy"})
_LAST_NUMPY_1 = "1.26.4"
_FAILED_BUILDS_MAX = 8


@dataclass(frozen=True, slots=True)
class Unlocked:
    """What a project without a lock asks for."""

    requirements: list[Requirement]
    sources: dict[str, Any]
    pinned: PinnedProject | None = None
    added: Sequence[Requirement] = ()  # from `--with`, which are never changed
    held_versions: Sequence[str] = ()
    dropped_pins: Sequence[Requirement] = ()  # of PyTorch, which still tell the project's age


def install_unlocked(resolver: Resolver, project: Unlocked) -> None:
    """Install the requirements as they are, or else with the pins moved forward. Raises UvFailed."""
    bounded = [each for each in _movable(project) if name_of(each) in _NEVER_COMPILED]
    failure = None
    if not bounded or resolver.has_wheels(bounded):
        try:
            return _install_preferred(resolver, project)
        except UvFailed as error:
            if error.is_passing or not (error.unbuilt or _movable(project)):
                raise
            failure = error
    moved_pins = _MovedPins(resolver, project)
    for _ in range(_FAILED_BUILDS_MAX):
        if failure is not None and failure.unbuilt is not None and not moved_pins.avoid(*failure.unbuilt):
            break
        try:
            requirements = moved_pins.resolve()
            if failure is not None and failure.unbuilt is None and requirements == project.requirements:
                break  # The failure has nothing to do with the pins.
            _say_changes(project.requirements, requirements)
            held_versions = [*project.held_versions, *moved_pins.limits]
            moved_project = replace(
                project, requirements=requirements, held_versions=held_versions, dropped_pins=moved_pins.dropped
            )
            return _install_preferred(resolver, moved_project)
        except UvFailed as error:
            if error.unbuilt is None:
                raise error from failure
            failure = error
    raise failure or UvFailed


def numpy_1_reason(requirements: Sequence[Requirement]) -> str:
    """Return why a project needs NumPy 1, or "" if it does not, or if its requirements decide that themselves."""
    requirements = list(filter(applies, requirements))
    if _decides_numpy(requirements):
        return ""
    for requirement in requirements:
        first_version = _FIRST_FOR_NUMPY_2.get(name_of(requirement))
        if first_version and _is_below(requirement, first_version):
            return f"{requirement.name}{requirement.specifier} is older than NumPy 2"
    return ""


def _decides_numpy(requirements: Sequence[Requirement]) -> bool:
    numpy_requirements = (each for each in requirements if name_of(each) == "numpy" and applies(each))
    return any(
        each.url or is_pin(each) or not accepts(each, _LAST_NUMPY_1) or _is_below(each, "2")
        for each in numpy_requirements
    )


def _may_use_numpy_1(resolver: Resolver) -> bool:
    return "numpy" in metadata_folders(resolver.layers) and sys.version_info < (3, 13)  # as NumPy 1's wheels


def _install_preferred(resolver: Resolver, project: Unlocked) -> None:
    """Install with NumPy 1 and the versions of the project's time where these apply, or else without them."""
    requirements = [*project.added, *project.requirements]
    sources = project.sources
    pins = project.held_versions
    reason = numpy_1_reason([*requirements, *resolver.others, *project.dropped_pins])
    numpy = [Requirement("numpy<2")] if reason and _may_use_numpy_1(resolver) else []
    indexed = [each for each in project.requirements if name_of(each) not in sources]
    pinned = project.pinned and project.pinned.with_requirements([*indexed, *project.dropped_pins, *numpy])
    attempts = dict[str, Callable[[], None]]()
    if numpy:
        say(f"NumPy 1 is installed, because {reason}.")
    if pinned and (bounds := pinned.upper_bounds(resolver.python, [*project.added, *resolver.others], resolver.layers)):
        attempts["The versions of that day do not fit, so the packages without a pin are today's."] = lambda: (
            resolver.install_bounded([*requirements, *numpy], sources, pins, bounds)
        )
    if numpy:
        attempts["NumPy 1 does not fit the requirements, so any version is allowed."] = lambda: resolver.install(
            [*requirements, *numpy], sources, pins
        )
    for failure_line, attempt in attempts.items():
        try:
            return attempt()
        except UvFailed as error:
            resolver.clear()
            if error.is_unbuilt_pin(requirements):
                raise
            say(failure_line)
    resolver.install(requirements, sources, pins)


class _MovedPins:
    """Finds the oldest versions at or above a project's pins that the node's Python can install."""

    def __init__(self, resolver: Resolver, project: Unlocked) -> None:
        self.limits = list[str]()  # which exclude the versions whose build has failed
        self._resolver = resolver
        self._project = project
        self._wheel_names = {*_NEVER_COMPILED, *(project.pinned.names_for_other_pythons() if project.pinned else ())}
        movable = _movable(project)
        torch_requirements = [each for each in movable if name_of(each) in TORCH_FAMILY]
        self.dropped = list[Requirement]()  # the pins of PyTorch and its companions, if one of them has no wheel
        if torch_requirements and not resolver.has_wheels(torch_requirements):
            # A version that does not exist yet is a mistake, and no old pin.
            is_old = resolver.has_wheels([_with_specifier(each, f">={_ceiling(each)}") for each in torch_requirements])
            self.dropped = torch_requirements if is_old else []
        self._lifted = [
            each
            for each in movable
            if name_of(each) not in TORCH_FAMILY and (is_pin(each) or not resolver.has_wheels([each]))
        ]

    def avoid(self, name: str, version: str) -> bool:
        """Exclude a version whose build has failed. Return whether a later one has a wheel, and so can replace it."""
        self.limits.append(f"{name}!={version}")
        self._wheel_names.add(name)
        return self._resolver.has_wheels([Requirement(f"{name}>{version}")])

    def resolve(self) -> list[Requirement]:
        """Return the project's requirements with the versions that they move to. Raises UvFailed."""
        project = self._project
        # uv decides in this order, so the pins that can stay come first. NumPy follows the packages that need it.
        lifted = sorted(self._lifted, key=lambda each: (name_of(each) in self._wheel_names, name_of(each) == "numpy"))
        floors = [_with_specifier(each, f">={_floor(each)}") for each in lifted]
        kept = (each for each in (*project.added, *project.requirements) if each not in lifted and not each.url)
        pins = [f"{each.name}{each.specifier}" for each in kept if applies(each) and name_of(each) not in TORCH_FAMILY]
        pins += [*project.held_versions, *self.limits]
        if self.dropped and (torch := installed_packages(self._resolver.layers).get("torch")):
            lifted_names = set(map(name_of, lifted))
            pins += [f"{name}{need.specifier}" for name, need in needs(torch).items() if name in lifted_names]
        versions = self._resolver.lowest_versions(floors, pins, self._wheel_names) if floors else {}

        def moved(requirement: Requirement) -> Requirement:
            if requirement in self.dropped:
                return _with_specifier(requirement, "")
            version = versions.get(name_of(requirement)) if requirement in lifted else None
            if version is None or accepts(requirement, version):
                return requirement
            return _with_specifier(requirement, f"=={version}")

        return list(map(moved, project.requirements))


def _say_changes(old_requirements: list[Requirement], new_requirements: list[Requirement]) -> None:
    changes = [
        f"{old.name}{old.specifier} -> {str(new.specifier).removeprefix('==') or 'any version'}"
        for old, new in zip(old_requirements, new_requirements, strict=True)
        if old != new
    ]
    if changes:
        python = platform.python_version()
        say(f"The requirements do not resolve on Python {python}, so these move forward: {', '.join(changes)}.")


def _movable(project: Unlocked) -> list[Requirement]:
    """Return the requirements with an upper bound that come from an index."""
    return [
        each
        for each in project.requirements
        if applies(each) and _ceiling(each) and name_of(each) not in project.sources
    ]


def _ceiling(requirement: Requirement) -> str:
    """Return the version in a requirement's pin or upper bound, or "" if it has none."""
    clauses = (clause for clause in requirement.specifier if clause.operator in ("==", "~=", "<", "<="))
    return min((clause.version.removesuffix(".*").partition("+")[0] for clause in clauses), key=Version, default="")


def _floor(requirement: Requirement) -> str:
    """Return the oldest version to which a requirement may move, with the versions that it excludes by name."""
    return ",".join([_ceiling(requirement), *(str(each) for each in requirement.specifier if each.operator == "!=")])


def _is_below(requirement: Requirement, version: str) -> bool:
    """Return whether all versions that a requirement accepts are older than this one."""
    ceiling = _ceiling(requirement)
    return bool(ceiling) and Version(ceiling) <= Version(version) and not _accepts_any_build(requirement, version)


def _accepts_any_build(requirement: Requirement, version: str) -> bool:
    return SpecifierSet(",".join(str(each).partition("+")[0] for each in requirement.specifier)).contains(version)


def _with_specifier(requirement: Requirement, specifier: str) -> Requirement:
    copy = Requirement(str(requirement))
    copy.specifier = SpecifierSet(specifier)
    return copy
