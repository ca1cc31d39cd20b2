"""The gossip fast path, which validates, delivers and forwards a message in the task that read it.

The checks are py-libp2p's, in the same order: topics and duplicates first, then signatures, then validators. Features
that this network does not use are omitted: IDONTWANT (GossipSub 1.2), topic observers, peer scores and async
validators. There is also no queue for peers whose subscriptions are still unknown, since they are offered the recent
messages as soon as they subscribe.
"""

from __future__ import annotations

import time
from collections import deque
from typing import Any

import structlog
import trio
from libp2p.abc import IHost, INetStream
from libp2p.peer.id import ID
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.rpc_queue import RpcQueue
from libp2p.pubsub.validators import PUBSUB_SIGNING_PREFIX
from libp2p.utils import encode_varint_prefixed

from ...protocol.bounded_dict import count_down
from ...protocol.causes import shortened
from ...protocol.envelope.identity import verify
from ...protocol.errors import LocalError, RemoteError
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from ..host.connection import FastYamux
from ..host.reader import FrameReader
from ..limits.transport import (
    GOSSIP_CONTROL_QUEUE_MAX,
    GOSSIP_ENVELOPE_MAX_BYTES,
    GOSSIP_RETRY_S,
    GOSSIP_STREAMS_PER_PEER_MAX,
)
from ..peer_id import node_of_bytes
from .outbox import GossipOutbox
from .router import FloodingRouter, QuietPubsub
from .rpc_stream import RpcStream
from .seen import BoundedCache, SeenIds

_log = structlog.get_logger()
_RPCS_PER_STEP = 16
_SIGNED_PREFIX = PUBSUB_SIGNING_PREFIX.encode()


class FastRouter(FloodingRouter):
    """The GossipSub router with a size-limited message cache."""

    def __init__(self, **parameters: Any) -> None:
        super().__init__(**parameters)
        self.mcache = BoundedCache(self.mcache.window_size, self.mcache.history_size)


