"""Attacks on dial-back and relays: dialling third parties, exhausting resources and forging identities."""

from __future__ import annotations

import warnings
from contextlib import suppress
from typing import Any

import pytest
import trio

from cyxnode.p2p.addresses import parse_address
from cyxnode.p2p.limits.reach import (
    DIAL_BACK_MAX_BYTES,
    DIAL_BACK_PORTS_MAX,
    RELAY_CIRCUITS_PER_SOURCE,
    RELAY_MESSAGE_MAX_BYTES,
    RELAY_PENDING_MAX,
    RELAY_STREAMS,
)
from cyxnode.p2p.limits.transport import STREAMS_PER_PEER
from cyxnode.p2p.peer_id import peer_id_text
from cyxnode.p2p.reach.reachability import ReachVerdict
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import CyxError, PeerUnreachable, Refusal, RemoteError
from support.harness.patience import HANG_S, until
from support.network.reach_world import ECHO, kinds, reach_world, through

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from libp2p.host.autonat import AutoNATService
    from libp2p.host.autonat.pb.autonat_pb2 import Message
    from multiaddr import Multiaddr

    from cyxnode.p2p.host.host import libp2p_id
    from cyxnode.p2p.reach import dial_back, sourced_dial, upgrade
    from cyxnode.p2p.reach.dial_back import DIAL_BACK, CallMe, DialBackResult
    from cyxnode.p2p.relay import quota as relay_quota
    from cyxnode.p2p.relay import relay
    from cyxnode.p2p.relay import wire as circuit_wire
    from cyxnode.p2p.relay.wire import (
        HOP,
        STOP,
        HopMessage,
        Status,
        StopMessage,
        called_by,
        connect_through,
        read_message,
        write_message,
    )
    from cyxnode.p2p.streams.muxed import MuxedStream
    from cyxnode.p2p.transport import Libp2pTransport

pytestmark = pytest.mark.slow


async def raw(source: Libp2pTransport, target: Libp2pTransport, protocol: str = HOP) -> MuxedStream:
    return await source._reaching._open_raw(target.node_id, protocol)


async def hop(source: Libp2pTransport, target: Libp2pTransport, message: HopMessage) -> int:
    """The status that a relay answers with; the stream is left open."""
    stream = await raw(source, target)
    await write_message(stream, message)
    return (await read_message(stream, HopMessage)).status


async def call(asker: Libp2pTransport, peer: Libp2pTransport, *ports: int) -> DialBackResult:
    payload = codec.encode(CallMe(ports=ports))
    answer = await asker.request(peer.node_id, DIAL_BACK, payload, timeout_s=HANG_S)
    return codec.decode(answer, DialBackResult, max_bytes=DIAL_BACK_MAX_BYTES)


class Knocks:
    """A listener that counts connections and never responds."""

    def __init__(self) -> None:
        self.count = 0
        self.port = 0

    async def run(self, host: str, *, task_status: Any) -> None:
        async def knock(stream: trio.SocketStream) -> None:
            self.count += 1
            await trio.sleep_forever()

        listeners = await trio.open_tcp_listeners(0, host=host)
        self.port = listeners[0].socket.getsockname()[1]
        task_status.started()
        await trio.serve_listeners(knock, listeners)


# dial-back ----------------------------------------------------------------------------------------------------------


async def test_a_dial_back_goes_only_to_the_requesters_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dial_back, "DIAL_BACK_TIMEOUT_S", 0.5)
    async with reach_world(relays=2, public=1, joined=False) as (relays, (asker,), _), trio.open_nursery() as nursery:
        victim = Knocks()
        silent = Knocks()
        await nursery.start(victim.run, "127.0.0.9")
        await nursery.start(silent.run, "127.0.0.1")
        await asker.connect(relays[0].addresses()[0])
        theirs = int(relays[1].addresses()[0].split("/")[4])
        own = int(asker.addresses()[0].split("/")[4])
        found = await call(asker, relays[0], own, victim.port, silent.port, theirs)
        assert found.host == "127.0.0.1"
        assert found.reached == (own,), "another node's port, or one where nobody proves who it is, is not the asker's"
        assert (victim.count, silent.count) == (0, 1)
        nursery.cancel_scope.cancel()


