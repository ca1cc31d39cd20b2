"""Writes the result of a fine-tuning as a folder that PEFT loads, without importing torch or peft.

The adapter's configuration is part of the request (`JobRequest.adapter`) and is stored in the journal, so any later
process can write the adapter. It refers to the tokenizer, which is kept in the home folder.
"""

from __future__ import annotations

import json
import os
import re
import warnings
from itertools import chain, count
from pathlib import Path
from typing import Any

import msgspec

from ...common.files import read_or_map, write_atomically
from ...prepare.datasets.notes import summarize_names
from ...prepare.finetuning.adapter_files import (
    DOCUMENTS_KEY,
    SOURCE_KEY,
    TOKENIZER_CONFIG,
    TRAINED_KEY,
    read_source,
    tokenizer_folder,
    write_files,
)
from ...prepare.finetuning.settings import (
    BASE_FILES,
    LIMITATIONS_FILE,
    ORIGIN_FILE,
    QUANTIZATION_FILE,
    QUANTIZATION_KEY,
    TEMPLATE_KEY,
    TRAINED_FILE,
)
from ...prepare.finetuning.text_aliases import with_aliases
from ...prepare.readers.prompting import PROMPTING_FILE
from ...protocol.errors import LocalError
from ...scheduler.buyer.log.job_log import JobLog
from .delivery import deliver, has_content, keep_previous
from .locations import former_home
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
    home: str = ""  # where the home was when the job was submitted; unknown up to release 0.5.0

    def folder_for(self, job: str, results: Path) -> Path:
        return Path(self.folder) if self.folder else results / f"{job}.adapter"

    def encode(self) -> str:
        """Return the JSON form that `JobRequest.adapter` holds."""
        return msgspec.json.encode(self).decode()


def with_home(plan: str, identity: Path) -> str:
    """Add the home's present place to the encoded plan of a new job, so that a later move can be recognised."""
    adapter_plan = msgspec.json.decode(plan, type=AdapterPlan)
    return msgspec.structs.replace(adapter_plan, home=adapter_plan.home or os.path.abspath(identity.parent)).encode()


def plan_of_job(job_log: JobLog, identity: Path) -> str:
    """Return a job's encoded plan with the paths that are valid where its home is now, or "" if it has none."""
    if job_log.placed is None or not job_log.placed.adapter:
        return ""
    plan = msgspec.json.decode(job_log.placed.adapter, type=AdapterPlan)
    home = Path(os.path.abspath(identity.parent))
    config = dict(plan.config)
    folder = Path(os.path.abspath(plan.folder))
    old_home = Path(plan.home) if plan.home else None
    for key in SOURCE_KEY, TRAINED_KEY:
        if (source := config.get(key)) and (stored := tokenizer_folder(home, Path(source).name)).is_dir():
            config[key] = str(stored)
            old_home = old_home or Path(source).parent.parent
    if not plan.folder:
        return AdapterPlan(config).encode()
    old_home = old_home or former_home(folder, identity, _is_adapter_folder)
    if old_home is not None and old_home != home and folder.is_relative_to(old_home):
        return AdapterPlan(config, str(home / folder.relative_to(old_home))).encode()
    return AdapterPlan(config, plan.folder).encode()


def _is_adapter_folder(folder: Path) -> bool:
    """Return whether a folder holds an adapter, or was created for one that has not arrived yet."""
    return os.path.isfile(folder / CONFIG) or (
        os.path.isdir(folder) and all(path.name.startswith("checkpoint-") for path in folder.glob("*"))
    )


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

    If the planned folder now holds a different adapter, the new one goes into a subfolder named after the job. Of an
    adapter that is already there, only missing files are written.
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


def export_checkpoint(plan: str, job: str, results: Path, step: int, weights: bytes | memoryview) -> Path:
    """Write one checkpoint as an adapter, where `export_adapter` will have it, and return it. Raises OSError."""
    adapter_plan = msgspec.json.decode(plan, type=AdapterPlan)
    return _write_step(adapter_plan.config, weights, adapter_plan.folder_for(job, results), step, job)


def _write_step(config: dict[str, Any], weights: bytes | memoryview, folder: Path, step: int, job: str) -> Path:
    return _write_adapter(config, weights, folder / f"checkpoint-{step}", folder / f"checkpoint-{step}-{job}")


