"""Fuzz targets for the stream readers: gossip, yamux, requests, blobs and RPC responses.

The readers are the real ones, and only the socket below them is scripted. See targets.py.
"""

from __future__ import annotations

from cyxnode.p2p.patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p
from cyxnode.protocol.network_policy import NetworkPolicy

# isort: split

from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import cache
from types import SimpleNamespace
from typing import Any
from unittest import mock

import trio
from google.protobuf.message import DecodeError
from libp2p.stream_muxer.exceptions import MuxedStreamError
from libp2p.stream_muxer.yamux import yamux
from trio.testing import MockClock

from cyxnode.ledger.client.json_rpc import JsonRpc
from cyxnode.ledger.client.transport import HttpResponse
from cyxnode.p2p.gossip import fast as fast_pubsub
from cyxnode.p2p.gossip.gossip import Gossip
from cyxnode.p2p.gossip.rpc_stream import RpcStream
from cyxnode.p2p.host.host import build_host, libp2p_id
from cyxnode.p2p.host.reader import HEADER, FrameReader
from cyxnode.p2p.limits.transport import (
    GOSSIP_ANSWER_MAX_BYTES,
    GOSSIP_CACHE_MAX_BYTES,
    GOSSIP_CONTROL_ENTRIES_MAX,
    GOSSIP_CONTROL_IDS_MAX,
    GOSSIP_SEEN_IDS_MAX,
    REQUEST_MAX_BYTES,
    TOPIC_MAX_CHARS,
)
from cyxnode.p2p.patches.gossip import _truncate_control
from cyxnode.p2p.store.store import memory_store
from cyxnode.p2p.streams import requests
from cyxnode.p2p.streams.frame_cutter import Signal, framed
from cyxnode.p2p.streams.frames import FramedStream
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import cid_of, leaf_of
from cyxnode.protocol.errors import CyxError, PeerUnreachable, RemoteError
from cyxnode.protocol.limits.shared import RESPONSE_MAX_BYTES
from cyxnode.protocol.messages.deal import DataAnswer, DataStatus
from cyxnode.protocol.ports.transport import GossipVerdict
from cyxnode.protocol.units import JobId
from cyxnode.scheduler.data.service import DataService
from cyxnode.simulation.world.clock import VirtualClock
from support.network.gossip_world import TOPIC, key

PEER = key(5).node_id
RPC_MAX_BYTES = 1 << 20


class Script:
    """A byte stream that returns `data` in chunks of `size` bytes and then ends."""

    broken = False

    def __init__(self, data: bytes, size: int) -> None:
        self._data = data
        self._size = size

    async def read(self, count: int) -> bytes:
        chunk = self._data[: min(count, self._size)]
        self._data = self._data[min(count, self._size) :]
        return chunk

    async def write(self, data: bytes) -> None:
        """Discard the data."""

    async def close_write(self) -> None:
        """Do nothing."""

    release = reset = close_write


def _stream(data: bytes) -> FramedStream:
    """Return a stream of `data[1:]`, whose read size the first byte selects."""
    return FramedStream(PEER, Script(data[1:], 1 + (data[0] if data else 0)))


def _run(action: Callable[[], Awaitable[Any]], *errors: type[Exception]) -> Any:
    """Run an async action. Return its result, or None if it raises one of `errors`, whose message must be short."""

    async def contained() -> Any:
        try:
            return await action()
        except errors as error:
            assert len(str(error)) < 1_000
            return None

    return trio.run(contained, clock=MockClock(autojump_threshold=0))


def answer(data: bytes) -> None:
    """Any response gives a bounded payload, RemoteError or PeerUnreachable."""

    async def opened(_node: Any, _protocol: str) -> FramedStream:
        return _stream(data)

    response = _run(lambda: requests.ask(opened, PEER, "/p", b"?", 5.0), RemoteError, PeerUnreachable)
    assert response is None or len(response) <= RESPONSE_MAX_BYTES


def question(data: bytes) -> None:
    """Any request reaches the handler with a bounded size, or ends the stream."""

    sizes = []  # an assertion in the handler would count as its failure, and only break the stream

    async def handler(_peer: Any, payload: bytes) -> bytes:
        sizes.append(len(payload))
        return payload

    _run(lambda: requests.answer(_stream(data), "/p", handler), CyxError)
    assert all(size <= REQUEST_MAX_BYTES for size in sizes)


