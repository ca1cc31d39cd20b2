"""Tests discovery on real hosts: finding a pool through any one peer, the metrics, and the doctor's check."""

from __future__ import annotations

import time
import warnings
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
import trio

from cyxnode.node.checks.checkup import Level
from cyxnode.node.metrics import METRICS, discovery_samples
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.messages.presence import Capability
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.peers import connections
from cyxnode.scheduler.peers import exchange as peer_exchange
from cyxnode.scheduler.peers.service import PresenceService
from cyxnode.scheduler.wire.wire import Wire
from support.harness.patience import until
from support.network.dht_hosts import GENESIS, capability

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from cyxnode.bootstrap import discovery as service
    from cyxnode.bootstrap.discovery import Discovery, DiscoveryModes, open_discovery
    from cyxnode.client.world import SystemClock, SystemRandomness
    from cyxnode.node.checks.discovery import DhtCheck, assess_lookup
    from cyxnode.p2p.discovery import dht as dht_node
    from cyxnode.p2p.transport import Libp2pTransport

pytestmark = pytest.mark.slow
HERE = b"h" * 32
THERE = b"t" * 32


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "DISCOVERY_TICK_S", 0.2)
    monkeypatch.setattr(dht_node, "DHT_LINGER_S", 0.1)
    monkeypatch.setattr(connections.limits, "EXCHANGE_SHORT_S", 0.5)
    monkeypatch.setattr(connections, "MIN_EXCHANGE_INTERVAL_S", 0.2)


@dataclass
class Peer:
    transport: Libp2pTransport
    presence: PresenceService
    discovery: Discovery

    @property
    def node(self) -> NodeId:
        return self.transport.node_id

    @property
    def address(self) -> str:
        return self.transport.addresses()[0]


@asynccontextmanager
async def peer(number: int, execution_class: bytes, *bootstrap: str, **ways: bool) -> AsyncIterator[Peer]:
    """Run a node of a pool without a market, or a bootstrap node if the pool id is empty.

    Peer exchange runs only if bootstrap addresses are given.
    """
    key = KeyPair(number.to_bytes(32, "big"))
    transport = Libp2pTransport(key)
    async with transport.run(), trio.open_nursery() as nursery:

        def offer(sequence: int, now_ms: int) -> Capability:
            import msgspec

            record = capability(now_ms, transport.addresses())
            return msgspec.structs.replace(record, sequence=sequence, execution_class=execution_class)

        presence = PresenceService(
            wire=Wire(transport, key, GENESIS, SystemClock()),
            randomness=SystemRandomness(),
            bootstrap=bootstrap,
            offer=offer if execution_class else None,
        )
        await nursery.start(presence.run)
        async with open_discovery(transport, presence, DiscoveryModes(**ways), execution_class) as discovery:
            yield Peer(transport, presence, discovery)
        nursery.cancel_scope.cancel()


def unless(quiet: set[NodeId], ask: Any) -> Any:
    """Wrap `ask` so that the nodes in `quiet` do no peer exchange."""

    async def filtered_ask(self: peer_exchange.PeerExchange, *arguments: Any, **more: Any) -> bool:
        return self.presence.wire.me not in quiet and await ask(self, *arguments, **more)

    return filtered_ask