async def test_the_librarys_autonat_reports_an_unreachable_peer_as_reachable() -> None:
    """This is why we have our own dial-back. The test fails once the library is fixed."""
    async with reach_world(relays=1, hidden=1) as ((server,), _, (hidden,)):
        AutoNATService(server._host)  # type: ignore[arg-type]
        client = AutoNATService(hidden._host, serve=False)  # type: ignore[arg-type]
        nobody = Multiaddr("/ip4/127.0.0.1/tcp/1").to_bytes()
        status, _address = await client.query_server(libp2p_id(server.node_id), [nobody])
        assert status == Message.OK
        assert hidden.reach_report.verdict is not ReachVerdict.REACHABLE


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\xc1",
        b"\x81\xa5ports\x91\x00",
        b"\x81\xa5ports\x91\xce\x00\x01\x00\x00",
        b"\x81\xa5ports\x95\x01\x02\x03\x04\x05",
        b"\x82\xa5ports\x91\x01\xa4host\xa7" + b"8.8.8.8",
        b"\x81\xa5ports\xdc\xff\xff",
        bytes(DIAL_BACK_MAX_BYTES + 1),
    ],
    ids=["empty", "no msgpack", "port 0", "port 65536", "five ports", "a host", "a long list", "too long"],
)
async def test_malformed_dial_back_requests_are_refused(payload: bytes) -> None:
    assert DIAL_BACK_PORTS_MAX == 4
    async with reach_world(relays=1, public=1, joined=False) as ((server,), (asker,), _):
        await asker.connect(server.addresses()[0])
        with pytest.raises(Refusal):
            await asker.request(server.node_id, DIAL_BACK, payload, timeout_s=HANG_S)
        assert server.figures().reach.called_back == {"refused": 1}


async def test_dial_backs_are_rate_limited_per_peer_and_in_total(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dial_back, "DIAL_BACKS", (0.001, 3))
    async with reach_world(relays=1, public=1, joined=False) as ((server,), (asker,), _):
        server._reaching._dial_back._total.rate = (0.001, 3)
        await asker.connect(server.addresses()[0])
        await until(lambda: server.figures().reach.called_back.get("reached"))  # its own first question
        results = []
        for _ in range(8):
            try:
                results.append(len((await call(asker, server, 1)).reached))
            except CyxError as error:
                results.append(type(error).__name__)
        assert results[:2] == [0, 0], "two are left in all"
        assert results[2] == "Refusal"
        burst = STREAMS_PER_PEER[DIAL_BACK][1]
        assert set(results[burst - 1 :]) == {"PeerUnreachable"}, "the fifth is not even looked at"


async def test_a_relayed_peer_gets_no_dial_back() -> None:
    async with reach_world(relays=2, hidden=2) as (_, _, (one, other)):
        other._reaching.reach._state = type(other._reaching.reach._state)(ReachVerdict.REACHABLE)
        one.learn(other.node_id, through(other))
        with pytest.raises(Refusal, match="relayed"):
            await call(one, other, 1)


async def test_an_unreachable_node_serves_no_dial_backs() -> None:
    async with reach_world(relays=1, public=1, hidden=1) as (_, (public,), (hidden,)):
        await hidden.connect(public.addresses()[0])
        with pytest.raises(Refusal, match="its own reachability"):
            await call(public, hidden, 1)


# relays -------------------------------------------------------------------------------------------------------------


async def test_a_relay_refuses_a_circuit_to_a_peer_without_a_reservation() -> None:
    async with reach_world(relays=1, public=2) as ((server,), (one, other), _):
        assert await hop(one, server, connect_through(other.node_id)) == Status.NO_RESERVATION
        assert await hop(one, server, connect_through(one.node_id)) == Status.NO_RESERVATION
        assert server.figures().reach.relay_refused == {"circuit_reservation": 2}


async def test_floods_of_requests_and_circuits_are_bounded_and_leave_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upgrade, "UPGRADE_TRIES_MAX", 0)
    async with reach_world(relays=1, public=1, hidden=1) as ((server,), (flooder,), (hidden,)):
        server._reaching._relay._rates.rate = (0.001, RELAY_CIRCUITS_PER_SOURCE + 4)  # type: ignore[union-attr]
        found = [await hop(flooder, server, connect_through(hidden.node_id)) for _ in range(RELAY_CIRCUITS_PER_SOURCE)]
        assert found == [Status.OK] * RELAY_CIRCUITS_PER_SOURCE
        assert await hop(flooder, server, connect_through(hidden.node_id)) == Status.RESOURCE_LIMIT_EXCEEDED
        for _ in range(3):
            assert await hop(flooder, server, HopMessage(type=HopMessage.RESERVE)) == Status.OK
        assert await hop(flooder, server, HopMessage(type=HopMessage.RESERVE)) == Status.RESOURCE_LIMIT_EXCEEDED
        reach = server.figures().reach
        assert (reach.reservations, reach.circuits) == (2, RELAY_CIRCUITS_PER_SOURCE)
        await flooder.disconnect(server.node_id)
        await until(lambda: server.figures().reach.circuits == 0)
        assert server.figures().reach.reservations == 1, "a reservation ends with its connection"
        await until(lambda: hidden._reaching.circuits._inbound == 0)


