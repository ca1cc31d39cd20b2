"""The result of a fine-tuning as a folder that PEFT loads. Needs neither torch nor peft.

What is needed for that travels with the order, as `Wish.adapter`, and is kept in the journal. So any later program can
write the adapter, and not only the one that ordered it.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import msgspec

from ...protocol.errors import LocalError
from ..files import write_atomically
from .results import writable

CONFIG, WEIGHTS = "adapter_config.json", "adapter_model.safetensors"
_ADAPTER_NAME = re.compile(r"(\.lora_\w+)\.default\b")  # which PEFT has in memory, and not in its files


class AdapterPlan(msgspec.Struct, frozen=True):
    """An adapter's configuration, and its folder: an absolute path, or empty for one beside the job's result."""

    config: dict[str, Any]
    folder: str = ""

    def encode(self) -> str:
        """As `Wish.adapter` holds it."""
        return msgspec.json.encode(self).decode()


def free_folder(folder: Path) -> Path:
    """An absolute folder for a new adapter. Raises LocalError, so call it before money moves."""
    folder = writable(folder.expanduser().absolute())
    if (folder / WEIGHTS).exists() or (folder / "config.json").exists():
        raise LocalError(
            f"{folder} already holds a model or adapter", field="output", fix="remove it, or choose another"
        )
    return folder


def export_adapter(plan: str, job: str, results: Path, weights: bytes | memoryview) -> Path:
    """Write the adapter of a job that has left its files in `results`; returns its folder.
    If another adapter has taken the planned folder since, it stays, and this one goes into a folder inside it."""
    planned = msgspec.json.decode(plan, type=AdapterPlan)
    folder = Path(planned.folder) if planned.folder else results / f"{job}.adapter"
    try:
        tensors = _peft_weights(weights)
        if (folder / WEIGHTS).exists() and (folder / WEIGHTS).read_bytes() != tensors:
            folder = folder / job
        folder.mkdir(parents=True, exist_ok=True)
        write_adapter_config(planned.config, folder)
        write_atomically(folder / WEIGHTS, tensors)
    except OSError as error:
        fix = f"make it writable, then run: cyxnode job result {job}"
        raise LocalError(f"{folder}: {error.strerror}", field="output", fix=fix) from None
    return folder


def write_adapter_config(config: dict[str, Any], folder: Path) -> None:
    """The first of an adapter's two files. Raises OSError."""
    write_atomically(folder / CONFIG, json.dumps(config, indent=2, sort_keys=True).encode())


def write_adapter_weights(weights: bytes | memoryview, folder: Path) -> None:
    """The second one, from a job's result. Raises OSError."""
    write_atomically(folder / WEIGHTS, _peft_weights(weights))


def _peft_weights(weights: bytes | memoryview) -> bytes:
    from ...executor.data.tensors import read_tensors, write_tensors  # numpy takes 11 MB, and few programs fine-tune

    trained = read_tensors(weights).items()
    return write_tensors({_ADAPTER_NAME.sub(r"\1", name): one for name, one in trained if _ADAPTER_NAME.search(name)})
