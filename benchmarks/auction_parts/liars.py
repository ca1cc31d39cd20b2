"""Makes a tenth of a market's bidding keys dishonest, with the simulator's strategies in equal shares."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import cast

from cyxnode.protocol.limits.trade import COUNTERBID_SAVING_MIN
from cyxnode.protocol.ports.transport import Transport
from cyxnode.scheduler.node import Ports
from cyxnode.simulation.cheaters.bidders import FALSE_BIDDERS, bid_last
from cyxnode.simulation.cheaters.ports import CheatingTransport, Obstruction
from cyxnode.simulation.world.world import Peer, World

from .scenario import Scenario

LATE_BIDDER = "late-bidder"
STRATEGIES = (*FALSE_BIDDERS, LATE_BIDDER)
PROVIDERS_PER_LIAR = 9


def add_liars(world: World, scenario: Scenario) -> None:
    """Add false bidders as further keys, and turn random providers into late bidders. Call this before they start.

    The seeds take the strategies in turn, so that small markets meet all of them.
    """
    liar_count = -(-scenario.nodes // PROVIDERS_PER_LIAR)
    providers = Random(f"{scenario.seed}/liars").sample(world.peers, liar_count)
    for index, provider in enumerate(providers):
        name = STRATEGIES[(scenario.seed * liar_count + index) % len(STRATEGIES)]
        if name == LATE_BIDDER:
            _bid_late(world, provider)
        else:
            strategy = FALSE_BIDDERS[name]
            world.nursery.start_soon(strategy.run, world, strategy.new_peer(world, f"liar{index}"))


def _bid_late(world: World, provider: Peer) -> None:
    """Let a provider undercut by just as much as a buyer requires."""
    on_gossip = bid_last(world, provider, COUNTERBID_SAVING_MIN)

    def wrap_ports(ports: Ports) -> Ports:
        transport = CheatingTransport(ports.transport, Obstruction(), frozenset(), on_gossip)
        return replace(ports, transport=cast(Transport, transport))

    provider.wrap_ports = wrap_ports
