"""Keeps a `requirements.txt` within what its project declares and locks.

Such a file often repeats the project's dependencies without their upper bounds, or with the pins of an earlier lock.
Its layer is installed first and wins, so it would otherwise bring versions that the project excludes.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from dataclasses import replace

from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from .dependencies import find_lock
from .environment import say
from .lock import pins_for_other_pythons
from .packages import accepts, applies, is_pin, name_of, parse_requirements
from .project import Project
from .pytorch import TORCH_FAMILY
from .requirements import Requirements

_HASH = re.compile(r"\s*--hash[= ]\S+")


def following_lock(requirements: Requirements, project: Project) -> Requirements:
    """Return the requirements with the lock's version for each line of the file that excludes it.

    A lock counts only where it still fits the project's own range. PyTorch gets that range, so it can stay the node's.
    """
    locked_versions = _locked_versions(project) if requirements.file_lines else {}
    declared = _declared(project)
    added_names = set(map(name_of, parse_requirements(requirements.packages)))
    # pip would want a hash for every line or for none.
    lines = _HASH.sub("", "\n".join(requirements.file_lines).replace("\\\n", " ")).splitlines()
    stale_lines = []
    for number, line in enumerate(lines):
        listed = next(filter(applies, parse_requirements([line.strip()])), None)
        if listed is None or listed.url:
            continue
        name = name_of(listed)
        own = declared.get(name, Requirement(name))
        versions = [version for version in locked_versions.get(name, ()) if accepts(own, version)]
        if versions and not any(accepts(listed, version) for version in versions):
            stale_lines.append(f"{listed.name}{listed.specifier}")
            is_pinned = len(versions) == 1 and name not in (*TORCH_FAMILY, *added_names)
            listed.specifier = SpecifierSet(f"=={versions[0]}") if is_pinned else own.specifier
            lines[number] = str(listed)
    if not stale_lines:
        return requirements
    say(f"The project's lock wins over these lines of requirements.txt: {', '.join(stale_lines)}.")
    return replace(requirements, file_lines=[line.strip() for line in lines], file=None)


def project_bounds(requirements: Requirements, project: Project) -> Iterator[str]:
    """Yield the project's constraint for each range of the file that agrees with it. PyTorch stays the node's."""
    free_names = {*TORCH_FAMILY, *map(name_of, parse_requirements(requirements.packages))}
    declared = _declared(project)
    locked_versions = _locked_versions(project) if requirements.file_lines else {}
    for listed in filter(applies, parse_requirements(requirements.file_lines)):
        name = name_of(listed)
        if name in free_names or listed.url or is_pin(listed):
            continue
        own = declared.get(name, Requirement(name))
        versions = [each for each in locked_versions.get(name, ()) if accepts(listed, each) and accepts(own, each)]
        if len(versions) == 1:
            yield f"{name}=={versions[0]}"
        elif own.specifier and _overlap(own, listed):
            yield f"{name}{own.specifier}"


def _declared(project: Project) -> dict[str, Requirement]:
    return {name_of(each): each for each in parse_requirements(project.get("project", "dependencies")) if applies(each)}


def _locked_versions(project: Project) -> dict[str, list[str]]:
    """Return the versions from an index that the project's lock has and the node's Python can install."""
    if (lock := find_lock(project.workspace())) is None:
        return {}
    unusable_pins = pins_for_other_pythons(lock)
    versions = dict[str, list[str]]()
    for package in tomllib.loads(lock.read_text(encoding="utf-8")).get("package", []):
        name = canonicalize_name(package["name"])
        is_from_index = "registry" in package.get("source", ["registry"])
        if is_from_index and f"{name}=={package['version']}" not in unusable_pins:
            versions.setdefault(name, []).append(package["version"])
    return versions


def _overlap(first: Requirement, second: Requirement) -> bool:
    """Return whether both accept a version. If any does, so does the lowest, or one at or just above a bound."""
    bounds = [clause.version.removesuffix(".*") for clause in (*first.specifier, *second.specifier)]
    versions = ["0", *bounds, *(f"{bound}.0.0.1" for bound in bounds if bound.replace(".", "").isdigit())]
    return any(accepts(first, version) and accepts(second, version) for version in versions)