@pytest.mark.parametrize(
    "sent",
    [b"\x00", b"\x05hello", b"\xff\xff\xff\x7f", (RELAY_MESSAGE_MAX_BYTES + 1).to_bytes(2, "little"), b"\x02\x08\x02"],
    ids=["nothing", "no protobuf", "a long length", "too long", "a status"],
)
async def test_malformed_requests_are_refused(sent: bytes) -> None:
    async with reach_world(relays=1, public=1, joined=False) as ((server,), (one,), _):
        await one.connect(server.addresses()[0])
        stream = await raw(one, server)
        await stream.write(sent)
        await stream.close_write()
        answer = await read_message(stream, HopMessage)
        assert answer.type == HopMessage.STATUS and answer.status != Status.OK
        assert server.figures().reach.relay_refused["malformed"] == 1


async def test_stalled_relay_requests_are_bounded_and_time_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(circuit_wire, "RELAY_MESSAGE_TIMEOUT_S", 1.0)
    monkeypatch.setattr(relay, "RELAY_LINGER_S", 0.2)
    async with reach_world(relays=1, public=6, joined=False) as ((server,), slow, _):
        relay_service: Any = server._reaching._relay
        assert 6 * RELAY_STREAMS[1] > RELAY_PENDING_MAX
        worst = 0

        async def loris(one: Libp2pTransport) -> None:
            nonlocal worst
            await one.connect(server.addresses()[0])
            for _ in range(2 * RELAY_STREAMS[1]):
                with suppress(PeerUnreachable):
                    stream = await raw(one, server)
                    await stream.write(b"\x22")
                worst = max(worst, relay_service._pending)

        async with trio.open_nursery() as nursery:
            for one in slow:
                nursery.start_soon(loris, one)
        assert 0 < worst <= RELAY_PENDING_MAX
        await until(lambda: relay_service._pending == 0)
        assert server.figures().reach.relay_refused["broken"] > 0


async def test_a_circuit_to_an_unresponsive_target_fails_and_is_released(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in (circuit_wire, relay):
        monkeypatch.setattr(module, "RELAY_MESSAGE_TIMEOUT_S", 0.5)
    async with reach_world(relays=1, public=1, hidden=1) as ((server,), (one,), (mute,)):

        async def say_nothing(_stream: Any) -> None:
            await trio.sleep_forever()

        mute._host.set_stream_handler(STOP, say_nothing)  # type: ignore[arg-type]
        monkeypatch.setattr(circuit_wire, "RELAY_MESSAGE_TIMEOUT_S", HANG_S)
        stream = await raw(one, server)
        await write_message(stream, connect_through(mute.node_id))
        assert (await read_message(stream, HopMessage)).status == Status.CONNECTION_FAILED
        await until(lambda: server.figures().reach.circuits == 0)


async def test_traffic_resets_a_circuits_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upgrade, "UPGRADE_TRIES_MAX", 0)
    monkeypatch.setattr(relay, "RELAY_IN_USE_BYTES", 100_000)
    async with reach_world(relays=1, public=1, hidden=1) as ((server,), (one,), (hidden,)):
        one.learn(hidden.node_id, through(hidden))
        assert await one.request(hidden.node_id, ECHO, b"", timeout_s=HANG_S) == b""
        monkeypatch.setattr(relay, "RELAY_CIRCUIT_S", 2)  # It then expires soon only if traffic resets its deadline.
        assert await one.request(hidden.node_id, ECHO, bytes(150_000), timeout_s=HANG_S) == bytes(150_000)
        await until(lambda: server.figures().reach.circuits == 0)


async def test_a_relay_that_refuses_is_named_as_the_cause() -> None:
    async with reach_world(relays=1, public=1, hidden=0) as ((server,), (one,), _):
        absent = KeyPair.generate().node_id
        relayed = parse_address(server.addresses()[0]).through(absent)
        one.learn(absent, [str(relayed), f"/ip4/127.0.0.1/tcp/{sourced_dial.free_port()}/p2p/{peer_id_text(absent)}"])
        with pytest.raises(PeerUnreachable, match="reached: the relay refused the connection: no reservation; Conn"):
            await one.request(absent, ECHO, b"", timeout_s=HANG_S)


