"""`cyxnode bootstrap run | list sign | list verify`."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.profile import identity, program_id
from ...client.seeds import SEEDS_FILE, SeedSources, seeds
from ...common.options import options_from
from ...node.lan import wants_lan
from ...p2p.limits.discovery import SEED_LIST_DAYS_MAX
from ...p2p.peer_id import peer_id_text
from ...protocol.envelope.identity import KeyPair
from ...protocol.units import base58
from ..options.paying import sends_no_transaction
from ..options.serving import run_until_told, say_ready
from ..options.settings import home_option, key_options
from .config import BootstrapConfig

if TYPE_CHECKING:
    from ...protocol.ports.machine import Journal
    from ...scheduler.peers.service import PresenceService


@click.group()
def bootstrap() -> None:
    """Run a bootstrap node, and publish lists of them."""


@bootstrap.command("run")
@sends_no_transaction
@options_from(BootstrapConfig, "options")
def run_bootstrap(options: BootstrapConfig) -> None:
    """Run a bootstrap node: the well-known address through which new nodes join.

    It tests whether nodes can be reached, and relays connections to those that cannot. Its address is saved in --home
    for other commands on this machine. On SIGTERM it finishes open requests and exits within 5 s.
    """
    pair, folder = options.profile.identity()
    named = seeds(options.profile.home, options.bootstrap) if options.bootstrap != SeedSources() else ()
    peers = tuple(one for one in named if not one.endswith(peer_id_text(pair.node_id)))  # shared settings name it too
    run_until_told(partial(serve, options, pair, folder, peers), until_stdin_closes=options.until_stdin_closes)


async def serve(
    options: BootstrapConfig, pair: KeyPair, folder: Path, peers: tuple[str, ...], told_to_end: trio.Event
) -> None:
    """Until told to end."""
    from ...client.network.following import AddressFollower

    profile = options.profile
    follower = AddressFollower.of(profile.home, profile.rpc, program_id(profile.program))
    follow = None if follower is None else lambda presence, _: follower.run(presence)
    async with open_bootstrap_node(options, pair, folder, peers, follow) as (addresses, url):
        (options.profile.home / SEEDS_FILE).write_text("".join(f"{address}\n" for address in addresses))
        lines = ["bootstrap node ready at", *addresses, *([f"metrics {url}/metrics"] if url else ())]
        say_ready(options.as_json, "\n  ".join(lines), addresses=addresses, metrics=url)
        await told_to_end.wait()


@asynccontextmanager
async def open_bootstrap_node(
    options: BootstrapConfig,
    pair: KeyPair,
    folder: Path,
    peers: tuple[str, ...],
    beside: Callable[[PresenceService, Journal], Awaitable[None]] | None = None,
) -> AsyncIterator[tuple[tuple[str, ...], str]]:
    """A running bootstrap node with its relay. Yields its addresses and the URL of its metrics.

    `beside` runs as long as the node does.
    """
    from ...bootstrap.discovery import DiscoveryModes, open_discovery
    from ...bootstrap.server import open_bootstrap
    from ...client.world import SystemClock, SystemRandomness
    from ...ledger.client.same_chain import on_one_chain
    from ...ledger.identity_journal import open_node_journal
    from ...node.metrics import Gauges
    from ...node.metrics_server import open_metrics
    from ...p2p.admission.bans import Bans
    from ...p2p.transport import Libp2pTransport
    from ...scheduler.wire.supervision import plain_nursery
    from ..chain.session import open_wallet

    profile = options.profile
    (host, port) = options.listen
    with closing(open_node_journal(folder / "journal")) as journal:
        transport = Libp2pTransport(
            pair, host=host, port=port, deny_list=options.deny_list, bans=Bans(journal), relay=True
        )
        async with (
            open_wallet(profile.rpc, profile.program, pair) as wallet,
            on_one_chain(wallet.ledger) as genesis,
            transport.run(),
            open_bootstrap(pair, transport, genesis, SystemClock(), SystemRandomness(), peers) as presence,
            open_discovery(
                transport, presence, DiscoveryModes(point=True, lan=wants_lan(host, options.mdns))
            ) as discovery,
            open_metrics(options.metrics, Gauges(transport, presence, discovery=discovery)) as url,
            plain_nursery() as nursery,
        ):
            if beside is not None:
                nursery.start_soon(beside, presence, journal)
            yield transport.addresses(), url
            await transport.drain()
            nursery.cancel_scope.cancel()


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

    pair, _ = identity(home, name, key)
    raw = sign_seed_list(pair, addresses, SystemClock().unix_ms() // 1000, days * 86_400)
    write_seed_list(out, raw)
    facts = {"path": str(out), "seeds_key": base58(pair.node_id), "addresses": len(addresses), "days": days}
    click.echo(
        json.dumps(facts)
        if as_json
        else f"wrote {out}: a list that is valid for {days} days\nuse it with --seeds {out} --seeds-key "
        f"{base58(pair.node_id)}"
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
    found = read_seed_list(file, seeds_key, now_s)
    days = round((found.expires_at_s - now_s) / 86_400)
    if as_json:
        click.echo(json.dumps({"addresses": found.addresses, "expires_at_s": found.expires_at_s}))
    else:
        click.echo("\n".join(found.addresses) + f"\nthe list is valid for {days} more days")
