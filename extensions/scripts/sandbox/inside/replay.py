"""Installs exactly the versions of a snapshot (`record.py`), and resolves nothing but PyTorch's build.

The node's packages serve where they have the recorded version. The node that took the snapshot usually still has its
layers, and then installs nothing.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from . import JOB_FOLDER
from .conflicts import is_editable, without_conflicts
from .editable import editable_layer, path_layer
from .environment import FinalFailure, SetupFailed, create_environment, say, site_packages
from .layers import cached_layer, find_shortcut, installer_inputs
from .lock import pylock_text, version_of
from .packages import installed_packages, metadata_folders, name_of, parse_requirements
from .project import Project, read_project
from .pytorch import TORCH_FAMILY, names_unreachable_index
from .record import ON_PATH, Snapshot
from .requirements import AS_PIP, depends_on_job, index_options, local_project, needs_pip, run_pip
from .resolver import Resolver, install_torch
from .uv import UvFailed, run_uv

_FOLLOWED = "The packages follow the record of the earlier run."


def replay_layers(snapshot: Snapshot, project: Project | None, node_folders: list[str]) -> list[str]:
    """Return the layers of a snapshot, after installing what the node lacks. Raises FinalFailure."""
    node_versions = {name: package.version for name, package in installed_packages(node_folders).items()}
    node_lines = {f"{name}=={version}" for name, version in node_versions.items()}
    node_lines |= {line.partition("+")[0] for line in node_lines if line.partition("==")[0] in TORCH_FAMILY}
    own_code = [line for line in _package_lines(snapshot) if line.startswith("-e .")]
    lines = [line for line in _package_lines(snapshot) if line not in {*node_lines, *own_code}]

    def build(environment: Path) -> str:
        say("Installing the recorded versions.")
        resolver = Resolver(environment, node_folders, [])
        if _torch_pins(lines):
            resolver.install(_torch_pins(_package_lines(snapshot)), {}, [])
        _install_exactly(resolver.python, lines, snapshot, project)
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
            is_reusable = not any(map(depends_on_job, lines))
            layers = [cached_layer(["recorded", inputs], build, is_reusable=is_reusable)]
        for folder, _ in filter(None, map(local_project, own_code)):
            layer = editable_layer(read_project(folder), [*layers, *node_folders])
            layers.insert(0, layer or cached_layer(["own code", folder], build_own_code, is_reusable=False))
    if layers:
        say(_FOLLOWED)
    names = set(map(name_of, parse_requirements(snapshot.lines)))
    lower_layers = without_conflicts(layers, node_folders, names) if layers else node_folders
    folders = [line.removeprefix(ON_PATH) for line in snapshot.lines if line.startswith(ON_PATH)]
    return [*layers, *lower_layers, *([path_layer(folders)] if folders else [])]


def replay_plain(snapshot: Snapshot, project: Project | None, python: Path, node_folders: list[str]) -> None:
    """Fill an empty environment without layers. Raises FinalFailure."""
    lines = _package_lines(snapshot)
    with _as_final_failure():
        pins = list(map(str, _torch_pins(lines)))
        if pins and not install_torch(python, pins, node_folders):
            run_uv(python, "pip", "install", *pins, folder=python.parent)
        _install_exactly(python, lines, snapshot, project)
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


def _torch_pins(lines: Sequence[str]) -> list[Requirement]:
    return [each for each in parse_requirements(lines) if name_of(each) in TORCH_FAMILY and not each.url]


def _has_only_editables(layer: str) -> bool:
    """Return whether a layer is a project's own code, which an edit may have outdated."""
    packages = installed_packages([layer]).values()
    return all(
        is_editable(each) and f"file://{JOB_FOLDER}" in str(each.read_text("direct_url.json")) for each in packages
    )


def _install_exactly(python: Path, lines: list[str], snapshot: Snapshot, project: Project | None) -> None:
    """Install lines other than PyTorch's without their dependencies, each from the place that the job declares."""
    root = project and project.workspace()
    folder = root.folder if root else python.parent
    torch_lines = set(map(str, _torch_pins(lines)))
    lines = [re.sub(r"^(-e )?\.", rf"\1{JOB_FOLDER}/.", line) for line in lines if line not in torch_lines]
    pins = [each for each in parse_requirements(lines) if not each.url]
    if root and (locked := _locked(root.folder / "uv.lock", pins)):
        (file := python.parent.with_name("pylock.toml")).write_text(pylock_text(root.folder / "uv.lock", locked))
        with suppress(UvFailed):  # The index may have the same versions.
            run_uv(python, "pip", "install", "--preview-features=pylock", "-r", file, folder=folder)
    indexes = _explicit_indexes(root) if root else {}
    for pin in pins:
        if index := indexes.get(name_of(pin)):
            run_uv(python, "pip", "install", "--no-deps", f"--index={index}", str(pin), folder=folder)
    own_folders = [str(path) for path in python.parents[1].glob("lib/*/site-packages")]
    installed = {f"{name}=={path.stem.partition('-')[2]}" for name, path in metadata_folders(own_folders).items()}
    if not (lines := [line for line in lines if line not in installed]):
        return
    options = [_with_absolute_path(line) for line in index_options(snapshot.lines)]
    (file := python.parent.with_name("recorded.txt")).write_text("\n".join([*options, *lines]))
    try:
        run_uv(
            python,
            "pip",
            "install",
            "--no-deps",
            "-r",
            file,
            folder=folder,
            is_quiet=False,
            **AS_PIP if options else {},
        )
    except UvFailed:
        if not needs_pip([*options, *lines]) or not run_pip(python, "--no-deps", "-r", str(file)):
            raise


def _with_absolute_path(option: str) -> str:
    match = re.fullmatch(r"(?:-f|--find-links)[ =]+([^:$]+)", option)
    return f"--find-links {os.path.join(JOB_FOLDER, match[1])}" if match else option


def _locked(lock: Path, pins: list[Requirement]) -> list[Requirement]:
    entries = tomllib.loads(lock.read_text(encoding="utf-8")).get("package", []) if lock.is_file() else []
    versions = {(entry["name"], entry.get("version")) for entry in entries if not names_unreachable_index(entry)}
    return [pin for pin in pins if (name_of(pin), version_of(pin)) in versions]


def _explicit_indexes(root: Project) -> dict[str, str]:
    """Return `NAME=URL` of the index that a workspace's sources give each package."""
    members = root.members()
    urls = {index.get("name"): index["url"] for each in members for index in each.get("tool", "uv", "index") or ()}
    return {
        canonicalize_name(name): f"{source['index']}={urls[source['index']]}"
        for member in members
        for name, value in (member.get("tool", "uv", "sources") or {}).items()
        for source in (value if isinstance(value, list) else [value])
        if source.get("index") in urls.keys() - {None} and canonicalize_name(name) not in TORCH_FAMILY
        if "marker" not in source or Marker(source["marker"]).evaluate()
        if not names_unreachable_index(urls[source["index"]])
    }
