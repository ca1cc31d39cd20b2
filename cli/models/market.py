"""`cyxnode market`: which nodes are there, which language models they offer, and at what price. An observer, without a
key."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ...client.profile import program_id
from ...client.seeds import SeedSources, current_sources, no_peers_error, seeds
from ...common.text import aligned, plain
from ...protocol.limits.shared import MICRO
from ...protocol.messages.presence import Capability, ModelOffer
from ...protocol.units import MicroCyx, NodeId, base58, format_cyx
from ..options.paying import send_policy, sends_no_transaction
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import Command, chain_options, home_option

if TYPE_CHECKING:
    from ...scheduler.peers.service import PresenceService

SHORT_CHARS = 16
NOBODY = "no node was found: try again, or use a longer --wait"
QUIET_S = 1.5  # after somebody was heard, the list is complete once nothing new came for so long


@click.group()
def market() -> None:
    """List the nodes and models on the network, with their prices."""


@dataclass(frozen=True, slots=True)
class Row:
    """Offers of one model on backends of one class: their nodes can check each other's answers."""

    offers: tuple[ModelOffer, ...]

    @property
    def name(self) -> str:
        """What most nodes call it."""
        names = [offer.name for offer in self.offers]
        return max(sorted(set(names)), key=names.count)

    def facts(self) -> dict[str, Any]:
        """For a program."""
        first = self.offers[0]
        return {
            "name": self.name,
            "model": first.model.hex(),
            "backend": first.backend.hex(),
            "kind": first.kind,
            "quantisation": first.quantisation,
            "context_length": first.context_length,
            "price_micro_cyx": self.span("price"),
            "tokens_per_s_micro": self.span("tokens_per_s_micro"),
            "nodes": len(self.offers),
            "warm": sum(offer.warm for offer in self.offers),
            "dimensions": first.dimensions,
        }

    def cells(self) -> tuple[str, ...]:
        """For a person."""
        first = self.offers[0]
        return (
            plain(self.name),
            first.model.hex()[:SHORT_CHARS],
            first.kind,
            plain(first.quantisation),
            str(first.context_length),
            _range(self.span("price"), format_cyx) + (" for embeddings" if first.dimensions else ""),
            str(len(self.offers)),
            str(sum(offer.warm for offer in self.offers)),
            _range(self.span("tokens_per_s_micro"), lambda value: f"{value / MICRO:.0f}" if value else "?"),
            first.backend.hex()[:SHORT_CHARS],
        )

    def span(self, field: str) -> tuple[int, int]:
        """Lowest and highest; of speeds only those that were measured, (0, 0) when none was."""
        values = [getattr(offer, field) for offer in self.offers]
        if field == "tokens_per_s_micro":
            values = [value for value in values if value] or [0]
        return min(values), max(values)


HEADINGS = ("name", "id", "kind", "quantised", "context", "price", "nodes", "warm", "tokens/s", "backend")


def _range(span: tuple[int, int], write: Any) -> str:
    low, high = (write(value) for value in span)
    return low if low == high else f"{low}–{high}"


def rows(capabilities: Iterable[Capability]) -> list[Row]:
    """One for each model and class, by name, then with the most nodes first. A node counts once a row."""
    kinds: dict[tuple[bytes, bytes], list[ModelOffer]] = {}
    for capability in capabilities:
        mine = {(offer.model, offer.backend): offer for offer in capability.models}
        for kind, offer in mine.items():
            kinds.setdefault(kind, []).append(offer)
    found = [Row(tuple(offers)) for offers in kinds.values()]
    return sorted(found, key=lambda row: (row.name, -len(row.offers), row.offers[0].model, row.offers[0].backend))


def words(capabilities: list[Capability]) -> list[str]:
    """The table, or why there is none."""
    if not capabilities:
        return [NOBODY]
    found = rows(capabilities)
    if not found:
        return [f"no node serves a model: {_found(len(capabilities))}"]
    table = aligned([HEADINGS, *(row.cells() for row in found)])
    prices = "prices in CYX per 1,000 output tokens; input tokens cost a quarter of that"
    return [*table, "", f"{prices}; {_found(len(capabilities))}"]