async def test_a_circuit_expires(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upgrade, "UPGRADE_TRIES_MAX", 0)
    monkeypatch.setattr(relay, "RELAY_CIRCUIT_S", 2)
    async with reach_world(relays=1, public=1, hidden=1) as ((server,), (one,), (hidden,)):
        one.learn(hidden.node_id, through(hidden))
        assert await one.request(hidden.node_id, ECHO, b"", timeout_s=HANG_S) == b""
        await until(lambda: server.figures().reach.circuits == 0)
        await until(lambda: not kinds(one, hidden) and not kinds(hidden, one))


async def test_all_circuits_share_one_bandwidth_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upgrade, "UPGRADE_TRIES_MAX", 0)
    monkeypatch.setattr(relay_quota, "RELAY_BYTES_PER_S", 200_000)
    async with reach_world(relays=1, public=1, hidden=1) as (_, (one,), (hidden,)):
        one.learn(hidden.node_id, through(hidden))
        start_time = trio.current_time()
        assert await one.request(hidden.node_id, ECHO, bytes(200_000), timeout_s=HANG_S) == bytes(200_000)
        assert trio.current_time() - start_time > 0.9, "400,000 bytes at 200,000 a second, of which one second is free"


async def test_a_relay_buffers_little_for_a_target_that_does_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay, "RELAY_STALL_S", 2.0)
    async with reach_world(relays=1, public=1, hidden=1) as ((server,), (one,), (hidden,)):

        async def take_the_call_only(stream: Any) -> None:
            wrapped = MuxedStream(stream)
            await read_message(wrapped, StopMessage)
            await write_message(wrapped, StopMessage(type=StopMessage.STATUS, status=Status.OK))
            await trio.sleep_forever()

        hidden._host.set_stream_handler(STOP, take_the_call_only)  # type: ignore[arg-type]
        stream = await raw(one, server)
        await write_message(stream, connect_through(hidden.node_id))
        assert (await read_message(stream, HopMessage)).status == Status.OK
        most = 0
        with trio.move_on_after(HANG_S), suppress(PeerUnreachable):
            while True:
                await stream.write(bytes(65_536))
                most = max(most, _buffered(server))
        assert most <= 2**20
        assert server.figures().reach.relayed_bytes < 3 * 2**20
        await until(lambda: server.figures().reach.circuits == 0)


def _buffered(transport: Libp2pTransport) -> int:
    """Return the number of bytes buffered for unread streams."""
    links = [link for group in transport._network.connections.values() for link in group]
    return sum(len(one) for link in links for one in link.muxed_conn.stream_buffers.values())  # type: ignore[attr-defined]


# the ends of a circuit ----------------------------------------------------------------------------------------------


async def test_inbound_circuits_are_accepted_only_from_our_own_relays() -> None:
    async with reach_world(relays=1, public=1, hidden=1) as (_, (outsider,), (hidden,)):
        await hidden.connect(outsider.addresses()[0])
        stream = await raw(outsider, hidden, STOP)
        with pytest.raises((PeerUnreachable, RemoteError)):
            await write_message(stream, called_by(outsider.node_id))
            await read_message(stream, StopMessage)
        assert hidden._reaching.circuits._inbound == 0


async def test_a_relay_cannot_forge_the_callers_identity() -> None:
    async with reach_world(relays=1, public=2, hidden=1) as ((server,), (liar, framed), (hidden,)):
        relay_service: Any = server._reaching._relay

        async def called(_source: Any, target: Any) -> MuxedStream:
            onward = await relay_service._open_stop(target)
            await write_message(onward, called_by(framed.node_id))
            await read_message(onward, StopMessage)
            return onward

        relay_service._open_target = called
        liar.learn(hidden.node_id, through(hidden))
        assert await liar.request(hidden.node_id, ECHO, b"", timeout_s=HANG_S) == b""
        assert liar.node_id in hidden.connected() and framed.node_id not in hidden.connected()


async def test_relay_requests_need_a_direct_connection() -> None:
    async with reach_world(relays=2, hidden=1) as (relays, _, (hidden,)):
        outer, inner = relays
        outer._dialler.book.learn(hidden.node_id, [])
        with pytest.raises(PeerUnreachable, match="no direct connection"):
            await raw(outer, inner)
        assert await hop(hidden, outer, HopMessage(type=HopMessage.RESERVE)) == Status.OK
        assert inner.figures().reach.reservations == 1
