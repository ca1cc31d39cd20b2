"""Tests rendezvous points on real hosts: discovery by pool, restarts, limits, and a leak in the library's service."""

from __future__ import annotations

import warnings
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import varint

from cyxnode.p2p.discovery.names import class_namespace, rendezvous_protocol
from cyxnode.p2p.limits.discovery import (
    DISCOVERY_REJECTS_MAX,
    RENDEZVOUS_PER_PEER_MAX,
    RENDEZVOUS_SENT_MAX,
    RENDEZVOUS_TTL_S,
)
from cyxnode.protocol.errors import PeerUnreachable
from cyxnode.protocol.units import NodeId
from support.harness.patience import HANG_S, until
from support.network.dht_hosts import GENESIS, Host, opened

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from libp2p.discovery.rendezvous import messages
    from libp2p.discovery.rendezvous import service as library
    from libp2p.discovery.rendezvous.config import RENDEZVOUS_PROTOCOL
    from libp2p.discovery.rendezvous.pb.rendezvous_pb2 import Message
    from libp2p.discovery.rendezvous.service import RegistrationRecord, RendezvousService
    from multiaddr import Multiaddr

    from cyxnode.p2p.discovery import rendezvous
    from cyxnode.p2p.discovery.rendezvous import RendezvousPoint, discover, register
    from cyxnode.p2p.host.host import libp2p_id

pytestmark = pytest.mark.slow
HERE = class_namespace(GENESIS, b"h" * 32)
THERE = class_namespace(GENESIS, b"t" * 32)


@asynccontextmanager
async def running_point(number: int = 1) -> AsyncIterator[tuple[Host, RendezvousPoint]]:
    async with opened(number) as bootstrap:
        yield bootstrap, RendezvousPoint(bootstrap.dht._raw, GENESIS)


async def found(asker: Host, bootstrap: Host, name: str = HERE) -> set[NodeId]:
    return set(await discover(asker.dht._raw, GENESIS, bootstrap.node, name))


async def test_nodes_discover_only_their_own_pool() -> None:
    async with running_point() as (bootstrap, point), opened(2) as a, opened(3) as b, opened(4) as c:
        for host, name in ((a, HERE), (b, HERE), (c, THERE)):
            await host.transport.connect(bootstrap.address)
            await register(host.dht._raw, GENESIS, bootstrap.node, name)
        assert await found(a, bootstrap) == {b.node} and await found(b, bootstrap) == {a.node}
        assert await found(c, bootstrap, THERE) == set() and await found(c, bootstrap, HERE) == {a.node, b.node}
        assert (await discover(c.dht._raw, GENESIS, bootstrap.node, HERE))[a.node] == a.transport.addresses()
        await register(a.dht._raw, GENESIS, bootstrap.node, HERE)
        assert len(point) == 3 and point.gate.served == {"register": 4, "discover": 5} and not point.gate.refused


