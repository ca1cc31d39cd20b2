"""A node's models as text and as JSON."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from ...client.json_keys import with_standard_keys
from ...client.local.models import registry_folders
from ...common.text import plain
from ...executor.models.memory import mebibytes
from ...executor.models.record import ModelRecord, RegisteredModel
from ...executor.models.registry import ModelRegistry
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.units import format_cyx


def own_folder(home: Path, name: str | None) -> Path:
    """Where a model is put: in the registry of one identity, or in that of all. LocalError when the name is none."""
    if name is not None and (not name or "/" in name or name.startswith(".")):
        raise LocalError(f"{name!r} is not a valid folder name", field="name", fix="use letters, digits and dashes")
    return registry_folders(home, name)[0]


def price_text(record: ModelRecord) -> str:
    price = format_cyx(record.price_at(record.tokens_per_s_micro))
    return f"{price} CYX for 1,000 tokens{'' if record.price else ', derived from its throughput'}"


def speed_text(tokens_per_s_micro: int) -> str:
    """A speed, or that there is none yet."""
    return f"{tokens_per_s_micro / MICRO:.1f} tokens/s" if tokens_per_s_micro else "not measured"


def registry_lines(registry: ModelRegistry) -> list[str]:
    """One line for each model: that it is served, at what price, warm or cold; or why it is not."""
    lines = []
    for one in registry.served:
        why_not = registry.why_not(one)
        record = one.registered.record
        state = f"{price_text(record)}, {'warm' if one.warm else 'cold'}" if not why_not else f"not served: {why_not}"
        lines.append(f"model {plain(record.manifest.name)} ({one.registered.short_id}): {plain(state)}")
    return lines + [f"model record {fault.path}: not served: {plain(fault.reason)}" for fault in registry.faults]


def registry_facts(registry: ModelRegistry) -> list[dict[str, Any]]:
    """The same for a program."""
    return [
        {**facts(one.registered), "warm": one.warm, "not_served": registry.why_not(one)} for one in registry.served
    ] + [{"record": str(fault.path), "not_served": fault.reason} for fault in registry.faults]


def facts(registered: RegisteredModel) -> dict[str, Any]:
    """A model of the registry for a program."""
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
        "at_once": record.at_once,
        "tokens_per_s_micro": record.tokens_per_s_micro,
        "where": where(registered),
        "folder": str(registered.folder),
    }
    return with_standard_keys(fields)


def where(registered: RegisteredModel) -> str:
    """The file that is served, or the server and its name of the model."""
    record = registered.record
    if record.server:
        return f"{record.server} {record.server_model}"
    return str(registered.files[-1])


def missing(registered: RegisteredModel) -> str:
    """Which file of a model is not there; empty when all are, or when a server has it."""
    return next((f"{path} is missing" for path in registered.files if not path.is_file()), "")


def size_text(registered: RegisteredModel) -> str:
    """Of its files."""
    try:
        return f"{mebibytes(sum(path.stat().st_size for path in registered.files))} MiB" if registered.files else "-"
    except OSError:
        return "?"
