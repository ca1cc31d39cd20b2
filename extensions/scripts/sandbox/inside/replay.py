"""Installs exactly the versions of a snapshot (`record.py`), and resolves nothing but PyTorch's build.

The node's packages serve where they have the recorded version. The node that took the snapshot usually still has its
layers, and then installs nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from packaging.requirements import Requirement

from . import JOB_FOLDER
from .conflicts import is_editable, without_conflicts
from .editable import editable_layer, path_layer
from .environment import PATH_FILE, FinalFailure, SetupFailed, create_environment, say, site_packages, visible_folders
from .layers import cached_layer, find_shortcut, installer_inputs
from .packages import accepts, installed_packages, name_of, parse_requirements
from .project import read_project
from .pytorch import TORCH_FAMILY
from .record import ON_PATH, Snapshot
from .recorded_sources import RecordedSources
from .requirements import AS_PIP, depends_on_job, local_project, run_pip
from .resolver import Resolver, install_torch
from .uv import UvFailed

_FOLLOWED = "The packages follow the record of the earlier run."


def replay_layers(snapshot: Snapshot, sources: RecordedSources, node_folders: list[str]) -> list[str]:
    """Return the layers of a snapshot, after installing what the node lacks. Raises FinalFailure."""
    node_versions = {name: package.version for name, package in installed_packages(node_folders).items()}
    node_lines = {f"{name}=={version}" for name, version in node_versions.items()}
    node_lines |= {line.partition("+")[0] for line in node_lines if line.partition("==")[0] in TORCH_FAMILY}
    own_code = [line for line in _package_lines(snapshot) if line.startswith("-e .")]
    lines = [line for line in _package_lines(snapshot) if line not in {*node_lines, *own_code}]

    def build(environment: Path) -> str:
        say("Installing the recorded versions.")
        projects = [sources.root] if sources.root else []
        variables = AS_PIP if sources.options else {}
        resolver = Resolver(environment, node_folders, sources.options, projects=projects, variables=variables)
        if _torch_pins(lines):
            pins = _torch_pins(_package_lines(snapshot))
            indexes = {name: {"index": index} for name, (index, _) in sources.indexes().items() if name in TORCH_FAMILY}
            resolver.install(pins, indexes, list(map(str, pins)))
        _install_exactly(resolver.python, lines, sources)
        create_environment(environment, [])
        return str(site_packages(environment))

    def build_own_code(environment: Path) -> str:
        if not run_pip(create_environment(environment, [*layers, *node_folders]), "--no-deps", "-e", str(folder)):
            raise SetupFailed(f"the project in {folder} cannot be built")
        create_environment(environment, [])
        return str(site_packages(environment))

    with _as_final_failure():
        inputs = [snapshot.digest, snapshot.lines, installer_inputs(node_folders)]
        layers = [layer for layer in find_shortcut(inputs) if not _has_only_editables(layer)]
        if lines and not layers:
            is_reusable = not any(map(depends_on_job, [*sources.options, *lines]))
            layers = [cached_layer(["recorded", inputs], build, is_reusable=is_reusable)]
        for folder, _ in filter(None, map(local_project, own_code)):
            layer = editable_layer(read_project(folder), [*layers, *node_folders])
            layers.insert(0, layer or cached_layer(["own code", folder], build_own_code, is_reusable=False))
    if layers:
        say(_FOLLOWED)
    names = set(map(name_of, parse_requirements(snapshot.lines)))
    lower_layers = without_conflicts(layers, node_folders, names) if layers else node_folders
    folders = _path_folders(snapshot)
    return [*layers, *lower_layers, *([path_layer(folders)] if folders else [])]


def replay_plain(snapshot: Snapshot, sources: RecordedSources, python: Path, node_folders: list[str]) -> None:
    """Fill an empty environment without layers. Raises FinalFailure."""
    lines = _package_lines(snapshot)
    with _as_final_failure():
        pins = list(map(str, _torch_pins(lines)))
        has_own_index = bool(sources.indexes().keys() & set(TORCH_FAMILY))
        if pins and (has_own_index or not install_torch(python, pins, node_folders)):
            sources.install(python, pins)
        _install_exactly(python, lines, sources)
    if folders := _path_folders(snapshot):
        Path(visible_folders(python)[0], PATH_FILE).write_text("".join(f"{folder}\n" for folder in folders))
    say(_FOLLOWED)


@contextmanager
def _as_final_failure() -> Iterator[None]:
    try:
        yield
    except FinalFailure:
        raise
    except (UvFailed, SetupFailed) as error:
        reason = error.reason if isinstance(error, UvFailed) else error
        problem = f"the recorded versions cannot be installed ({reason}), and a rerun can choose them anew"
        raise FinalFailure(f"{problem}; add --upgrade") from None


def _package_lines(snapshot: Snapshot) -> list[str]:
    return [line for line in snapshot.lines if line and (line.startswith("-e ") or not line.startswith(("#", "-")))]


def _path_folders(snapshot: Snapshot) -> list[str]:
    return [line.removeprefix(ON_PATH) for line in snapshot.lines if line.startswith(ON_PATH)]


def _torch_pins(lines: Sequence[str]) -> list[Requirement]:
    return [each for each in parse_requirements(lines) if name_of(each) in TORCH_FAMILY and not each.url]


def _has_only_editables(layer: str) -> bool:
    """Return whether a layer is a project's own code, which an edit may have outdated."""
    packages = installed_packages([layer]).values()
    return all(
        is_editable(each) and f"file://{JOB_FOLDER}" in str(each.read_text("direct_url.json")) for each in packages
    )


def _install_exactly(python: Path, lines: list[str], sources: RecordedSources) -> None:
    """Install lines other than PyTorch's without their dependencies, and check all versions. Raises SetupFailed."""
    pins = [each for each in parse_requirements(lines) if not each.url]
    sources.install_locked(python, [pin for pin in pins if name_of(pin) not in TORCH_FAMILY])
    own_packages = installed_packages(visible_folders(python)[:1])
    skipped = {*map(str, _torch_pins(lines)), *(f"{name}=={each.version}" for name, each in own_packages.items())}
    sources.install(python, [line for line in lines if line not in skipped], "--no-deps")
    packages = installed_packages(visible_folders(python))
    for pin in pins:
        if (package := packages.get(name_of(pin))) is None or not accepts(pin, package.version):
            raise SetupFailed(f"the job would get {package.version if package else 'nothing'} for {pin}")
