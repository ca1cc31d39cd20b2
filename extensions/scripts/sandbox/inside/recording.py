"""Takes the snapshot of an environment that has just been set up, and adds it to the job's record."""

from __future__ import annotations

import os
import platform
import re
from collections.abc import Sequence
from pathlib import Path

from . import JOB_FOLDER
from .declaration import Declaration
from .environment import NOTEBOOK_PACKAGES, PATH_FILE, is_installed_by_job, visible_folders
from .layers import cached_layer, installer_inputs, keep_shortcut
from .logins import without_secrets
from .record import ON_PATH, SOURCE_OPTIONS, WITHOUT_LAYERS, Snapshot, add_snapshot
from .sources import imported_modules


def record_layers(
    declaration: Declaration,
    recorded: Snapshot | None,
    layers: list[str],
    node_folders: list[str],
    command: Sequence[str],
    notes: Sequence[str] = (),
) -> None:
    own_layers = list(filter(is_installed_by_job, layers))
    lines = [*notes, *_lines(declaration, recorded, layers, own_layers, command), *_path_lines(layers)]
    snapshot = Snapshot(platform.python_version(), (recorded or declaration).digest, lines)
    add_snapshot(snapshot)
    if own_layers:
        keep_shortcut([snapshot.digest, lines, installer_inputs(node_folders)], own_layers)


def record_plain(declaration: Declaration, recorded: Snapshot | None, python: Path) -> None:
    """Record an environment that has no layers."""
    folders = visible_folders(python)
    version = re.findall(r"(?m)^version(?:_info)? = (\S+)", (python.parents[1] / "pyvenv.cfg").read_text())[0]
    lines = [WITHOUT_LAYERS, *_lines(declaration, None, folders, folders, ()), *_path_lines(folders)]
    add_snapshot(Snapshot(version, (recorded or declaration).digest, lines))


def _path_lines(layers: list[str]) -> list[str]:
    files = filter(Path.is_file, (Path(layer, PATH_FILE) for layer in layers))
    return [f"{ON_PATH}{folder}" for file in files for folder in file.read_text().splitlines()]


def _lines(
    declaration: Declaration,
    recorded: Snapshot | None,
    layers: list[str],
    own_layers: list[str],
    command: Sequence[str],
) -> list[str]:
    words = {
        *declaration.words,
        *imported_modules(Path(JOB_FOLDER)),
        *re.findall(r"(?<![\w.])\w+", " ".join(command[:3])),
    }
    words.update(NOTEBOOK_PACKAGES if "".join(command[:1]).endswith(".ipynb") else ())
    entries = {re.sub(r"\W.*", "", entry).lower() for layer in layers for entry in os.listdir(layer)}
    words = {word for word in words if {re.sub(r"[-.]", "_", word).lower(), word.partition(".")[0].lower()} & entries}
    recorded_lines = recorded.lines if recorded else []
    if not (words or own_layers or recorded_lines):
        return []

    def list_packages(_: Path) -> list[str]:
        from .used_packages import used_lines  # Most jobs find the list in the cache.

        lines = used_lines(layers, own_layers, words, recorded_lines)
        return [without_secrets(line, declaration.lines) for line in lines]

    inputs = ["used", installer_inputs(layers), sorted(words), recorded_lines, declaration.digest]
    options = [
        without_secrets(line, declaration.lines) for line in declaration.lines if line.startswith(SOURCE_OPTIONS)
    ]
    is_reusable = not own_layers  # A layer that is installed again may have another commit of the same version.
    return [*options, *cached_layer(inputs, list_packages, is_reusable=is_reusable)]
