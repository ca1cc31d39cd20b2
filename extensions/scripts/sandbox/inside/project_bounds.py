"""Keeps the open ranges of a `requirements.txt` within what its project declares and locks.

Such a file often repeats the project's dependencies without their upper bounds. Its layer is installed first and wins,
so it would otherwise bring versions that the project excludes.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterator

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from .dependencies import find_lock
from .lock import pins_for_other_pythons
from .packages import accepts, applies, is_pin, name_of, parse_requirements
from .project import Project
from .pytorch import TORCH_FAMILY
from .requirements import Requirements


def project_bounds(requirements: Requirements, project: Project) -> Iterator[str]:
    """Yield the project's constraint for each range of the file that agrees with it. PyTorch stays the node's."""
    free_names = {*TORCH_FAMILY, *map(name_of, parse_requirements(requirements.packages))}
    declared = {
        name_of(each): each for each in parse_requirements(project.get("project", "dependencies")) if applies(each)
    }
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
