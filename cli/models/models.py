"""`cyxnode models`: the language models that the nodes of this home serve, and their prices."""

from __future__ import annotations

import json
from pathlib import Path

import click
import msgspec

from ...client.local.models import registry_folders
from ...common.text import aligned, plain
from ...executor.models.record import RegisteredModel, UnreadableRecord, find_registered, remove_record, write_record
from ...node.legacy.models import read_migrated
from ...protocol.units import format_cyx
from .add import add, parse_price, place_options
from .text import facts, missing, price_text, size_text, speed_text, where


@click.group()
def models() -> None:
    """Manage the language models that your nodes serve, and their prices."""


models.add_command(add)


@models.command("list")
@place_options
def list_models(home: Path, name: str | None, as_json: bool) -> None:
    """List the models in the local registry. This does not check whether their model servers are running."""
    registered, faults = read_migrated(registry_folders(home, name))
    if as_json:
        for one in registered:
            click.echo(json.dumps({**facts(one), "missing": missing(one)}))
        for fault in faults:
            click.echo(json.dumps({"record": str(fault.path), "fault": fault.reason}))
        return
    if registered:
        click.echo("\n".join(_table(registered)))
    for fault in faults:
        click.echo(_fault_line(fault))
    if not registered and not faults:
        click.echo("no model is registered (cyxnode models add)")


def _table(registered: tuple[RegisteredModel, ...]) -> list[str]:
    rows = [("name", "id", "kind", "quantised", "context", "price", "files", "speed")]
    for one in registered:
        record = one.record
        manifest = one.record.manifest
        state = missing(one) or speed_text(record.tokens_per_s_micro)
        price = format_cyx(record.price_at(record.tokens_per_s_micro))
        about = manifest.quantisation, str(manifest.context_length), price
        rows.append((manifest.name, one.short_id, manifest.kind, *about, size_text(one), state))
    return aligned(rows)


def _fault_line(fault: UnreadableRecord) -> str:
    return f"{fault.path}: {plain(fault.reason)}"


@models.command()
@click.argument("model")
@place_options
def show(model: str, home: Path, name: str | None, as_json: bool) -> None:
    """Show the details of a registered model. MODEL is its name or a prefix of its id."""
    one = find_registered(read_migrated(registry_folders(home, name))[0], model)
    if as_json:
        click.echo(json.dumps({**facts(one), "missing": missing(one)}))
        return
    manifest = one.record.manifest
    lines = {
        "name": manifest.name,
        "id": one.id.hex(),
        "kind": f"{manifest.kind}, {manifest.quantisation}, tokenizer {manifest.tokenizer}",
        "context": f"{manifest.context_length} tokens of prompt and completion",
        "digest": manifest.digest.hex(),
        "graph": manifest.program_cid or "",
        "weights": manifest.weights_cid or "",
        "price": price_text(one.record),
        "speed": speed_text(one.record.tokens_per_s_micro),
        "from": where(one),
        "registry": str(one.folder),
        "missing": missing(one),
    }
    click.echo("\n".join(f"{key:8} {plain(value)}" for key, value in lines.items() if value))


@models.command()
@click.argument("model")
@place_options
def remove(model: str, home: Path, name: str | None, as_json: bool) -> None:
    """Remove MODEL from the local registry. Running nodes finish their current requests, and a GGUF file is not
    deleted."""
    one = find_registered(read_migrated(registry_folders(home, name))[0], model)
    remove_record(one)
    click.echo(json.dumps({"removed": one.id.hex()}) if as_json else f"removed {one.record.manifest.name}")


@models.command()
@click.argument("model")
@click.argument("price")
@place_options
def price(model: str, price: str, home: Path, name: str | None, as_json: bool) -> None:
    """Set the price of MODEL. PRICE is in CYX per 1,000 tokens; 0 derives it from the throughput. Running nodes
    apply it within seconds, and open contracts keep their price."""
    one = find_registered(read_migrated(registry_folders(home, name))[0], model)
    changed = write_record(one.folder, msgspec.structs.replace(one.record, price=parse_price(price)))
    click.echo(
        json.dumps(facts(changed)) if as_json else f"{changed.record.manifest.name}: {price_text(changed.record)}"
    )