class FastPubsub(QuietPubsub):
    """A pubsub that reads through `_InboundStream` and writes through `GossipOutbox`."""

    def __init__(self, host: IHost, router: FastRouter) -> None:
        super().__init__(host, router, strict_signing=True)
        self._fast_router = router
        self._own_id = self.my_id
        self.seen_messages.stop()
        self.seen_messages = SeenIds(time.monotonic)  # type: ignore[assignment]
        self._inbound_counts: dict[ID, int] = {}
        self._outboxes: dict[ID, GossipOutbox] = {}

    def set_topic_validator(self, topic: str, validator: Any, is_async_validator: bool) -> None:
        """Register a validator, which must be synchronous."""
        if is_async_validator:
            raise LocalError("it must not be async", field="validator", fix="give a synchronous function")
        super().set_topic_validator(topic, validator, is_async_validator)

    async def push_msg(self, msg_forwarder: ID, msg: Any) -> None:
        """Publish our own message, or handle one that the library has read. If cancelled, nothing is sent."""
        await trio.lowlevel.checkpoint()
        if msg_forwarder == self._own_id:
            self.seen_messages.add(msg.from_id + msg.seqno)
            if self._validators_accept(msg_forwarder, msg):
                self._send(msg, None)
        else:
            self._handle_message(msg_forwarder, msg)

    # receiving

    async def continuously_read_stream(self, stream: INetStream) -> None:
        """Serve an inbound gossip stream until it ends. Raises RemoteError if the peer misbehaves."""
        connection = stream.muxed_conn
        if not isinstance(connection, FastYamux) or connection.reader is None:
            await super().continuously_read_stream(stream)
            return
        peer = connection.peer_id
        open_streams = self._inbound_counts.get(connection.peer_id, 0)
        if self.is_peer_blacklisted(peer):
            raise RemoteError("a banned peer opened a gossip stream")
        if open_streams >= GOSSIP_STREAMS_PER_PEER_MAX:
            await stream.reset()
            return
        self._inbound_counts[peer] = open_streams + 1
        inbound = _InboundStream(self, connection, connection.reader, stream)
        try:
            with connection.reader.sink(inbound.muxed, inbound.feed):
                await inbound.serve()
        finally:
            count_down(self._inbound_counts, peer)

    def take_rpc(self, peer: ID, rpc: Any) -> None:
        """Handle the messages and subscriptions of an RPC. The caller handles its control message."""
        for message in rpc.publish:
            try:
                self._handle_message(peer, message)
            except Exception as error:
                # The forwarder of a malformed message may be honest, so only the message is dropped.
                _log.warning("gossip_message_bad", peer=str(peer), cause=shortened(repr(error), 200))
        if len(rpc.subscriptions) <= self.max_subscriptions_per_rpc:
            for subscription in rpc.subscriptions:
                self.handle_subscription(peer, subscription)

    def _handle_message(self, peer: ID, message: Any) -> None:
        topics = self.subscribed_topics_receive
        message_id = message.from_id + message.seqno
        # [IGNORE] a topic to which this node is not subscribed
        if not any(topic in topics for topic in message.topicIDs):
            return
        # [IGNORE] a duplicate, or an echo of our own message
        if self.seen_messages.has(message_id) or message.from_id == self._own_id.to_bytes():
            return
        # [IGNORE] a banned forwarder or author
        if self.blacklisted_peers and not self.blacklisted_peers.isdisjoint((peer, ID(message.from_id))):
            return
        # [IGNORE] oversized metadata
        message.DiscardUnknownFields()
        if message.ByteSize() - len(message.data) > GOSSIP_ENVELOPE_MAX_BYTES:
            return
        # [IGNORE] an invalid signature; checked before the id is stored, so a forgery cannot block the original
        if not _has_valid_signature(message):
            return
        self.seen_messages.add(message_id)
        # [IGNORE/REJECT] as the topic's validator decides
        if self._validators_accept(peer, message):
            self._send(message, peer)

    def _validators_accept(self, forwarder: ID, message: Any) -> bool:
        return all(entry.validator(forwarder, message) for entry in self.get_msg_validators(message))

    # sending

    def _send(self, message: Any, forwarder: ID | None) -> None:
        message.ClearField("key")  # The author's id contains it, and the signature does not cover it.
        self._fast_router.mcache.put(message)
        rpc = rpc_pb2.RPC(publish=[message])
        if forwarder is None:
            # Repeat the subscription. A peer that missed it, or lost it with an old connection, would not reply.
            subscribed_topics = (topic for topic in message.topicIDs if topic in self.topic_ids)
            rpc.subscriptions.extend(rpc_pb2.RPC.SubOpts(subscribe=True, topicid=topic) for topic in subscribed_topics)
        frame = encode_varint_prefixed(rpc.SerializeToString())
        message_id = message.from_id + message.seqno
        for peer in self._fast_router.route(message.topicIDs, message_id, ID(message.from_id), forwarder):
            queue = self.peer_queues.get(peer)
            if isinstance(queue, GossipOutbox):
                queue.send(frame)
            elif queue is not None:  # its sending task is about to start
                queue.push(rpc)

    async def write_msg(self, stream: INetStream, rpc_msg: Any) -> bool:
        """Queue an RPC for sending. Returns False if it was dropped."""
        queue = self.peer_queues.get(stream.muxed_conn.peer_id)
        return queue is not None and queue.push(rpc_msg)

    async def handle_sending_messages(self, peer_id: ID, stream: INetStream, queue: RpcQueue) -> None:
        """Serve a peer's outbox until it is closed, and disconnect the peer if it stops reading."""
        if self.peer_queues.get(peer_id) is not queue:
            return  # the peer is gone, or a newer stream has replaced this one
        outbox = self.peer_queues[peer_id] = GossipOutbox(stream)
        if (previous_outbox := self._outboxes.get(peer_id)) is not None:
            previous_outbox.close()
        self._outboxes[peer_id] = outbox
        while (rpc := queue._queue.pop()) is not None:
            outbox.push(rpc)
        self.manager.run_task(outbox.close_with_stream)
        try:
            await outbox.serve()
        except trio.TooSlowError:
            _log.warning("gossip_peer_stalled", peer=str(peer_id), waiting=len(outbox), dropped=outbox.dropped)
            with trio.move_on_after(SHUTDOWN_TIMEOUT_S):
                await self.host.get_network().close_peer(peer_id)
        except Exception as error:
            # The library has many exception types for a broken stream.
            _log.info("gossip_stream_ended", peer=str(peer_id), cause=shortened(repr(error), 200))
        finally:
            outbox.close()
            if self._outboxes.get(peer_id) is outbox:
                del self._outboxes[peer_id]
        if not stream.muxed_conn.is_closed:  # the peer has reset our stream: it may do so again at once
            await trio.sleep(GOSSIP_RETRY_S)
        if self.peer_queues.get(peer_id) is outbox:
            self._handle_dead_peer(peer_id)  # opens another stream when there is another connection


