"""Hides those of the node's packages that a script's own versions would break, or that would break them.

Libraries import their optional companions whenever they find them. An old transformers would import the node's new
`datasets`, and fail there, although the script uses neither that nor anything that needs it. So a package that the
script does not require, directly or not, is hidden in two cases:

- It needs another version of one of the script's own packages.
- One of the script's own packages names it in an extra with a range that excludes it, and the script's code does not
  import it.

All others stay, because scripts rely on them without a word: a Trainer needs accelerate, and `load_in_4bit` needs
bitsandbytes.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Mapping
from importlib.metadata import Distribution
from pathlib import Path

from packaging.requirements import Requirement

from . import JOB_FOLDER
from .environment import say
from .imports import WELL_KNOWN_PACKAGES, provided_modules
from .layers import cached_layer, installer_inputs
from .packages import accepts, applies, has_numpy_1, installed_packages, name_of, needs, parse_requirements
from .sources import imported_modules, source_files

_DEVELOPMENT_EXTRA = re.compile(r"dev|test|doc|lint|quality|style|typ|bench|min|^ci$")  # They pin for other reasons.
_NEED_NUMPY_2 = frozenset({"datasets", "pandas", "pyarrow"})  # in the node's versions
_Needs = Mapping[str, Mapping[str, Requirement]]


def without_conflicts(own_layers: list[str], lower_layers: list[str], required_names: Collection[str]) -> list[str]:
    """Return the lower layers, or if some of their packages must be hidden, folders that link to the rest."""
    lower_modules = {entry.partition(".")[0] for layer in lower_layers for entry in os.listdir(layer)}
    modules = imported_modules(Path(JOB_FOLDER)) & lower_modules

    def link(target: Path) -> list[str]:
        own_packages = installed_packages(own_layers)
        lower_packages = installed_packages(lower_layers)
        hidden_names = _unfit_packages(own_packages, lower_packages, required_names, modules)
        known_modules = {*modules, *WELL_KNOWN_PACKAGES, "torch"}  # The others are mostly the node's own tools.
        if names := ", ".join(
            sorted(name for name in hidden_names if modules_of(lower_packages[name]) & known_modules)
        ):
            say(f"The node's packages that do not fit these versions are hidden, unless you require them: {names}")
        # Python asks the finder of an editable installation last, so a package of the same name would win.
        editable_names = {name for name, package in own_packages.items() if is_editable(package)}
        hidden_names |= editable_names & lower_packages.keys()
        if not hidden_names:
            return lower_layers
        hidden_entries = _entries(lower_packages[name] for name in hidden_names)
        hidden_entries -= _entries(package for name, package in lower_packages.items() if name not in hidden_names)
        layers = list(lower_layers)
        for index, layer in enumerate(lower_layers):
            if hidden_entries & (entries := set(os.listdir(layer))):
                # By that name, dill and cloudpickle tell an installed module from a user's own.
                (folder := target / str(index) / "site-packages").mkdir(parents=True)
                for entry in entries - hidden_entries:
                    (folder / entry).symlink_to(Path(layer, entry))
                layers[index] = str(folder)
        return layers

    inputs = ["links", installer_inputs([*own_layers, *lower_layers]), sorted(required_names), sorted(modules)]
    return cached_layer(inputs, link)


def modules_lost_to_numpy_1(layers: list[str], node_folders: list[str]) -> set[str]:
    """Return the node's modules that NumPy 1 has hidden, and that the job's code imports, even inside a function."""
    modules = (provided_modules(node_folders) - provided_modules(layers)) & _NEED_NUMPY_2
    if not modules or not has_numpy_1(layers):
        return set()
    folder = Path(JOB_FOLDER)
    own_files = (path for path in source_files(folder) if path.suffix == ".py")
    own_modules = {name for path in own_files for name in (path.stem, path.parent.name)}
    return (modules & imported_modules(folder)) - own_modules


def _unfit_packages(
    own_packages: dict[str, Distribution],
    node_packages: dict[str, Distribution],
    required_names: Collection[str],
    modules: set[str],
) -> set[str]:
    all_needs = {name: needs(package) for name, package in (node_packages | own_packages).items()}
    optional_names = node_packages.keys() - _with_needs({"pip", *required_names, *own_packages}, all_needs)

    def fits(name: str, requirement: Requirement) -> bool:
        version = own_packages[name].version
        node_version = node_packages.get(name, own_packages[name]).version
        if name == "transformers" and version.partition(".")[0] != node_version.partition(".")[0]:
            return False  # PEFT accepts any version of it, but works with few.
        return accepts(requirement, version)

    broken_names = {
        name
        for name in optional_names
        if not all(fits(need, requirement) for need, requirement in all_needs[name].items() if need in own_packages)
    }
    excluded_names = {
        name
        for package in own_packages.values()
        for name, requirements in companions(package).items()
        if name in optional_names and not any(accepts(each, node_packages[name].version) for each in requirements)
    }
    if excluded_names:
        imported_names = {name for name in optional_names if modules_of(node_packages[name]) & modules}
        broken_names |= excluded_names - _with_needs(imported_names, all_needs)
    while dependents := {name for name in optional_names - broken_names if all_needs[name].keys() & broken_names}:
        broken_names |= dependents
    return broken_names


def _with_needs(names: set[str], all_needs: _Needs) -> set[str]:
    while new_names := {need for name in names for need in all_needs.get(name, ())} - names:
        names = names | new_names
    return names


def companions(package: Distribution) -> dict[str, list[Requirement]]:
    """Return what the extras of a package require, by name."""
    extras = [name for name in package.metadata.get_all("Provides-Extra") or () if not _DEVELOPMENT_EXTRA.search(name)]
    requirements = dict[str, list[Requirement]]()
    for requirement in parse_requirements(package.requires):
        if applies(requirement, extras):
            requirements.setdefault(name_of(requirement), []).append(requirement)
    return requirements


def is_editable(package: Distribution) -> bool:
    return bool(re.search(r'"editable": *true', package.read_text("direct_url.json") or ""))


def modules_of(package: Distribution) -> set[str]:
    return {entry.partition(".")[0] for entry in _entries([package])}


def _entries(packages: Iterable[Distribution]) -> set[str]:
    """Return the names of the files and folders that these packages have in site-packages."""
    records = (package.read_text("RECORD") or "" for package in packages)
    return {entry for record in records for entry in set(re.findall(r"\n([^/,\n]+)", f"\n{record}"))}
