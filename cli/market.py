"""`cyxnode market`: lists the live nodes and their language models, with prices. It needs no identity or funds."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
import trio

from ..client.network.display import MARKET, Display
from ..client.profile import program_id
from ..client.seeds import SeedSources, current_sources, no_peers_error, seeds
from ..common.garbage import collecting_rarely
from ..common.options import Duration
from ..common.text import aligned, plain
from ..protocol.limits.shared import MICRO
from ..protocol.messages.presence import Capability, ModelOffer
from ..protocol.units import MicroCyx, NodeId, base58, format_cyx
from .options.display import current_display
from .options.paying import send_policy
from .options.seeding import IN_HOME, seed_options
from .options.settings import Command, chain_options, home_option

SHORT_CHARS = 16
NO_NODES_HINT = "no node was found: try again, or use a longer --wait, or give --bootstrap a running node's address"


@click.group()
def market() -> None:
    """List the nodes and models on the network, with their prices."""


@dataclass(frozen=True, slots=True)
class ModelRow:
    """The offers of one model on equivalent backends, whose nodes can verify each other's responses."""

    offers: tuple[ModelOffer, ...]

    @property
    def name(self) -> str:
        """The name that most nodes use for the model."""
        names = [offer.name for offer in self.offers]
        return max(sorted(set(names)), key=names.count)

    def to_json(self) -> dict[str, Any]:
        first = self.offers[0]
        return {
            "name": self.name,
            "model": first.model.hex(),
            "backend": first.backend.hex(),
            "kind": first.kind,
            "quantisation": first.quantisation,
            "context_length": self.value_range("context_length")[0],
            "price_micro_cyx": self.value_range("price"),
            "tokens_per_s_micro": self.value_range("tokens_per_s_micro"),
            "nodes": len(self.offers),
            "warm": sum(offer.warm for offer in self.offers),
            "dimensions": first.dimensions,
        }

    def cells(self) -> tuple[str, ...]:
        """Return the row's table cells, in the order of HEADINGS."""
        first = self.offers[0]
        return (
            plain(self.name),
            first.model.hex()[:SHORT_CHARS],
            first.kind,
            plain(first.quantisation),
            _format_range(self.value_range("context_length"), str),
            _format_range(self.value_range("price"), format_cyx) + (" for embeddings" if first.dimensions else ""),
            str(len(self.offers)),
            str(sum(offer.warm for offer in self.offers)),
            _format_range(
                self.value_range("tokens_per_s_micro"), lambda value: f"{value / MICRO:.0f}" if value else "?"
            ),
            first.backend.hex()[:SHORT_CHARS],
        )

    def value_range(self, field: str) -> tuple[int, int]:
        """Return the minimum and maximum of a field over the offers.

        Unmeasured throughputs are ignored, and the result is (0, 0) if none was measured.
        """
        values = [getattr(offer, field) for offer in self.offers]
        if field == "tokens_per_s_micro":
            values = [value for value in values if value] or [0]
        return min(values), max(values)


HEADINGS = ("name", "id", "kind", "quantised", "context", "price", "nodes", "warm", "tokens/s", "backend")


def _format_range(span: tuple[int, int], format_value: Any) -> str:
    low, high = (format_value(value) for value in span)
    return low if low == high else f"{low}–{high}"


def group_offers(capabilities: Iterable[Capability]) -> list[ModelRow]:
    """Group the offers by model and backend, counting a node once per row.

    The rows are sorted by name, and then by descending number of nodes.
    """
    groups: dict[tuple[bytes, bytes], list[ModelOffer]] = {}
    for capability in capabilities:
        node_offers = {(offer.model, offer.backend): offer for offer in capability.models}
        for key, offer in node_offers.items():
            groups.setdefault(key, []).append(offer)
    model_rows = [ModelRow(tuple(offers)) for offers in groups.values()]
    return sorted(model_rows, key=lambda row: (row.name, -len(row.offers), row.offers[0].model, row.offers[0].backend))


def model_lines(capabilities: list[Capability]) -> list[str]:
    """Return the lines of the model table, or a line that says why it is empty."""
    if not capabilities:
        return [NO_NODES_HINT]
    model_rows = group_offers(capabilities)
    if not model_rows:
        return [f"no node serves a model: {_node_count_text(len(capabilities))}"]
    table = aligned([HEADINGS, *(row.cells() for row in model_rows)])
    prices = "prices in CYX per 1,000 output tokens; input tokens cost a quarter of that"
    return [*table, "", f"{prices}; {_node_count_text(len(capabilities))}"]