class _InboundStream:
    """Processes one inbound gossip stream.

    `feed` runs in the connection's reader task, never raises, and handles at most _RPCS_PER_STEP RPCs. The stream's own
    task handles the rest, yielding between batches, and the peer's window is not reopened until it has caught up. That
    task also handles control messages, from a bounded queue.
    """

    def __init__(self, pubsub: FastPubsub, connection: FastYamux, reader: FrameReader, stream: Any) -> None:
        self._pubsub = pubsub
        self._connection = connection
        self._reader = reader
        self.muxed = stream.muxed_stream
        self._peer = connection.peer_id
        self._rpcs = RpcStream(pubsub.max_inbound_rpc_size)
        self._has_backlog = False
        self._unreleased_bytes = 0
        self._control: deque[Any] = deque()
        self._error: Exception | None = None
        self.dropped = 0

    def feed(self, data: bytes) -> None:
        """Handle the RPCs that `data` completes, now or in a later step."""
        if self._error is None:
            self._unreleased_bytes += len(data)
            self._rpcs.add(data)
            if not self._has_backlog:
                self._step()

    def _step(self) -> None:
        try:
            for _ in range(_RPCS_PER_STEP):
                raw = self._rpcs.take()
                if raw is None:
                    self._has_backlog = False
                    window_bytes = self._unreleased_bytes
                    self._unreleased_bytes = 0
                    self._reader.release_window(self.muxed, window_bytes)
                    return
                rpc = rpc_pb2.RPC.FromString(raw)
                self._pubsub.take_rpc(self._peer, rpc)
                if rpc.HasField("control"):
                    self._queue_control(rpc)
        except Exception as error:
            # Bad input ends this stream, but not the connection's other streams.
            self._error = error
            self._wake()
            return
        if not self._has_backlog:
            self._has_backlog = True
            self._wake()

    async def serve(self) -> None:
        """Handle control messages and any backlog until the stream ends. Re-raises an error from `feed`."""
        stream_id = self.muxed.stream_id
        muxed = self.muxed
        router = self._pubsub._fast_router
        while True:
            event = self._connection.stream_events.get(stream_id)
            while self._control:
                await router.handle_rpc(self._control.popleft(), self._peer)
            if self._error is not None:
                raise self._error
            if self._has_backlog:
                await trio.lowlevel.checkpoint()
                self._step()
                continue
            if event is None or muxed.recv_closed or muxed.closed or muxed.reset_received:
                return
            await event.wait()
            if self._connection.stream_events.get(stream_id) is event:
                self._connection.stream_events[stream_id] = trio.Event()

    def _queue_control(self, rpc: Any) -> None:
        if len(self._control) >= GOSSIP_CONTROL_QUEUE_MAX:
            if not self.dropped:
                _log.warning("gossip_control_flood", peer=str(self._peer))
            self.dropped += 1
            return
        self._control.append(rpc_pb2.RPC(control=rpc.control))
        self._wake()

    def _wake(self) -> None:
        if (event := self._connection.stream_events.get(self.muxed.stream_id)) is not None:
            event.set()


def _has_valid_signature(message: Any) -> bool:
    """Return whether the message is signed by the ed25519 key in its author's id."""
    author = node_of_bytes(message.from_id)
    if author is None:
        return False
    signed = rpc_pb2.Message(
        data=message.data, topicIDs=message.topicIDs, from_id=message.from_id, seqno=message.seqno
    ).SerializeToString()
    return verify(author, _SIGNED_PREFIX + signed, message.signature)
