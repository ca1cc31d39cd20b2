"""Tests the limits on connections and streams, in total, per host and per peer, and the release of their slots."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from contextlib import suppress

import pytest
import trio

from cyxnode.p2p.limits.transport import BAN_FIRST_MS
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import PeerUnreachable
from cyxnode.protocol.ports.transport import Stream
from support.harness.patience import HANG_S, until

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from libp2p.host.ping import ID as PING_ID

    from cyxnode.p2p.admission import bans, connection_limits
    from cyxnode.p2p.admission.connection_limits import host_of, is_own_machine
    from cyxnode.p2p.host import host, resources
    from cyxnode.p2p.streams import inbound
    from cyxnode.p2p.transport import Libp2pTransport

pytestmark = pytest.mark.slow
SERVER = KeyPair(b"\1" * 32)


def client(number: int) -> Libp2pTransport:
    return Libp2pTransport(KeyPair(bytes([number]) * 32))


async def refuses(server: Libp2pTransport, number: int) -> None:
    """Assert that the server refuses a new client's connection."""
    async with client(number).run() as one:
        with pytest.raises(PeerUnreachable):
            await one.connect(server.addresses()[0])


async def echo(_peer: bytes, payload: bytes) -> bytes:
    return payload


@pytest.fixture
def bounded_host(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Loopback counts as any other host."""
    monkeypatch.setattr(connection_limits, "is_own_machine", lambda host: False)
    yield


async def test_a_slot_is_released_when_its_connection_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_limits, "INBOUND_CONNECTIONS_MAX", 2)
    async with Libp2pTransport(SERVER).run() as server:
        for number in range(2, 8):
            async with client(number).run() as one:
                await one.connect(server.addresses()[0])
            await until(lambda: server.figures().inbound_open == 0)
        assert server.figures().inbound_refused == {}


async def test_the_library_alone_never_releases_a_slot() -> None:
    """This is why we have our own admission control. The test fails once the library is fixed."""
    async with Libp2pTransport(SERVER).run() as server:
        del server._network._handle_inbound_connection
        async with client(2).run() as one:
            await one.connect(server.addresses()[0])
        await until(lambda: not server.connected())
        assert server._network._inbound_limiter.borrowed_tokens == 1


async def test_inbound_connections_are_limited_in_total(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_limits, "INBOUND_CONNECTIONS_MAX", 1)
    async with Libp2pTransport(SERVER).run() as server, client(2).run() as first:
        await first.connect(server.addresses()[0])
        await refuses(server, 3)
        assert server.figures().inbound_refused == {"total": 1}


async def test_inbound_connections_are_limited_per_host(bounded_host: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_limits, "CONNECTIONS_SHARE", 10**6)  # This allows one connection per host.
    async with Libp2pTransport(SERVER).run() as server:
        async with client(2).run() as first:
            await first.connect(server.addresses()[0])
            await refuses(server, 3)
            assert server.figures().inbound_refused == {"host": 1}
        await until(lambda: server.figures().inbound_open == 0)
        async with client(3).run() as again:
            await again.connect(server.addresses()[0])


async def test_connection_attempts_are_rate_limited_per_host(
    bounded_host: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection_limits, "CONNECTIONS_PER_HOST", (0.001, 2))
    async with Libp2pTransport(SERVER).run() as server:
        for number in (2, 3):
            async with client(number).run() as one:
                await one.connect(server.addresses()[0])
        await refuses(server, 4)
        assert server.figures().inbound_refused == {"rate": 1}


async def test_a_silent_or_garbled_handshake_releases_its_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    async with Libp2pTransport(SERVER).run() as server:
        server._network.connection_config.inbound_upgrade_timeout = 0.2
        port = int(server.addresses()[0].split("/")[4])
        silent = await trio.open_tcp_stream("127.0.0.1", port)
        await until(lambda: server.figures().inbound_open == 1)
        await until(lambda: server.figures().inbound_open == 0)
        await silent.aclose()
        garbled = await trio.open_tcp_stream("127.0.0.1", port)
        await garbled.send_all(b"GET / HTTP/1.1\r\n\r\n" + bytes(1000))
        await until(lambda: server.figures().inbound_open == 0)
        await garbled.aclose()


async def test_a_draining_node_finishes_open_requests_and_refuses_connections() -> None:
    async with Libp2pTransport(SERVER).run() as server, client(2).run() as near:
        released = trio.Event()

        async def slow(_peer: bytes, payload: bytes) -> bytes:
            await released.wait()
            return payload

        server.serve("/slow", slow)
        node = await near.connect(server.addresses()[0])
        answers = []

        async def ask() -> None:
            answers.append(await near.request(node, "/slow", b"x", timeout_s=HANG_S))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await until(lambda: server.figures().streams_open == 1)
            nursery.start_soon(server.drain)
            await until(lambda: server.draining)
            await refuses(server, 3)
            released.set()
        assert answers == [b"x"]


async def test_streams_are_rate_limited_per_peer_and_protocol(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbound, "STREAMS_PER_PEER", {"/few": (0.001, 3)})
    async with Libp2pTransport(SERVER).run() as server, client(2).run() as near, client(3).run() as other:
        server.serve("/few", echo)
        server.serve("/many", echo)
        node = await near.connect(server.addresses()[0])
        for _ in range(3):
            assert await near.request(node, "/few", b"x", timeout_s=HANG_S) == b"x"
        with pytest.raises(PeerUnreachable):
            await near.request(node, "/few", b"x", timeout_s=HANG_S)
        assert await near.request(node, "/many", b"x", timeout_s=HANG_S) == b"x"
        await other.connect(server.addresses()[0])
        assert await other.request(node, "/few", b"x", timeout_s=HANG_S) == b"x"
        assert server.figures().streams_refused == {"rate": 1}
        served = server.figures().streams_served
        assert (served["/few"], served["/many"]) == (4, 1)


async def test_a_stream_flood_from_one_peer_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "STREAMS_OF_ANY_KIND_MAX", 24)

    async def hold(_stream: Stream) -> None:
        await trio.sleep_forever()

    async with Libp2pTransport(SERVER).run() as server, client(2).run() as rogue, client(3).run() as other:
        server.serve_stream("/hold", hold)
        server.serve("/echo", echo)
        await other.connect(server.addresses()[0])
        await rogue.connect(server.addresses()[0])
        for _ in range(24):
            with suppress(PeerUnreachable):
                await rogue.open_stream(SERVER.node_id, "/hold")
        assert await other.request(SERVER.node_id, "/echo", b"x", timeout_s=HANG_S) == b"x"


async def test_ping_state_is_dropped_for_disconnected_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "PEERS_REMEMBERED_MAX", 2)
    async with Libp2pTransport(SERVER).run() as server:
        pings = server._host.multiselect.handlers[PING_ID].__self__._inbound_streams
        for number in range(2, 6):
            async with client(number).run() as one:
                await one.connect(server.addresses()[0])
                stream = await one.open_raw(SERVER.node_id, PING_ID)
                await stream.write(bytes(32))
                assert await stream.read(32) == bytes(32)
        assert len(pings) == 2


@pytest.mark.parametrize(
    ("remote", "host"),
    [
        (("192.0.2.7", 5), "192.0.2.7"),
        (("::ffff:192.0.2.7", 5), "192.0.2.7"),
        (("2001:db8:1:2:3:4:5:6", 5), "2001:db8:1:2::/64"),
        (("fe80::1%eth0", 5), "fe80::/64"),
        (("::1", 5), "::1"),
        (("nonsense", 5), "unknown"),
        (None, "unknown"),
    ],
)
def test_hosts_are_counted_by_address_or_by_their_network(remote: tuple[str, int] | None, host: str) -> None:
    assert host_of(remote) == host
    assert is_own_machine(host) == (host == "::1")


async def test_a_banned_peer_has_no_connection_until_its_ban_ends() -> None:
    now_ms = [1_000_000_000_000]
    rogue = KeyPair(bytes([2]) * 32).node_id
    ban_list = bans.Bans(None, lambda: now_ms[0])
    async with Libp2pTransport(SERVER, bans=ban_list).run() as server, client(2).run() as near:
        node = await near.connect(server.addresses()[0])
        server.serve("/echo", echo)
        assert await near.request(node, "/echo", b"x", timeout_s=HANG_S) == b"x"
        server.ban(rogue)
        await until(lambda: not server.connected() and not near.connected())
        assert server.figures().banned == 1
        with pytest.raises(PeerUnreachable):
            await near.request(node, "/echo", b"x", timeout_s=HANG_S)
        server.learn(rogue, near.addresses())
        with pytest.raises(PeerUnreachable, match="is banned here"):
            await server.open_stream(rogue, "/echo")
    async with Libp2pTransport(SERVER, bans=ban_list).run() as again, client(2).run() as near:
        with pytest.raises(PeerUnreachable):
            await near.request(await near.connect(again.addresses()[0]), "/echo", b"x", timeout_s=HANG_S)
        await until(lambda: not again.connected())
        now_ms[0] += BAN_FIRST_MS
        await until(lambda: not near.connected())
        again.serve("/echo", echo)
        await near.connect(again.addresses()[0])
        assert await near.request(SERVER.node_id, "/echo", b"x", timeout_s=HANG_S) == b"x"
