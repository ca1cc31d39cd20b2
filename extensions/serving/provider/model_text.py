"""Formats the models of the local registry as text and as JSON."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from ....common.text import plain
from ....protocol.errors import LocalError
from ....protocol.limits.shared import MICRO
from ....protocol.units import format_cyx
from ..models.home_registry import registry_folders
from ..models.memory import mebibytes
from ..models.record import ModelRecord, RegisteredModel
from ..models.registry import ModelRegistry


def registry_folder(home: Path, name: str | None) -> Path:
    """Return the model registry folder of the identity `name`, or the shared one if `name` is None.

    Raises LocalError if `name` is not a valid folder name.
    """
    if name is not None and (not name or "/" in name or name.startswith(".")):
        raise LocalError(f"{name!r} is not a valid folder name", field="name", fix="use letters, digits and dashes")
    return registry_folders(home, name)[0]


def price_text(record: ModelRecord) -> str:
    price = format_cyx(record.price_at(record.tokens_per_s_micro))
    return f"{price} CYX for 1,000 tokens{'' if record.price else ', derived from its throughput'}"


def speed_text(tokens_per_s_micro: int) -> str:
    """Format a throughput, where 0 means that it has not been measured."""
    return f"{tokens_per_s_micro / MICRO:.1f} tokens/s" if tokens_per_s_micro else "not measured"


def registry_lines(registry: ModelRegistry) -> list[str]:
    """Return one line per model, with its price and whether it is loaded, or with why it is not served."""
    lines = []
    for model in registry.served:
        problem = registry.unavailable_reason(model)
        record = model.registered.record
        state = f"{price_text(record)}, {'warm' if model.warm else 'cold'}" if not problem else f"not served: {problem}"
        state += ", private" * record.is_private
        lines.append(f"model {plain(record.manifest.name)} ({model.registered.short_id}): {plain(state)}")
    return lines + [f"model record {fault.path}: not served: {plain(fault.reason)}" for fault in registry.faults]


def registry_json(registry: ModelRegistry) -> list[dict[str, Any]]:
    """Return one JSON object for each model and each unreadable record of the registry."""
    return [
        {**model_json(model.registered), "warm": model.warm, "not_served": registry.unavailable_reason(model)}
        for model in registry.served
    ] + [{"record": str(fault.path), "not_served": fault.reason} for fault in registry.faults]


def model_json(registered: RegisteredModel) -> dict[str, Any]:
    """Return a registered model as JSON."""
    record = registered.record
    manifest = record.manifest
    price = record.price_at(record.tokens_per_s_micro)
    fields = {
        "name": manifest.name,
        "model": registered.id.hex(),
        "kind": manifest.kind,
        "quantisation": manifest.quantisation,
        "context_length": manifest.context_length,
        "digest": manifest.digest.hex(),
        "price_micro_cyx": price,
        "prompt_rate_micro_cyx": price // 4 if record.former_prompt_price is None else record.former_prompt_price,
        "generated_rate_micro_cyx": price,
        "max_concurrency": record.at_once,
        "tokens_per_s_micro": record.tokens_per_s_micro,
        "where": model_location(registered),
        "files": list(map(str, registered.files)),
        "folder": str(registered.folder),
    }
    return fields | ({"private": True} if record.is_private else {})


def model_location(registered: RegisteredModel) -> str:
    """Return the path of the model's file, or the URL of its server followed by the model's name there."""
    record = registered.record
    if record.server:
        return f"{record.server} {record.server_model}"
    return record.path or str(registered.weights_path)


def missing_file_text(registered: RegisteredModel) -> str:
    """Return a message that names the model's first missing file, or an empty string if none is missing."""
    return next((f"{path} is missing" for path in registered.files if not path.is_file()), "")


def size_text(registered: RegisteredModel) -> str:
    """Format the total size of a model's files."""
    try:
        return f"{mebibytes(sum(path.stat().st_size for path in registered.files))} MiB" if registered.files else "-"
    except OSError:
        return "?"