async def test_a_node_behind_a_nat_is_not_banned_and_registers_its_relay(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_point() as (bootstrap, point), opened(2) as node, opened(3) as asker:
        monkeypatch.setattr(bootstrap.dht._raw, "remote_host", lambda peer: "11.0.0.10")
        for host in (node, asker):
            await host.transport.connect(bootstrap.address)
        for _ in range(DISCOVERY_REJECTS_MAX + 1):
            await send(node, bootstrap, registration(node))  # with private addresses alone
        await until(lambda: point.gate.refused == {"address": DISCOVERY_REJECTS_MAX + 1})
        relayed = f"/ip4/11.0.0.1/tcp/4001/p2p/{libp2p_id(bootstrap.node)}/p2p-circuit/p2p/{libp2p_id(node.node)}"
        monkeypatch.setattr(node.dht._raw, "addresses", lambda: (relayed,))
        await register(node.dht._raw, GENESIS, bootstrap.node, HERE)
        assert await discover(asker.dht._raw, GENESIS, bootstrap.node, HERE) == {node.node: (relayed,)}


async def test_a_restarted_point_accepts_registrations_again() -> None:
    async with running_point() as (bootstrap, _), opened(2) as node:
        await node.transport.connect(bootstrap.address)
        await register(node.dht._raw, GENESIS, bootstrap.node, HERE)
    async with running_point() as (bootstrap, point), opened(2) as node:
        assert len(point) == 0
        await node.transport.connect(bootstrap.address)
        await register(node.dht._raw, GENESIS, bootstrap.node, HERE)
        assert len(point) == 1


async def test_a_registration_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_point() as (bootstrap, point), opened(2) as node, opened(3) as other:
        for host in (node, other):
            await host.transport.connect(bootstrap.address)
        await register(node.dht._raw, GENESIS, bootstrap.node, HERE)
        plain = library.time.time
        monkeypatch.setattr(library.time, "time", lambda: plain() + RENDEZVOUS_TTL_S + 1)
        assert await found(other, bootstrap) == set()
        point.tidy()
        assert len(point) == 0 and not point._namespaces


async def test_registrations_are_limited_per_peer() -> None:
    async with running_point() as (bootstrap, point), opened(2) as rogue:
        await rogue.transport.connect(bootstrap.address)
        for number in range(RENDEZVOUS_PER_PEER_MAX + 3):
            try:
                await register(rogue.dht._raw, GENESIS, bootstrap.node, class_namespace(GENESIS, bytes([number]) * 32))
            except PeerUnreachable:
                continue
        assert len(point) == RENDEZVOUS_PER_PEER_MAX and point.gate.refused == {"full": 3}


async def test_a_full_point_refuses_registrations_and_limits_its_responses(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_point() as (bootstrap, point), opened(2) as node:
        crowd = [libp2p_id(NodeId(number.to_bytes(32, "big"))) for number in range(3_000)]
        address = Multiaddr("/ip4/127.0.0.1/tcp/9").to_bytes()
        point._namespaces[HERE] = {
            peer: RegistrationRecord(peer, [address], HERE, RENDEZVOUS_TTL_S) for peer in crowd[:200]
        }
        await node.transport.connect(bootstrap.address)
        first = await found(node, bootstrap)
        second = await found(node, bootstrap)
        assert len(first) == len(second) == RENDEZVOUS_SENT_MAX and first != second
        monkeypatch.setattr(rendezvous, "RENDEZVOUS_PER_NAMESPACE_MAX", 200)
        with pytest.raises(PeerUnreachable):
            await register(node.dht._raw, GENESIS, bootstrap.node, HERE)
        await register(node.dht._raw, GENESIS, bootstrap.node, THERE)
        monkeypatch.setattr(rendezvous, "RENDEZVOUS_REGISTRATIONS_MAX", 201)
        with pytest.raises(PeerUnreachable):
            await register(node.dht._raw, GENESIS, bootstrap.node, class_namespace(GENESIS, b"x" * 32))


def registration(host: Host, **change: object) -> bytes:
    message = messages.create_register_message(HERE, libp2p_id(host.node), [Multiaddr(host.address)], RENDEZVOUS_TTL_S)
    for name, value in change.items():
        target = message.register.peer if name in ("id", "addrs") else message.register
        if name == "addrs":
            target.addrs[:] = value
        else:
            setattr(target, name, value)
    return message.SerializeToString()


@pytest.mark.parametrize(
    ("cause", "change"),
    {
        "peer": {"id": b"\0$\x08\1\x12 " + b"\7" * 32},
        "namespace": {"ns": "cyx/1/class/other/0000000000000000"},
        "namespace too long": {"ns": HERE + "0" * 3_000},
        "ttl": {"ttl": RENDEZVOUS_TTL_S + 1},
        "ttl of nothing": {"ttl": 0},
        "address": {"addrs": [b"\xff" * 40]},
        "oversized": {"addrs": [b"\xff" * 5_000]},
    }.items(),
)
async def test_invalid_registrations_are_refused(cause: str, change: dict[str, object]) -> None:
    async with running_point() as (bootstrap, point), opened(2) as rogue:
        await rogue.transport.connect(bootstrap.address)
        await send(rogue, bootstrap, registration(rogue, **change))
        await until(lambda: point.gate.refused == {cause.partition(" ")[0]: 1})  # counted once it has answered
        assert len(point) == 0


async def test_names_that_nobody_registered_leave_no_trace_and_garbage_bans() -> None:
    async with running_point() as (bootstrap, point), opened(2) as rogue:
        await rogue.transport.connect(bootstrap.address)
        for number in range(20):
            name = class_namespace(GENESIS, bytes([number]) * 32)
            await send(rogue, bootstrap, messages.create_discover_message(name, 10**6).SerializeToString())
        assert not point._namespaces and point.gate.served["discover"] == 20
        huge = messages.create_discover_message(HERE, 1, b"c" * 1_000).SerializeToString()
        await send(rogue, bootstrap, huge)
        for _ in range(DISCOVERY_REJECTS_MAX - 1):
            await send(rogue, bootstrap, b"\xff" * 30)
        await until(lambda: rogue.node not in bootstrap.transport.connected())
        assert point.gate.refused == {"cookie": 1, "malformed": DISCOVERY_REJECTS_MAX - 1}


async def send(rogue: Host, bootstrap: Host, raw: bytes, protocol: str = rendezvous_protocol(GENESIS)) -> bytes:
    """Send one raw request, and return the first bytes of the response."""
    with trio.move_on_after(3):
        try:
            stream = await rogue.dht._raw.open(bootstrap.node, protocol)
            await stream.write(varint.encode(len(raw)) + raw)
            return bytes(await stream.read(4096))
        except Exception:
            return b""
    return b""


async def test_false_or_endless_responses_yield_no_peers() -> None:
    async def lying(_peer: NodeId, stream: object) -> None:
        entries = [
            Message.Register(ns=HERE, peer=Message.PeerInfo(id=b"\1" * 3, addrs=[b"\xff"])),
            Message.Register(ns=HERE, peer=Message.PeerInfo(id=b"\2" * 3)),
        ]
        raw = messages.create_discover_response_message(entries).SerializeToString()
        await stream.write(varint.encode(len(raw)) + raw)  # type: ignore[attr-defined]

    async def endless(_peer: NodeId, stream: object) -> None:
        await stream.write(varint.encode(4 * 1024 * 1024))  # type: ignore[attr-defined]
        for _ in range(1024):
            await stream.write(bytes(4096))  # type: ignore[attr-defined]

    for handler in (lying, endless):
        async with opened(1) as bootstrap, opened(2) as node:
            bootstrap.dht._raw.accept(rendezvous_protocol(GENESIS), handler)
            await node.transport.connect(bootstrap.address)
            with trio.fail_after(HANG_S):
                try:
                    assert await found(node, bootstrap) == set()
                except PeerUnreachable:
                    assert handler is endless


async def test_the_library_remembers_every_name_that_anybody_asks_about() -> None:
    """This is why its service runs behind our admission control. The test fails once the library is fixed."""
    async with opened(1) as bootstrap, opened(2) as rogue:
        service = RendezvousService(bootstrap.transport._host)
        await rogue.transport.connect(bootstrap.address)
        for number in range(20):
            raw = messages.create_discover_message(f"name {number}").SerializeToString()
            await send(rogue, bootstrap, raw, str(RENDEZVOUS_PROTOCOL))
        assert len(service.registrations) == 20
