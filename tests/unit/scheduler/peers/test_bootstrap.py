"""A bootstrap node that does not answer causes one warning per absence, and holds nobody up."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import structlog
import trio

from cyxnode.p2p.limits.reach import DIAL_TIMEOUT_S
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import PeerUnreachable
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.node import open_presence
from cyxnode.scheduler.peers.exchange import PeerExchange
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.world.world import open_world
from support.market.node_world import PLAN, add_nodes


class Transport:
    """A transport whose dials fail while `away` is set."""

    away = True

    def connected(self) -> frozenset[NodeId]:
        return frozenset()

    async def connect(self, address: str) -> NodeId:
        await trio.lowlevel.checkpoint()
        if self.away:
            raise PeerUnreachable("away")
        return NodeId(bytes(32))


async def test_an_unreachable_bootstrap_node_causes_one_warning_per_outage() -> None:
    transport = Transport()
    presence: Any = SimpleNamespace(bootstrap=("address",), wire=SimpleNamespace(transport=transport))
    exchange = PeerExchange(presence)
    log_levels = list[str]()
    for away in (True, True, False, True, True):
        transport.away = away
        with structlog.testing.capture_logs() as logs:
            await exchange.join_bootstrap_nodes()
        log_levels.append(" ".join(entry["log_level"] for entry in logs))
    assert log_levels == ["warning", "info", "", "warning", "info"]


async def test_a_newcomer_does_not_wait_for_a_bootstrap_node_that_never_answers(autojump_clock):
    async with open_world(PLAN) as world:
        departed, entry = await add_nodes(world, 2)
        transports = [node.party.wire.transport for node in (departed, entry)]
        world.network.stall(departed.party.wire.me, 1_000)
        key = KeyPair(bytes(32))
        async with MemoryTransport(world.network, key.node_id).run() as transport:
            wire = Wire(transport, key, entry.party.wire.genesis, entry.party.wire.clock)
            addresses = tuple(peer.addresses()[0] for peer in transports)
            async with open_presence(wire, entry.presence.randomness, addresses) as presence:
                await trio.sleep(DIAL_TIMEOUT_S / 2)
                assert entry.party.wire.me in presence.alive()
