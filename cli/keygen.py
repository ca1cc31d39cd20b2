"""`cyxnode keygen`: generates the key of an identity."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ..client.profile import make_key
from ..protocol.units import base58
from .options.settings import home_option


@click.command()
@home_option
@click.option(
    "--name", default="node", show_default=True, help="Identity to create: the folder in --home that gets the key."
)
@click.option(
    "--key", type=click.Path(path_type=Path, dir_okay=False), default=None, help="Write the key to this file instead."
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def keygen(home: Path, name: str, key: Path | None, as_json: bool) -> None:
    """Generate an ed25519 key that serves as libp2p identity, Solana address and signing key."""
    path = key or home / name / "key.json"
    node = base58(make_key(path).node_id)
    click.echo(json.dumps({"node": node, "path": str(path)}) if as_json else f"{node}\n{path}")
