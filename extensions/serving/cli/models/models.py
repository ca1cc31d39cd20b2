"""`cyxnode models`: the language models that the nodes of this home serve, and their prices."""

from __future__ import annotations

import json
from pathlib import Path

import click
import msgspec
import trio

from .....common.text import aligned, plain
from .....protocol.units import format_cyx, parse_cyx
from ...models.home_registry import registry_folders
from ...models.record import RegisteredModel, find_registered, remove_record, write_record
from ...provider.legacy import read_migrated
from ...provider.model_text import missing_file_text, model_json, model_location, price_text, size_text, speed_text
from .add import add, registry_options
from .devices import device_texts


@click.group()
def models() -> None:
    """Manage the language models that your nodes serve, and their prices."""


models.add_command(add)


@models.command("list")
@registry_options
def list_models(home: Path, name: str | None, as_json: bool) -> None:
    """List the models in the local registry, and where they run. This does not contact their model servers."""
    registered, faults = read_migrated(registry_folders(home, name))
    devices = trio.run(device_texts, registered, home, name)
    if as_json:
        for model, device in zip(registered, devices, strict=True):
            click.echo(json.dumps({**model_json(model), "missing": missing_file_text(model), "runs_on": device}))
        for fault in faults:
            click.echo(json.dumps({"record": str(fault.path), "fault": fault.reason}))
        return
    if registered:
        click.echo("\n".join(_table(registered, devices)))
    for fault in faults:
        click.echo(f"{fault.path}: {plain(fault.reason)}")
    if not registered and not faults:
        click.echo("no model is registered (cyxnode models add)")


def _table(registered: tuple[RegisteredModel, ...], devices: list[str]) -> list[str]:
    rows = [("name", "id", "kind", "quantised", "context", "price", "files", "speed", "runs on")]
    for model, device in zip(registered, devices, strict=True):
        record = model.record
        manifest = model.record.manifest
        state = missing_file_text(model) or speed_text(record.tokens_per_s_micro)
        price = "private" if record.is_private else format_cyx(record.price_at(record.tokens_per_s_micro))
        details = manifest.quantisation, f"{manifest.context_length}{'+' if record.extends_context else ''}", price
        rows.append((manifest.name, model.short_id, manifest.kind, *details, size_text(model), state, device))
    return aligned(rows)


@models.command()
@click.argument("model")
@registry_options
def show(model: str, home: Path, name: str | None, as_json: bool) -> None:
    """Show the details of a registered model. MODEL is its name or a prefix of its id."""
    registered = find_registered(read_migrated(registry_folders(home, name))[0], model)
    if as_json:
        click.echo(json.dumps({**model_json(registered), "missing": missing_file_text(registered)}))
        return
    manifest = registered.record.manifest
    lines = {
        "name": manifest.name,
        "id": registered.id.hex(),
        "kind": f"{manifest.kind}, {manifest.quantisation}, tokenizer {manifest.tokenizer}",
        "context": f"{manifest.context_length} tokens of prompt and completion",
        "chats": "get a longer context if the device allows it" if registered.record.extends_context else "",
        "digest": manifest.digest.hex(),
        "graph": manifest.program_cid or "",
        "weights": manifest.weights_cid or "",
        "price": price_text(registered.record),
        "speed": speed_text(registered.record.tokens_per_s_micro),
        "from": model_location(registered),
        "shards": str(registered.record.shards or ""),
        "mmproj": str(registered.projector_path or ""),
        "registry": str(registered.folder),
        "missing": missing_file_text(registered),
    }
    click.echo("\n".join(f"{key:8} {plain(value)}" for key, value in lines.items() if value))


@models.command()
@click.argument("model")
@registry_options
def remove(model: str, home: Path, name: str | None, as_json: bool) -> None:
    """Remove MODEL from the local registry. Running nodes finish their current requests, and a GGUF file is not
    deleted."""
    registered = find_registered(read_migrated(registry_folders(home, name))[0], model)
    remove_record(registered)
    click.echo(
        json.dumps({"removed": registered.id.hex()}) if as_json else f"removed {registered.record.manifest.name}"
    )


@models.command()
@click.argument("model")
@click.argument("price")
@registry_options
def price(model: str, price: str, home: Path, name: str | None, as_json: bool) -> None:
    """Set the price of MODEL. PRICE is in CYX per 1,000 tokens; 0 derives it from the throughput. Running nodes
    apply it within seconds, and open contracts keep their price."""
    registered = find_registered(read_migrated(registry_folders(home, name))[0], model)
    record = msgspec.structs.replace(registered.record, price=parse_cyx(price, field="price"))
    changed = write_record(registered.folder, record)
    click.echo(
        json.dumps(model_json(changed)) if as_json else f"{changed.record.manifest.name}: {price_text(changed.record)}"
    )