BLOB = b"four" * 3
JOB = JobId(bytes([7]) * 32)
HONEST = key(6).node_id
CID = cid_of(BLOB)
_LATER_MS = 2**50


def giving(size: int) -> bytes:
    """Return the stream of a peer that serves BLOB and declares `size` as its length."""
    answer = codec.encode(DataAnswer(given=DataStatus.GRANTED, size=size))
    return b"\xff" + framed(answer) + framed(leaf_of(BLOB)) + framed(BLOB) + Signal.END.value


def blob(data: bytes) -> None:
    """A fetch succeeds from an honest source whatever another one sends, and serving raises only CyxError."""

    async def opened(node: Any, _protocol: str) -> FramedStream:
        return _stream(giving(len(BLOB)) if node == HONEST else data)

    async def find(*_nodes: Any) -> None:
        """Skip peer discovery."""

    async def fetch() -> bytes:
        transport = SimpleNamespace(open_stream=opened)
        clock = VirtualClock()
        wire: Any = SimpleNamespace(transport=transport, me=key(1).node_id, clock=clock, find=find)
        wire.policy = NetworkPolicy()
        service = DataService(wire, memory_store(1 << 20, clock))
        return await service.fetch(CID, [PEER, HONEST], job=JOB, max_bytes=4096)

    async def serve() -> None:
        wire: Any = SimpleNamespace(clock=VirtualClock())
        server = DataService(wire, memory_store(1 << 20, wire.clock))
        await server.store.put(BLOB, until_ms=_LATER_MS)
        server.grant(CID, [PEER], job=JOB, until_ms=_LATER_MS)
        await server.serve(_stream(data))

    assert _run(fetch) == BLOB
    _run(serve, CyxError)


@cache
def _gossip() -> Any:
    """The real pubsub of a host that does not run, and which has joined TOPIC."""

    async def build() -> Any:
        host, _ = build_host(key(1), (), fast=True)
        gossip = Gossip(host, lambda _node: None, fast=True)
        gossip._subscriptions.open(TOPIC, lambda _message: GossipVerdict.ACCEPT).__enter__()
        gossip._pubsub.set_topic_validator(TOPIC, gossip._validate, False)
        gossip._pubsub.subscribed_topics_receive[TOPIC] = mock.Mock()
        gossip._pubsub._manager = SimpleNamespace(is_running=False)
        return gossip._pubsub

    return trio.run(build)


