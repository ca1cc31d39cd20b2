"""`cyxnode bootstrap`: runs a bootstrap node, and signs and verifies lists of bootstrap addresses."""

from __future__ import annotations

import json
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.profile import identity, program_id
from ...client.seeds import SEEDS_FILE, SeedSources, seeds
from ...common.files import write_atomically
from ...common.options import options_from
from ...p2p.limits.discovery import SEED_LIST_DAYS_MAX
from ...p2p.peer_id import peer_id_text
from ...protocol.envelope.identity import KeyPair
from ...protocol.units import base58
from ..options.paying import send_policy
from ..options.serving import print_ready, run_with_graceful_stop
from ..options.settings import BOOTSTRAP_PORT, home_option, key_options
from .config import BootstrapConfig
from .listening import PORTS_TRIED, join_lines, listen_address

if TYPE_CHECKING:
    from ...protocol.ports.machine import Journal
    from ...scheduler.peers.service import PresenceService


@click.group()
def bootstrap() -> None:
    """Run a bootstrap node, and publish lists of them."""


@bootstrap.command("run")
@options_from(BootstrapConfig, "options")
def run_bootstrap(options: BootstrapConfig) -> None:
    """Run a bootstrap node: the well-known address through which new nodes join.

    It tests whether nodes can be reached, and relays connections to those that cannot. Its address is saved in --home
    for other commands on this machine. --bootstrap ADDRESS or --invite FILE joins the network of other bootstrap nodes.
    On SIGTERM it finishes open requests and exits within 5 s.
    """
    ports = range(BOOTSTRAP_PORT, BOOTSTRAP_PORT + PORTS_TRIED)
    options = replace(options, listen=listen_address(click.get_current_context(), options, ports))
    key_pair, folder = options.profile.identity()
    configured_peers = seeds(options.profile.home, options.bootstrap) if options.bootstrap != SeedSources() else ()
    # Settings that are shared between nodes may list this node's own address.
    peers = tuple(address for address in configured_peers if not address.endswith(peer_id_text(key_pair.node_id)))
    run_with_graceful_stop(
        partial(serve, options, key_pair, folder, peers), until_stdin_closes=options.until_stdin_closes
    )


async def serve(
    options: BootstrapConfig, key_pair: KeyPair, folder: Path, peers: tuple[str, ...], stop: trio.Event
) -> None:
    """Run a bootstrap node until `stop` is set."""
    from ...client.network.admission import gate_of
    from ...client.network.following import AddressFollower
    from ...node.network.bootstrap_node import open_bootstrap_node
    from ...node.network.local_settings import serve_local_chain_settings

    profile = options.profile
    follower = AddressFollower.of(profile.home, profile.rpc, program_id(profile.program))

    async def follow(presence: PresenceService, _: Journal) -> None:
        if follower is None:
            serve_local_chain_settings(presence, profile)
        else:
            await follower.run(presence)

    gate = gate_of(profile.home, key_pair.node_id, program_id(profile.program))
    async with open_bootstrap_node(options, send_policy(), key_pair, folder, peers, follow, gate) as (addresses, url):
        write_atomically(options.profile.home / SEEDS_FILE, "".join(f"{address}\n" for address in addresses).encode())
        lines = [
            "bootstrap node ready at",
            *addresses,
            *join_lines(options, addresses),
            *([f"metrics {url}/metrics"] if url else ()),
        ]
        print_ready(options.as_json, "\n  ".join(lines), addresses=addresses, metrics=url)
        await stop.wait()


@bootstrap.group("list")
def seed_list() -> None:
    """Sign and verify lists of bootstrap addresses."""


@seed_list.command("sign")
@click.argument("addresses", nargs=-1, required=True)
@home_option
@key_options("bootstrap")
@click.option(
    "--days",
    default=30,
    show_default=True,
    type=click.IntRange(1, SEED_LIST_DAYS_MAX),
    help="Days until the list expires.",
)
@click.option(
    "--out",
    type=click.Path(path_type=Path, dir_okay=False),
    default="seeds.json",
    show_default=True,
    help="File to write.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def sign_list(
    addresses: tuple[str, ...], home: Path, name: str, key: Path | None, days: int, out: Path, as_json: bool
) -> None:
    """Sign a list of bootstrap ADDRESSES for users of --seeds and --seeds-key."""
    from ...bootstrap.seed_list import sign_seed_list, write_seed_list
    from ...client.world import SystemClock

    key_pair, _ = identity(home, name, key)
    raw = sign_seed_list(key_pair, addresses, SystemClock().unix_ms() // 1000, days * 86_400)
    write_seed_list(out, raw)
    fields = {"path": str(out), "seeds_key": base58(key_pair.node_id), "addresses": len(addresses), "days": days}
    click.echo(
        json.dumps(fields)
        if as_json
        else f"wrote {out}: a list that is valid for {days} days\nuse it with --seeds {out} --seeds-key "
        f"{base58(key_pair.node_id)}"
    )


@seed_list.command("verify")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--seeds-key", required=True, envvar="CYXNODE_SEEDS_KEY", help="Public key of the publisher.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def verify_list(file: Path, seeds_key: str, as_json: bool) -> None:
    """Check the signature, expiry and addresses of the list in FILE, as --seeds does."""
    from ...bootstrap.seed_list import read_seed_list
    from ...client.world import SystemClock

    now_s = SystemClock().unix_ms() // 1000
    verified_list = read_seed_list(file, seeds_key, now_s)
    days = round((verified_list.expires_at_s - now_s) / 86_400)
    if as_json:
        click.echo(json.dumps({"addresses": verified_list.addresses, "expires_at_s": verified_list.expires_at_s}))
    else:
        click.echo("\n".join(verified_list.addresses) + f"\nthe list is valid for {days} more days")
