"""Writes the result of a fine-tuning as a folder that PEFT loads, without importing torch or peft.

The adapter's configuration is part of the request (`JobRequest.adapter`) and is stored in the journal, so any later
process can write the adapter. It refers to the tokenizer, which is kept in the home folder.
"""

from __future__ import annotations

import json
import re
import warnings
from pathlib import Path
from typing import Any

import msgspec

from ...common.files import read_or_map, write_atomically
from ...frontend.datasets.notes import summarize_names
from ...frontend.finetuning.adapter_files import DOCUMENTS_KEY, SOURCE_KEY, read_source, write_files
from ...frontend.finetuning.settings import QUANTIZATION_FILE, QUANTIZATION_KEY, TEMPLATE_KEY
from ...frontend.readers.prompting import PROMPTING_FILE
from ...protocol.errors import LocalError
from .results import ensure_writable
from .saved_checkpoints import checkpoint_files

CONFIG = "adapter_config.json"
WEIGHTS = "adapter_model.safetensors"
TEMPLATE = "chat_template.jinja"
_ADAPTER_NAME = re.compile(r"(\.lora_\w+)\.default\b")  # PEFT omits the name "default" from its files


class AdapterPlan(msgspec.Struct, frozen=True):
    """An adapter's configuration, and its folder: an absolute path, or empty for one beside the job's result."""

    config: dict[str, Any]
    folder: str = ""

    def folder_for(self, job: str, results: Path) -> Path:
        return Path(self.folder) if self.folder else results / f"{job}.adapter"

    def encode(self) -> str:
        """Return the JSON form that `JobRequest.adapter` holds."""
        return msgspec.json.encode(self).decode()


def plan_of_folder(folder: Path) -> AdapterPlan:
    """Return the plan of the adapter whose configuration `write_adapter_config` wrote to `folder`. Raises OSError."""
    config = json.loads((folder / CONFIG).read_bytes())
    return AdapterPlan(config | {SOURCE_KEY: str(folder.absolute())}, str(folder))


def prepare_adapter_folder(folder: Path) -> Path:
    """Create the folder for a new adapter and return its absolute path.

    Raises LocalError if it is not writable or already holds a model, so call this before paying.
    """
    folder = ensure_writable(folder.expanduser().absolute())
    if (folder / WEIGHTS).exists() or (folder / "config.json").exists():
        raise LocalError(
            f"{folder} already holds a model or adapter", field="output", fix="remove it, or choose another"
        )
    return folder


def export_adapter(plan: str, job: str, results: Path, weights: bytes | memoryview) -> Path:
    """Write a job's adapter and its checkpoints from `results`, and return the adapter's folder.

    If the planned folder now holds a different adapter, the new one goes into a subfolder named after the job.
    """
    adapter_plan = msgspec.json.decode(plan, type=AdapterPlan)
    folder = adapter_plan.folder_for(job, results)
    try:
        folder = _write_adapter(adapter_plan.config, weights, folder, folder / job)
        for step, path in checkpoint_files(results, job).items():
            _write_step(adapter_plan.config, read_or_map(path), folder, step, job)
    except OSError as error:
        fix = f"make it writable, then run: cyxnode job result {job}"
        raise LocalError(f"{folder}: {error.strerror}", field="output", fix=fix) from None
    return folder


def export_checkpoint(plan: str, job: str, results: Path, step: int, weights: bytes | memoryview) -> None:
    """Write one checkpoint as an adapter, where `export_adapter` will have it. Raises OSError."""
    adapter_plan = msgspec.json.decode(plan, type=AdapterPlan)
    _write_step(adapter_plan.config, weights, adapter_plan.folder_for(job, results), step, job)


def _write_step(config: dict[str, Any], weights: bytes | memoryview, folder: Path, step: int, job: str) -> None:
    _write_adapter(config, weights, folder / f"checkpoint-{step}", folder / f"checkpoint-{step}-{job}")


def _write_adapter(config: dict[str, Any], weights: bytes | memoryview, folder: Path, fallback: Path) -> Path:
    """Write an adapter into `folder`, or into `fallback` if `folder` holds another one. Returns the folder used."""
    tensors = _peft_weights(weights)
    if (folder / WEIGHTS).exists() and (folder / WEIGHTS).read_bytes() != tensors:
        folder = fallback
    folder.mkdir(parents=True, exist_ok=True)
    write_adapter_config(config, folder)
    write_atomically(folder / WEIGHTS, tensors)
    return folder


def write_adapter_config(config: dict[str, Any], folder: Path) -> None:
    """Write all files of an adapter except for its weights. Raises OSError."""
    files = config_files(config)
    for name in {QUANTIZATION_FILE, PROMPTING_FILE} - files.keys():  # They would describe an earlier adapter.
        (folder / name).unlink(missing_ok=True)
    write_files(files, folder)


def config_files(config: dict[str, Any]) -> dict[str, bytes]:
    """Return all files of an adapter except for its weights, by their relative paths. Raises OSError."""
    peft_config = dict(config)
    files = {}
    if source := peft_config.pop(SOURCE_KEY, None):
        files = read_source(Path(source))
        if not files:
            text = f"the adapter has no tokenizer, because {source} was deleted: copy the one that the job began with"
            warnings.warn_explicit(text, UserWarning, "cyxnode", 0)
    if TEMPLATE_KEY in peft_config:
        files[TEMPLATE] = peft_config.pop(TEMPLATE_KEY).encode()
    documents = dict(peft_config.pop(DOCUMENTS_KEY, {}))
    if QUANTIZATION_KEY in peft_config:
        documents[QUANTIZATION_FILE] = peft_config.pop(QUANTIZATION_KEY)
    documents[CONFIG] = dict(sorted(peft_config.items()))
    return files | {name: json.dumps(document, indent=2).encode() for name, document in documents.items()}


def write_adapter_weights(weights: bytes | memoryview, folder: Path) -> None:
    """Write the LoRA tensors of a job's result under PEFT's names. Raises OSError."""
    write_atomically(folder / WEIGHTS, _peft_weights(weights))


def _peft_weights(weights: bytes | memoryview) -> bytes:
    from ...executor.data.tensors import BadTensors, read_tensors, write_tensors  # numpy takes 11 MB

    try:
        tensors = read_tensors(weights).items()
    except BadTensors as error:  # Unverified work can be any bytes.
        fix = "submit the job again with a jury, or to another node"
        raise LocalError(f"the worker delivered no valid weights: {error}", field="adapter", fix=fix) from None
    if others := [name for name, _ in tensors if not _ADAPTER_NAME.search(name) and not name.startswith("cyxnode:")]:
        text = f"training also changed {summarize_names(others)}, which only the job's weights file holds"
        warnings.warn_explicit(f"adapter: {text}", UserWarning, "cyxnode", 0)
    return write_tensors(
        {_ADAPTER_NAME.sub(r"\1", name): tensor for name, tensor in tensors if _ADAPTER_NAME.search(name)}
    )
