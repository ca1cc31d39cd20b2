"""The result of a fine-tuning as a folder that PEFT loads. Needs neither torch nor peft.

What is needed for that travels with the order, as `JobRequest.adapter`, and is kept in the journal. So any later
program can write the adapter, and not only the one that ordered it.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import msgspec

from ...common.files import read_or_map, write_atomically
from ...frontend.finetuning.settings import QUANTIZATION_FILE, QUANTIZATION_KEY, TEMPLATE_KEY
from ...protocol.errors import LocalError
from .results import writable
from .saved_checkpoints import checkpoint_files

CONFIG = "adapter_config.json"
WEIGHTS = "adapter_model.safetensors"
TEMPLATE = "chat_template.jinja"
_ADAPTER_NAME = re.compile(r"(\.lora_\w+)\.default\b")  # which PEFT has in memory, and not in its files


class AdapterPlan(msgspec.Struct, frozen=True):
    """An adapter's configuration, and its folder: an absolute path, or empty for one beside the job's result."""

    config: dict[str, Any]
    folder: str = ""

    def folder_for(self, job: str, results: Path) -> Path:
        return Path(self.folder) if self.folder else results / f"{job}.adapter"

    def encode(self) -> str:
        """As `JobRequest.adapter` holds it."""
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
    """Write the adapter of a job that has left its files in `results`, and its checkpoints; returns its folder.
    If another adapter has taken the planned folder since, it stays, and this one goes into a folder inside it."""
    planned = msgspec.json.decode(plan, type=AdapterPlan)
    folder = planned.folder_for(job, results)
    try:
        folder = _write_adapter(planned.config, weights, folder, folder / job)
        for step, path in checkpoint_files(results, job).items():
            _write_step(planned.config, read_or_map(path), folder, step, job)
    except OSError as error:
        fix = f"make it writable, then run: cyxnode job result {job}"
        raise LocalError(f"{folder}: {error.strerror}", field="output", fix=fix) from None
    return folder


def export_checkpoint(plan: str, job: str, results: Path, step: int, weights: bytes | memoryview) -> None:
    """Write one checkpoint as an adapter, where `export_adapter` will have it. Raises OSError."""
    planned = msgspec.json.decode(plan, type=AdapterPlan)
    _write_step(planned.config, weights, planned.folder_for(job, results), step, job)


def _write_step(config: dict[str, Any], weights: bytes | memoryview, folder: Path, step: int, job: str) -> None:
    _write_adapter(config, weights, folder / f"checkpoint-{step}", folder / f"checkpoint-{step}-{job}")


def _write_adapter(config: dict[str, Any], weights: bytes | memoryview, folder: Path, instead: Path) -> Path:
    """Into `folder`, unless that has another adapter."""
    tensors = _peft_weights(weights)
    if (folder / WEIGHTS).exists() and (folder / WEIGHTS).read_bytes() != tensors:
        folder = instead
    folder.mkdir(parents=True, exist_ok=True)
    write_adapter_config(config, folder)
    write_atomically(folder / WEIGHTS, tensors)
    return folder


def write_adapter_config(config: dict[str, Any], folder: Path) -> None:
    """An adapter's configuration, and what it changes of the base's chat template and weights. Raises OSError."""
    if TEMPLATE_KEY in config:
        write_atomically(folder / TEMPLATE, config[TEMPLATE_KEY].encode())
    if QUANTIZATION_KEY in config:
        write_atomically(folder / QUANTIZATION_FILE, json.dumps(config[QUANTIZATION_KEY]).encode())
    own = {key: value for key, value in config.items() if key not in (TEMPLATE_KEY, QUANTIZATION_KEY)}
    write_atomically(folder / CONFIG, json.dumps(own, indent=2, sort_keys=True).encode())


def write_adapter_weights(weights: bytes | memoryview, folder: Path) -> None:
    """Its weights, from a job's result. Raises OSError."""
    write_atomically(folder / WEIGHTS, _peft_weights(weights))


def _peft_weights(weights: bytes | memoryview) -> bytes:
    from ...executor.data.tensors import read_tensors, write_tensors  # numpy takes 11 MB, and few programs fine-tune

    trained = read_tensors(weights).items()
    return write_tensors({_ADAPTER_NAME.sub(r"\1", name): one for name, one in trained if _ADAPTER_NAME.search(name)})