@pytest.mark.long
async def test_a_pool_is_found_through_other_peers_after_the_bootstrap_node_dies(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    death = trio.Event()

    async def live(task_status: trio.TaskStatus[Peer]) -> None:
        async with peer(1, b"", relays=True) as bootstrap:
            task_status.started(bootstrap)
            await death.wait()

    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        bootstrap = await nursery.start(live)
        outsiders = [await stack.enter_async_context(peer(n, THERE, bootstrap.address)) for n in (2, 3, 4)]
        pool_members = [await stack.enter_async_context(peer(n, HERE, bootstrap.address)) for n in (5, 6, 7)]
        nodes = {one.node for one in pool_members}
        for one in pool_members:
            await until(lambda one=one: nodes - {one.node} <= one.presence.alive(HERE).keys())
        for one in (*pool_members, *outsiders):
            await until(lambda one=one: one.discovery.dht.gate.served["add_provider"] > 0)
        await until(lambda: len(bootstrap.presence.alive()) == 6)
        death.set()
        for one in (*pool_members, *outsiders):
            await until(lambda one=one: bootstrap.node not in one.transport.connected())
        # The newcomer knows one peer outside its pool, and uses only that peer's DHT.
        quiet = {KeyPair((9).to_bytes(32, "big")).node_id}
        dials = connections.Connections._should_dial
        monkeypatch.setattr(
            connections.Connections, "_should_dial", lambda self: self.presence.wire.me not in quiet and dials(self)
        )
        monkeypatch.setattr(peer_exchange.PeerExchange, "ask", unless(quiet, peer_exchange.PeerExchange.ask))
        async with peer(9, HERE) as newcomer:
            await newcomer.transport.connect(outsiders[0].address)
            await until(lambda: newcomer.discovery.suggested.get("dht", 0) >= 3)
            known_nodes = {*newcomer.presence.exchange.candidates, *newcomer.presence.alive(HERE)}
            assert nodes <= known_nodes
            quiet.clear()
            await until(lambda: nodes <= newcomer.presence.alive(HERE).keys())


async def test_a_suggested_peer_without_an_offer_is_forgotten() -> None:
    async with peer(1, b"") as observer, peer(2, HERE) as node:
        exchange = node.presence.exchange
        assert exchange.suggest(observer.node, [observer.address], HERE)
        assert not exchange.suggest(observer.node, [observer.address], HERE)
        assert not exchange.suggest(node.node, [node.address], HERE)
        await until(lambda: observer.node in node.transport.connected())
        await until(lambda: observer.node not in exchange.candidates)
        dead = KeyPair(b"\7" * 32).node_id
        exchange.suggest(dead, [observer.address], HERE)
        await until(lambda: dead not in exchange.candidates)
        node.transport.ban(observer.node)
        await until(lambda: observer.node not in node.transport.connected())
        exchange.suggest(observer.node, [observer.address], HERE)
        await until(lambda: observer.node not in exchange.candidates)
        assert observer.node not in node.transport.connected()


async def test_all_discovery_metrics_are_reported() -> None:
    async with peer(1, b"", relays=True) as bootstrap, peer(2, HERE, bootstrap.address):
        await until(lambda: bootstrap.discovery.dht.gate.served["add_provider"] == 1)
        samples = discovery_samples(bootstrap.discovery)
        of_all = ("cyxnode_dht_", "cyxnode_lan_", "cyxnode_peers_found_")
        assert set(samples) == {name for name in METRICS if name.startswith(of_all)}
        assert samples["cyxnode_dht_peers"] == samples["cyxnode_dht_providers"] == {(): 1}
        assert samples["cyxnode_dht_requests_served_total"][("add_provider",)] == 1


async def test_a_peer_that_asks_for_rendezvous_is_refused_and_stays_connected() -> None:
    async with peer(1, b"", relays=True) as bootstrap, peer(2, HERE, bootstrap.address) as node:
        await until(lambda: node.node in bootstrap.presence.alive())
        with pytest.raises(CyxError):  # Release 0.6.0 catches this, and goes on.
            await node.discovery.raw.open(bootstrap.node, f"/cyx/1/{GENESIS[:8].hex()}/rendezvous/1.0.0")
        assert bootstrap.node in node.transport.connected()
        assert await node.presence.exchange.ask(bootstrap.node)


async def test_the_doctor_reports_the_state_of_the_dht() -> None:
    @asynccontextmanager
    async def genesis() -> AsyncIterator[bytes]:
        yield GENESIS

    @asynccontextmanager
    async def open_transport(key: KeyPair) -> AsyncIterator[Libp2pTransport]:
        async with Libp2pTransport(key).run() as transport:
            yield transport

    async with peer(1, b"") as bootstrap, peer(2, HERE, bootstrap.address):
        await until(lambda: bootstrap.discovery.dht.table.size() == 1)
        (found,) = await DhtCheck(open_transport, genesis, lambda: (bootstrap.address,)).dht()
        assert found.level is Level.OK and found.text.startswith(
            "2 peers in the routing table; a lookup queried 2, 2 answered"
        )
        (nobody,) = await DhtCheck(open_transport, genesis, lambda: ()).dht()
        bootstrap.discovery.dht.serve(False)
        bootstrap.discovery.dht.serve = lambda _on: None  # its discovery would switch it on again
        (silent,) = await DhtCheck(open_transport, genesis, lambda: (bootstrap.address,)).dht()
        assert nobody.level is silent.level is Level.WARNING and nobody.fix and "serves the DHT" in silent.fix
    assert assess_lookup(3, 0, 3, 0.1).level is assess_lookup(3, 3, 3, 60.0).level is Level.WARNING


async def test_an_idle_node_sends_no_lookups() -> None:
    """No request is sent while no step of the discovery plan is due."""
    async with peer(1, b"", relays=True) as bootstrap, peer(2, HERE, bootstrap.address) as node:
        await until(lambda: bootstrap.discovery.dht.gate.served["add_provider"] == 1)
        await until(lambda: bootstrap.discovery.dht.gate.served["get_providers"] >= 1)
        node.discovery.plan._due_s = {step: time.monotonic() + 1e9 for step in node.discovery.plan._due_s}
        before = bootstrap.discovery.dht.gate.served.total()
        await trio.sleep(1)
        assert bootstrap.discovery.dht.gate.served.total() == before
