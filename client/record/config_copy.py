"""Writes a run's settings beside its adapter, as a file that `--config` takes."""

from __future__ import annotations

import json
from pathlib import Path

from ...common.files import write_atomically
from ...prepare.spec import SPECS
from ...prepare.spec.files import to_toml
from ...protocol.errors import LocalError
from .entries import RunSettings

CONFIG_FILE = "run.toml"


def write_config(settings: RunSettings, run_id: str, folder: Path) -> Path:
    """Write the file and return its path. An existing file, such as the user's own, is kept. Raises LocalError."""
    heading = f"# The settings of run {run_id}, made with cyxnode {settings.release}.\n"
    comments = [f"# {name}: {source.hash}\n" for name, source in settings.data.items() if source.hash]
    for name, description in settings.objects.items():
        comments.append(f"# {name} was a Python object, which this file lacks: {json.dumps(description)}\n")
    text = heading + "".join(comments) + to_toml(SPECS[settings.kind].parse(settings.spec))
    path = folder / CONFIG_FILE
    try:
        if path.exists() and not path.read_bytes().startswith(heading.encode()):
            path = path.with_stem(f"run-{run_id}")
        if not path.exists():
            write_atomically(path, text.encode())
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}", field="output", fix="make the folder writable") from None
    return path
