"""Reads which packages are installed in folders, and what they require."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from importlib.metadata import Distribution
from pathlib import Path

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

PYARROW_FOR_NUMPY_1 = "pyarrow<26"  # Later releases refuse NumPy 1 when they are imported, and do not declare that.


def metadata_folders(layers: Sequence[str]) -> dict[str, Path]:
    """Return the `.dist-info` or `.egg-info` of each package by its name. Earlier layers take precedence."""
    return {
        canonicalize_name(entry.rpartition(".")[0].partition("-")[0]): Path(layer, entry)
        for layer in reversed(layers)
        for entry in sorted(os.listdir(layer))
        if entry.endswith((".dist-info", ".egg-info"))
    }


def installed_packages(layers: Sequence[str]) -> dict[str, Distribution]:
    return {name: Distribution.at(path) for name, path in metadata_folders(layers).items()}


def parse_requirements(texts: Iterable[str] | None) -> Iterator[Requirement]:
    """Yield those of the texts that are requirements, and skip others such as options and paths."""
    for text in texts or ():
        with suppress(InvalidRequirement):
            yield Requirement(text.removesuffix("\\").partition(" --")[0])


def applies(requirement: Requirement, extras: Collection[str] = ()) -> bool:
    """Return whether a requirement holds on this machine, if these extras of its package are chosen."""
    marker = requirement.marker
    return marker is None or any(marker.evaluate({"extra": extra}) for extra in ("", *extras))


def accepts(requirement: Requirement, version: str) -> bool:
    return requirement.specifier.contains(version, prereleases=True)


def is_pin(requirement: Requirement) -> bool:
    return any(clause.operator == "==" and "*" not in clause.version for clause in requirement.specifier)


def name_of(requirement: Requirement) -> str:
    return canonicalize_name(requirement.name)


def needs(package: Distribution) -> dict[str, Requirement]:
    """Return the requirements of a package on this machine, without extras."""
    texts = package.requires or []
    if package.name == "pyarrow" and not accepts(Requirement(PYARROW_FOR_NUMPY_1), package.version):
        texts = ["numpy>=2", *texts]
    return {name_of(need): need for need in parse_requirements(texts) if applies(need)}


def has_numpy_1(layers: Sequence[str]) -> bool:
    numpy = installed_packages(layers).get("numpy")
    return numpy is not None and numpy.version.startswith("1.")