def _write_adapter(config: dict[str, Any], weights: bytes | memoryview, folder: Path, fallback: Path) -> Path:
    """Write an adapter into `folder`, or into `fallback` if `folder` holds another one. Returns the folder used."""
    tensors = peft_weights(weights, config)
    candidates = chain((folder, fallback), (Path(f"{fallback}-{number}") for number in count(2)))
    folder = next(path for path in candidates if not (path / WEIGHTS).exists() or has_content(path / WEIGHTS, tensors))
    if (folder / WEIGHTS).exists():  # The weights are written last, so the other files were delivered too.
        _restore_missing_files(config, folder)
    else:
        folder.mkdir(parents=True, exist_ok=True)
        write_adapter_config(config, folder)
        write_atomically(folder / WEIGHTS, tensors)
    return folder


def _restore_missing_files(config: dict[str, Any], folder: Path) -> None:
    files = config_files(config, needs_tokenizer=not (folder / TOKENIZER_CONFIG).exists())
    write_files({name: content for name, content in files.items() if not os.path.lexists(folder / name)}, folder)


def write_adapter_config(config: dict[str, Any], folder: Path) -> None:
    """Write all files of an adapter except for its weights. Files that differ are renamed. Raises OSError."""
    files = config_files(config)
    optional_names = {QUANTIZATION_FILE, PROMPTING_FILE, LIMITATIONS_FILE, TRAINED_FILE, ORIGIN_FILE, BASE_FILES}
    for name in optional_names - files.keys():
        keep_previous(folder / name)  # It would describe an earlier adapter.
    for name, content in files.items():
        deliver(folder / name, content)


def config_files(config: dict[str, Any], *, needs_tokenizer: bool = True) -> dict[str, bytes]:
    """Return all files of an adapter except for its weights, by their relative paths. Raises OSError."""
    peft_config = dict(config)
    files = {}
    if source := peft_config.pop(SOURCE_KEY, None):
        files = read_source(Path(source))
        if needs_tokenizer and not files:
            text = f"the adapter has no tokenizer, because {source} was deleted: copy the one that the job began with"
            warnings.warn_explicit(text, UserWarning, "cyxnode", 0)
    if trained := peft_config.pop(TRAINED_KEY, None):
        files |= read_source(Path(trained))
    if TEMPLATE_KEY in peft_config:
        files[TEMPLATE] = peft_config.pop(TEMPLATE_KEY).encode()
    documents = dict(peft_config.pop(DOCUMENTS_KEY, {}))
    if QUANTIZATION_KEY in peft_config:
        documents[QUANTIZATION_FILE] = peft_config.pop(QUANTIZATION_KEY)
    documents[CONFIG] = dict(sorted(peft_config.items()))
    return files | {name: json.dumps(document, indent=2).encode() for name, document in documents.items()}


def write_adapter_weights(weights: bytes | memoryview, folder: Path) -> None:
    """Write the LoRA tensors of a job's result beside the adapter's configuration. Raises OSError."""
    write_atomically(folder / WEIGHTS, peft_weights(weights, json.loads((folder / CONFIG).read_bytes())))


def peft_weights(weights: bytes | memoryview, config: dict[str, Any]) -> bytes:
    """Return the LoRA tensors of a job's result as PEFT's weights file. Raises LocalError."""
    from ...executor.data.tensors import BadTensors, read_saved_tensors, write_tensors  # numpy takes 11 MB

    try:
        tensors = read_saved_tensors(weights)[0].items()
    except BadTensors as error:  # Unverified work can be any bytes.
        fix = "submit the job again with a jury, or to another node"
        raise LocalError(f"the worker delivered no valid weights: {error}", field="adapter", fix=fix) from None
    if others := [name for name, _ in tensors if not _ADAPTER_NAME.search(name) and not name.startswith("cyxnode:")]:
        text = f"training also changed {summarize_names(others)}, which only the job's weights file holds"
        warnings.warn_explicit(f"adapter: {text}", UserWarning, "cyxnode", 0)
    lora_tensors = {_ADAPTER_NAME.sub(r"\1", name): tensor for name, tensor in tensors if _ADAPTER_NAME.search(name)}
    return write_tensors(with_aliases(lora_tensors, config))