def observer_options(command: Command) -> Command:
    """--home, the chain's, --bootstrap and --seeds, --wait and --json"""
    as_json = click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
    wait = click.option(
        "--wait",
        type=click.FloatRange(1, 60),
        default=8.0,
        show_default=True,
        help="Maximum seconds to wait for nodes to announce themselves.",
    )
    return home_option(chain_options(seed_options(IN_HOME)(wait(as_json(command)))))


@market.command("models")
@sends_no_transaction
@observer_options
def models(home: Path, rpc: str, program: str | None, bootstrap: SeedSources, wait: float, as_json: bool) -> None:
    """List the language models that live nodes offer now."""
    capabilities = list(_observed(home, rpc, program, bootstrap, wait).values())
    if as_json:
        for row in rows(capabilities):
            click.echo(json.dumps(row.facts()))
    else:
        click.echo("\n".join(words(capabilities)))


@market.command("nodes")
@sends_no_transaction
@observer_options
def nodes(home: Path, rpc: str, program: str | None, bootstrap: SeedSources, wait: float, as_json: bool) -> None:
    """List the live nodes with their hardware, throughput and price per second."""
    found = sorted(_observed(home, rpc, program, bootstrap, wait).items(), key=lambda one: one[1].rate_micro_per_s)
    if as_json:
        for node, said in found:
            click.echo(json.dumps(node_facts(node, said)))
    else:
        click.echo("\n".join(node_lines(found)))


def node_facts(node: NodeId, said: Capability) -> dict[str, Any]:
    """For a program."""
    names = "device", "memory_mb", "region", "sandbox", "rate_micro_per_s", "mflop_per_s", "version", "free_at_ms"
    return {"node": base58(node), **{name: getattr(said, name) for name in names}, "models": len(said.models)}


def node_lines(found: list[tuple[NodeId, Capability]]) -> list[str]:
    """For a person, or why there are none."""
    if not found:
        return [NOBODY]
    table = [("node", "CYX/s", "GFLOP/s", "device", "memory", "region", "sandbox", "models", "free")]
    for node, said in found:
        price = format_cyx(MicroCyx(said.rate_micro_per_s))
        speed = said.mflop_per_s / 1_000
        memory = said.memory_mb
        about = said.device, f"{memory} MB", plain(said.region) or "-", plain(said.sandbox), str(len(said.models))
        minutes = (said.free_at_ms / 1_000 - time.time()) / 60
        free = f"in {minutes + 1:.0f} min" if minutes > 0 else "now"
        table.append((base58(node), price, f"{speed:.0f}", *about, free))
    return aligned(table)


def _observed(
    home: Path, rpc: str, program: str | None, bootstrap: SeedSources, wait: float
) -> dict[NodeId, Capability]:
    if not (peers := seeds(home, current_sources(home, rpc, bootstrap))):
        raise no_peers_error(home)
    return trio.run(observe, rpc, program_id(program), peers, wait)


async def observe(rpc: str, program: bytes, peers: tuple[str, ...], wait_s: float) -> dict[NodeId, Capability]:
    """The nodes that are heard within `wait_s`, by an observer with a key of its own."""
    from ...client.world import SystemClock, SystemRandomness
    from ...ledger.client.http import open_http_rpc
    from ...ledger.client.ledger import LedgerClient
    from ...p2p.transport import Libp2pTransport
    from ...protocol.envelope.identity import KeyPair
    from ...scheduler.node import open_presence
    from ...scheduler.wire.wire import Wire

    key = KeyPair.generate()
    async with open_http_rpc(rpc, send_policy()) as client:
        config = await LedgerClient(client, key, program).config()
    transport = Libp2pTransport(key)
    wire = Wire(transport, key, config.genesis, SystemClock())
    async with transport.run(), open_presence(wire, SystemRandomness(), peers) as presence:
        await heard(presence, wait_s)
        return dict(presence.alive())


async def heard(presence: PresenceService, wait_s: float) -> None:
    """Return once somebody was heard and nobody new for QUIET_S, and after `wait_s` in any case."""
    with trio.move_on_after(wait_s):
        while True:
            known = len(presence.alive())
            with trio.move_on_after(QUIET_S) as quiet:
                await presence.changed.wait()
            if quiet.cancelled_caught and known == len(presence.alive()) > 0:
                return


def _found(nodes: int) -> str:
    return "1 node was found" if nodes == 1 else f"{nodes} nodes were found"
