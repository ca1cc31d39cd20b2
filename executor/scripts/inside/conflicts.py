"""Hides those of the node's packages that a script's own versions would break.

Libraries import their optional companions whenever they find them. An old transformers would import the node's new
`datasets`, and fail there, although the script uses neither that nor anything that needs it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from importlib.metadata import Distribution, distributions
from pathlib import Path

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name

from .environment import say


def installed_packages(folders: Sequence[str]) -> dict[str, Distribution]:
    """Return the packages in these folders by name. Earlier folders take precedence."""
    packages = reversed(list(distributions(path=list(folders))))
    return {canonicalize_name(package.metadata["Name"] or ""): package for package in packages}


def without_conflicts(own_folder: str, node_folders: list[str], requirements: Sequence[str], target: Path) -> list[str]:
    """Return the node's folders of packages, or if some must be hidden, folders in `target` that link to the rest."""
    own_packages = installed_packages([own_folder])
    node_packages = installed_packages(node_folders)
    if not own_packages.keys() & node_packages.keys():
        return node_folders
    hidden_names = _broken_packages(own_packages, node_packages, requirements)
    if not hidden_names:
        return node_folders
    names = ", ".join(sorted(hidden_names - {"cyxnode"}))
    if names:
        say(f"The node's packages that do not fit these versions are hidden, unless you require them: {names}")
    hidden_entries = _entries(node_packages[name] for name in hidden_names)
    hidden_entries -= _entries(package for name, package in node_packages.items() if name not in hidden_names)
    layers = [target / str(index) for index in range(len(node_folders))]
    for folder, layer in zip(node_folders, layers, strict=True):
        layer.mkdir(parents=True)
        for entry in set(os.listdir(folder)) - hidden_entries:
            (layer / entry).symlink_to(Path(folder, entry))
    return list(map(str, layers))


def _broken_packages(
    own_packages: dict[str, Distribution], node_packages: dict[str, Distribution], requirements: Sequence[str]
) -> set[str]:
    needs = {name: _needs(package) for name, package in (node_packages | own_packages).items()}
    wanted_names = {canonicalize_name(re.split(r"[^\w.-]", line)[0]) for line in requirements} | {"pip", *own_packages}
    while new_names := {need for name in wanted_names for need in needs.get(name, ())} - wanted_names:
        wanted_names |= new_names

    def fits(name: str, requirement: Requirement) -> bool:
        version = own_packages[name].version
        node_version = node_packages.get(name, own_packages[name]).version
        if name == "transformers" and version.partition(".")[0] != node_version.partition(".")[0]:
            return False  # PEFT accepts any version of it, but works with few.
        return requirement.specifier.contains(version, prereleases=True)

    optional_names = node_packages.keys() - wanted_names
    broken_names = {
        name
        for name in optional_names
        if not all(fits(need, requirement) for need, requirement in needs[name].items() if need in own_packages)
    }
    while dependent_names := {name for name in optional_names - broken_names if needs[name].keys() & broken_names}:
        broken_names |= dependent_names
    return broken_names


def _needs(package: Distribution) -> dict[str, Requirement]:
    """Return the requirements of a package on this machine, without extras."""
    needs = dict[str, Requirement]()
    for text in package.requires or ():
        with suppress(InvalidRequirement):
            requirement = Requirement(text)
            if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
                needs[canonicalize_name(requirement.name)] = requirement
    return needs


def _entries(packages: Iterable[Distribution]) -> set[str]:
    """Return the names of the files and folders that these packages have in site-packages."""
    records = (package.read_text("RECORD") or "" for package in packages)
    return {re.split("[/,]", line)[0] for record in records for line in record.splitlines()}