def observer_options(command: Command) -> Command:
    """Add --home, --wait, --json and the chain and bootstrap options to a command."""
    as_json = click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
    wait = click.option(
        "--wait",
        type=Duration(1, 60),
        default="8s",
        show_default=True,
        help="Maximum time to wait for nodes to announce themselves. A bare number is in seconds.",
    )
    return home_option(chain_options(seed_options(IN_HOME)(wait(as_json(command)))))


@market.command("models")
@observer_options
def models(home: Path, rpc: str, program: str | None, bootstrap: SeedSources, wait: float, as_json: bool) -> None:
    """List the language models that live nodes offer now."""
    capabilities = list(_discover_nodes(home, rpc, program, bootstrap, wait).values())
    if as_json:
        for row in group_offers(capabilities):
            click.echo(json.dumps(row.to_json()))
    else:
        click.echo("\n".join(model_lines(capabilities)))


@market.command("nodes")
@observer_options
def nodes(home: Path, rpc: str, program: str | None, bootstrap: SeedSources, wait: float, as_json: bool) -> None:
    """List the live nodes with their hardware, throughput and price per second."""
    live_nodes = sorted(
        _discover_nodes(home, rpc, program, bootstrap, wait).items(), key=lambda entry: entry[1].rate_micro_per_s
    )
    if as_json:
        for node, capability in live_nodes:
            click.echo(json.dumps(node_json(node, capability)))
    else:
        click.echo("\n".join(node_lines(live_nodes, current_display())))


def node_json(node: NodeId, capability: Capability) -> dict[str, Any]:
    """Return a node's advertised capability as JSON."""
    names = "device", "memory_mb", "region", "sandbox", "rate_micro_per_s", "mflop_per_s", "version", "free_at_ms"
    return {
        "node": base58(node),
        **{name: getattr(capability, name) for name in names},
        "models": len(capability.models),
    }


def node_lines(live_nodes: list[tuple[NodeId, Capability]], display: Display = MARKET) -> list[str]:
    """Return the lines of the node table, or a hint if no node was found.

    Where scripts run, the time that a busy node announces may be only a script's limit, so it is not shown.
    """
    if not live_nodes:
        return [NO_NODES_HINT]
    table = [("node", "member", "CYX/s", "GFLOP/s", "device", "memory", "region", "sandbox", "models", "free")]
    for node, capability in live_nodes:
        price = format_cyx(MicroCyx(capability.rate_micro_per_s))
        speed = capability.mflop_per_s / 1_000
        memory = capability.memory_mb
        details = (
            capability.device,
            f"{memory} MB",
            plain(capability.region) or "-",
            plain(capability.sandbox),
            str(len(capability.models)),
        )
        minutes = (capability.free_at_ms / 1_000 - time.time()) / 60
        free = "now" if minutes <= 0 else display.busy_text(minutes)
        node_id = base58(node)
        member = display.with_names(node_id)
        table.append((node_id, "-" if member == node_id else member, price, f"{speed:.0f}", *details, free))
    return aligned(table if display.policy.is_group else [(row[0], *row[2:]) for row in table])


@collecting_rarely()
def _discover_nodes(
    home: Path, rpc: str, program: str | None, bootstrap: SeedSources, wait: float
) -> dict[NodeId, Capability]:
    if not (peers := seeds(home, current_sources(home, rpc, bootstrap))):
        raise no_peers_error(home)
    live_nodes, registered = trio.run(observe, home, rpc, program_id(program), peers, wait)
    if (answered := len(registered & live_nodes.keys())) < len(registered):
        verb = "has" if answered == 1 else "have"
        text = f"{answered} of {len(registered)} registered nodes {verb} answered within {wait:g} s"
        click.echo(f"note: {text}; the others are offline or slow (--wait waits longer)", err=True)
    return live_nodes


async def observe(
    home: Path, rpc: str, program: bytes, peers: tuple[str, ...], wait_s: float
) -> tuple[dict[NodeId, Capability], set[NodeId]]:
    """Join the network with a temporary key, and return the nodes that are found within `wait_s`, and those that the
    chain lists as jurors."""
    from ..client.network.observer import open_observer
    from ..client.network.survey import find_providers, read_jurors
    from ..client.world import SystemClock
    from ..ledger.client.http import open_http_rpc
    from ..ledger.client.ledger import LedgerClient
    from ..protocol.envelope.identity import KeyPair

    async with open_http_rpc(rpc, send_policy()) as client:
        ledger = LedgerClient(client, KeyPair.generate(), program)
        config = await ledger.config()
        registered = set(await read_jurors(ledger, SystemClock().unix_ms()))
    async with open_observer(home, config.genesis, program, peers) as presence:
        await find_providers(presence, registered, wait_s)
        return dict(presence.alive()), registered


def _node_count_text(nodes: int) -> str:
    return "1 node was found" if nodes == 1 else f"{nodes} nodes were found"