def gossip(data: bytes) -> None:
    """A gossip stream is processed with bounded state, and raises only errors that end the stream.

    An odd first byte disables the signature check, so that the code behind it is fuzzed too.
    """
    odd, size = (data[0] % 2 == 1, 1 + data[0] // 2) if data else (False, 1)
    pubsub = _gossip()
    stream = RpcStream(RPC_MAX_BYTES)

    async def feed() -> None:
        for start in range(1, len(data), size):
            stream.add(data[start : start + size])
            try:
                for raw in iter(stream.take, None):
                    rpc = fast_pubsub.rpc_pb2.RPC.FromString(raw)
                    pubsub.take_rpc(libp2p_id(PEER), rpc)
                    _check_control(_truncate_control(rpc.control, {TOPIC}, pubsub.router.mcache))
            except (RemoteError, DecodeError):
                return
            assert len(stream) <= RPC_MAX_BYTES + 10

    errors: list[Any] = []
    with (
        mock.patch.object(fast_pubsub, "_has_valid_signature", lambda _message: True) if odd else nullcontext(),
        mock.patch.object(fast_pubsub._log, "warning", lambda *_words, **facts: errors.append(facts)),
    ):
        trio.run(feed)
    assert not errors, f"a message raised: {errors}"
    assert pubsub.seen_messages.length() <= GOSSIP_SEEN_IDS_MAX
    assert pubsub.router.mcache._bytes <= GOSSIP_CACHE_MAX_BYTES
    assert all(len(topic) <= TOPIC_MAX_CHARS for topic in pubsub.peer_topics)
    pubsub._forget_all_subscriptions(libp2p_id(PEER))


def _check_control(control: Any) -> None:
    assert max(len(control.graft), len(control.prune), len(control.ihave)) <= GOSSIP_CONTROL_ENTRIES_MAX
    assert sum(len(one.messageIDs) for one in control.ihave) <= GOSSIP_CONTROL_IDS_MAX
    requested_ids = [name for one in control.iwant for name in one.messageIDs]
    assert len(set(requested_ids)) == len(requested_ids) <= GOSSIP_ANSWER_MAX_BYTES
    assert not any(one.peers for one in control.prune)


class _Muxed:
    """The part of a yamux stream that FrameReader uses. It enforces the receive window as our libp2p patch does."""

    def __init__(self, stream_id: int) -> None:
        self.stream_id = stream_id
        self.send_window = 1 << 18
        self._left = 1 << 18

    @property
    def recv_window(self) -> int:
        return self._left

    @recv_window.setter
    def recv_window(self, value: int) -> None:
        self._left = value
        if value < 0:
            raise MuxedStreamError("the peer ignored the window")


def frame_reader(data: bytes) -> None:
    """Plain yamux frames go to their streams and others to the library, with bounded buffers at any read size."""
    size = data[0] + 1 if data else 1
    data = data[1:]
    connection: Any = SimpleNamespace(
        streams={number: _Muxed(number) for number in (1, 2, 3)},
        stream_buffers={number: bytearray() for number in (1, 2)},
        stream_events=defaultdict(lambda: SimpleNamespace(set=lambda: None)),
    )
    sink = bytearray()
    session: Any = SimpleNamespace(_drain=lambda _count: b"")
    reader = FrameReader(connection, session, None, bytes)  # type: ignore[arg-type]
    reader._sinks[3] = sink.extend
    foreign = 0
    for start in range(0, len(data), size):
        reader._plaintext += data[start : start + size]
        reader._handle_frames()
        while reader._library_frame_is_next and len(reader._plaintext) >= HEADER.size:
            reader._library_frame_is_next = False
            _, kind, flags, _, length = HEADER.unpack(reader._consume(HEADER.size))
            foreign += 1
            assert flags or kind not in (yamux.TYPE_DATA, yamux.TYPE_WINDOW_UPDATE) or length > 1 << 16
            if kind == yamux.TYPE_DATA:
                return  # its body is the library's, read by `read`
            reader._handle_frames()
        assert len(reader._plaintext) <= 2 * yamux.MAX_MESSAGE_SIZE + HEADER.size + size
    buffered_bytes = len(sink) + sum(map(len, connection.stream_buffers.values()))
    assert buffered_bytes <= len(data) and all(
        len(one) <= 1 << 18 for one in (sink, *connection.stream_buffers.values())
    )


_ANSWER: dict[str, bytes] = {"body": b"", "first": b""}


class _Answering:
    async def post(self, body: bytes) -> HttpResponse:
        genesis = b'{"result": "11111111111111111111111111111111"}'
        return HttpResponse(200, genesis if b"getGenesisHash" in body and _ANSWER["first"] else _ANSWER["body"])


_RPC_CALLS: tuple[Callable[[JsonRpc], Awaitable[Any]], ...] = (
    lambda rpc: rpc.get_account(bytes(32)),
    lambda rpc: rpc.get_accounts([bytes(32), bytes(32)]),
    lambda rpc: rpc.get_program_accounts(bytes(32), tag=1, size=8),
    lambda rpc: rpc.time(),
    lambda rpc: rpc.genesis_hash(),
    lambda rpc: rpc.rent(100),
    lambda rpc: rpc.latest_blockhash(),
    lambda rpc: rpc.blockhash_expired(SimpleNamespace(value=bytes(32), slot=5)),  # type: ignore[arg-type]
    lambda rpc: rpc.send(b"transaction"),
    lambda rpc: rpc.status("1" * 64),
    lambda rpc: rpc.prioritization_fees([bytes(32)]),
    lambda rpc: rpc.signatures(bytes(32), limit=5),
    lambda rpc: rpc.transaction("1" * 64),
    lambda rpc: rpc.slot_ms(),
    lambda rpc: rpc.simulate(b"transaction"),
)


def rpc_answer(data: bytes) -> None:
    """Any RPC response to any call gives a value or a CyxError."""
    _ANSWER["body"] = data[1:]
    call = _RPC_CALLS[data[0] % len(_RPC_CALLS)] if data else _RPC_CALLS[0]
    _ANSWER["first"] = data[:1] if call is not _RPC_CALLS[4] else b""  # reads ask for the genesis hash first
    _run(lambda: call(JsonRpc(_Answering(), "server")), CyxError)
