"""Tests mDNS with real datagrams: discovery within one network, isolation between networks, and floods."""

from __future__ import annotations

import socket
import threading
import warnings
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import structlog
import trio
import trio.lowlevel
from zeroconf import ServiceInfo, Zeroconf

from cyxnode.p2p.discovery.names import lan_service
from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.limits.shared import ADDRESSES_MAX
from cyxnode.protocol.units import NodeId
from support.harness.patience import HANG_S, until
from support.network.dht_hosts import GENESIS
from support.network.multicast import needs_multicast

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from cyxnode.p2p.discovery import lan
    from cyxnode.p2p.discovery.lan import Lan, announced

pytestmark = pytest.mark.slow
SERVICE = lan_service(GENESIS)
A, B, C = (KeyPair(bytes([number]) * 32).node_id for number in (1, 2, 3))


def at(node: NodeId, port: int = 4001, host: str = "127.0.0.1") -> str:
    return f"/ip4/{host}/tcp/{port}/p2p/{peer_id_text(node)}"


@asynccontextmanager
async def listening(
    node: NodeId, *addresses: str, service: str = SERVICE
) -> AsyncIterator[tuple[Lan, dict[NodeId, tuple[str, ...]]]]:
    """Run a node on the LAN, and yield it with the peers that it has discovered."""
    discovered_peers: dict[NodeId, tuple[str, ...]] = {}
    one = Lan(service, node, lambda: addresses, discovered_peers.__setitem__)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.run)
        yield one, discovered_peers
        nursery.cancel_scope.cancel()


def announce(zeroconf: Zeroconf, name: str, *values: bytes) -> ServiceInfo:
    """Publish an arbitrary mDNS record."""
    info = ServiceInfo(
        SERVICE,
        f"{name}.{SERVICE}",
        port=1,
        addresses=[socket.inet_aton("127.0.0.1")],
        properties={f"dnsaddr{number or ''}".encode(): value for number, value in enumerate(values)},
        server=f"{name}.local.",
    )
    zeroconf.registry.async_add(info)
    zeroconf.send(zeroconf.generate_service_broadcast(info, 120))
    return info


@needs_multicast
async def test_only_nodes_of_the_same_network_discover_each_other() -> None:
    before = threading.active_count()
    async with (
        listening(A, at(A)) as (_, by_a),
        listening(B, at(B, 4002), at(B, 4003)) as (_, by_b),
        listening(C, at(C), service=lan_service(b"h" * 32)) as (_, by_c),
    ):
        await until(lambda: by_a and by_b)
        assert by_a == {B: (at(B, 4002), at(B, 4003))} and by_b == {A: (at(A),)} and by_c == {}
    # trio keeps idle threads for ten seconds; those of zeroconf are gone
    names = [thread.name for thread in threading.enumerate()]
    assert threading.active_count() <= before + 6 and not [one for one in names if "zeroconf" in one.lower()]


@needs_multicast
async def test_untrusted_announcements_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lan, "LAN_NAMES", (0.001, 8))
    attacker = await trio.to_thread.run_sync(Zeroconf)
    try:
        async with listening(A) as (one, discovered_peers):
            await trio.sleep(0.5)
            announce(attacker, "garbage", b"\xff\xff")
            announce(attacker, "two-peers", at(B).encode(), at(C).encode())
            announce(attacker, "name", f"/dns4/example.org/tcp/1/p2p/{peer_id_text(C)}".encode())
            announce(attacker, "many", *(at(B, port).encode() for port in range(1, 40)))
            await until(lambda: one.counts["malformed"] == 3 and discovered_peers)
            assert list(discovered_peers) == [B] and len(discovered_peers[B]) == ADDRESSES_MAX
            for number in range(40):
                announce(attacker, f"flood{number}", at(NodeId(KeyPair(bytes([number + 9]) * 32).node_id)).encode())
            await until(lambda: one.counts["rate"] >= 30)
            assert len(discovered_peers) <= 8
    finally:
        await trio.to_thread.run_sync(attacker.close)


@needs_multicast
async def test_a_flood_of_records_restarts_the_mdns_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lan, "LAN_RECORDS_MAX", 64)
    monkeypatch.setattr(lan, "LAN_PAUSE_S", 0.2)
    attacker = await trio.to_thread.run_sync(Zeroconf)
    sessions = []
    plain = lan._ZeroconfSession

    def counted(*arguments: object) -> object:
        sessions.append(arguments)
        return plain(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(lan, "_ZeroconfSession", counted)
    try:
        async with listening(A) as (_, discovered_peers):
            await trio.sleep(0.5)
            for number in range(200):
                announce(attacker, f"flood{number}", b"x" * 100)
                await trio.lowlevel.checkpoint()
            await until(lambda: len(sessions) >= 2)
            attacker.registry.async_remove(attacker.registry.async_get_service_infos())
            monkeypatch.setattr(lan, "LAN_RECORDS_MAX", 8_192)
            async with listening(B, at(B)):
                await until(lambda: B in discovered_peers)
    finally:
        await trio.to_thread.run_sync(attacker.close)


async def test_missing_multicast_is_only_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> Zeroconf:
        raise OSError(19, "No such device")

    monkeypatch.setattr(lan, "Zeroconf", refuse)
    with trio.fail_after(HANG_S), structlog.testing.capture_logs() as logs:
        await Lan(SERVICE, A, lambda: (at(A),), lambda node, addresses: None).run()
    (entry,) = logs
    assert (entry["event"], entry["log_level"]) == ("lan_not_available", "warning")
    assert "No such device" in entry["cause"] and "--no-mdns" in entry["fix"]


def test_invalid_announcements_are_ignored() -> None:
    assert announced([at(B).encode(), b"junk", None, at(B).encode()]) == (B, (at(B),))
    for values in ([], [b""], [None], [at(B).encode()[:-3]], [at(A).encode(), at(B).encode()], [b"/ip4/1.2.3.4/tcp/1"]):
        assert announced(values) is None


async def test_the_addresses_are_read_in_the_event_loop() -> None:
    """A transport that holds a relay reservation needs trio's clock to list its addresses."""
    threads = []

    def addresses() -> tuple[str, ...]:
        threads.append(threading.current_thread())
        raise OSError("end the run before anything is announced")

    await Lan(SERVICE, A, addresses, lambda *_: None).run()
    assert threads == [threading.current_thread()]
