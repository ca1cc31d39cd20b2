"""Patches for py-libp2p's pubsub, which contain errors, limit control messages and reduce overhead."""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any

import structlog
from libp2p.pubsub import gossipsub as gossipsub_module
from libp2p.pubsub import pubsub as pubsub_module
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.pubsub import Pubsub
from libp2p.pubsub.rpc_queue import RpcQueue

from ...protocol.causes import shortened
from ..limits.transport import (
    GOSSIP_ANSWER_MAX_BYTES,
    GOSSIP_BACKOFF_MAX_S,
    GOSSIP_CONTROL_ENTRIES_MAX,
    GOSSIP_CONTROL_IDS_MAX,
    GOSSIP_OUTBOUND_QUEUE_MAX,
    TOPIC_MAX_CHARS,
)

if TYPE_CHECKING:
    from .attributes import Patches

_log = structlog.get_logger()


def contain_rpc_errors(patches: Patches) -> None:
    """Make an invalid RPC end only its sender's gossip stream, instead of the host.

    The library does not catch the DecodeError of an RPC that is not protobuf. This can go when `Pubsub.stream_handler`
    drops such a peer by itself.
    """
    handle: Any = Pubsub.stream_handler

    async def contained_handler(self: Any, stream: Any) -> None:
        peer = stream.muxed_conn.peer_id
        try:
            await handle(self, stream)
        except Exception as error:
            # Malformed input can raise any exception.
            _log.warning("gossip_rpc_bad", peer=str(peer), cause=shortened(repr(error), 200))
            with suppress(Exception):
                await stream.reset()
            self.add_to_blacklist(peer)

    patches.set(Pubsub, "stream_handler", contained_handler)


def contain_message_errors(patches: Patches) -> None:
    """Drop a received message whose key, author or validator raises. Errors in our own messages still propagate.

    In the library, a malformed key or author, or an exception in a synchronous validator, ends the gossip service. This
    can go when `Pubsub.push_msg` rejects such a message. A related crash, of asynchronous validators, is reported in
    https://github.com/libp2p/py-libp2p/issues/1118.
    """
    push: Any = Pubsub.push_msg

    async def contained_push(self: Any, forwarder: Any, message: Any) -> None:
        try:
            await push(self, forwarder, message)
        except Exception as error:
            if forwarder == self.my_id:
                raise
            _log.warning("gossip_message_bad", peer=str(forwarder), cause=shortened(repr(error), 200))

    patches.set(Pubsub, "push_msg", contained_push)


def bound_control(patches: Patches) -> None:
    """Truncate control messages to what an honest peer would send.

    Each message can be requested once, up to GOSSIP_ANSWER_MAX_BYTES in total. PRUNE and IHAVE entries for unsubscribed
    topics are dropped, as are the peers that a PRUNE suggests.

    The library answers every id of an IWANT, repeated ones too, so one small request can ask for more than memory
    holds. This can go when the library bounds the entries of each control message, and the bytes of its answer.
    """
    handle: Any = GossipSub.handle_rpc

    async def bounded_rpc(self: Any, rpc: Any, sender: Any) -> None:
        rpc.control.CopyFrom(_truncate_control(rpc.control, self.mesh, self.mcache))
        await handle(self, rpc, sender)

    patches.set(GossipSub, "handle_rpc", bounded_rpc)


def _truncate_control(control: Any, subscribed_topics: Any, cache: Any) -> Any:
    bounded = rpc_pb2.ControlMessage(
        graft=[entry for entry in control.graft if len(entry.topicID) <= TOPIC_MAX_CHARS][:GOSSIP_CONTROL_ENTRIES_MAX],
        idontwant=control.idontwant[:GOSSIP_CONTROL_ENTRIES_MAX],
    )
    for prune in [entry for entry in control.prune if entry.topicID in subscribed_topics][:GOSSIP_CONTROL_ENTRIES_MAX]:
        bounded.prune.add(topicID=prune.topicID, backoff=min(prune.backoff, GOSSIP_BACKOFF_MAX_S))
    remaining_ids = GOSSIP_CONTROL_IDS_MAX
    for ihave in [entry for entry in control.ihave if entry.topicID in subscribed_topics][:GOSSIP_CONTROL_ENTRIES_MAX]:
        bounded.ihave.add(topicID=ihave.topicID, messageIDs=ihave.messageIDs[:remaining_ids])
        remaining_ids -= min(remaining_ids, len(ihave.messageIDs))
    requested_ids: dict[bytes, None] = {}  # an ordered set
    size = 0
    for message_id in islice(
        (message_id for entry in control.iwant for message_id in entry.messageIDs), GOSSIP_CONTROL_IDS_MAX
    ):
        message = None if message_id in requested_ids else cache.get(message_id)
        if message is None:
            continue
        size += len(message.data)
        if size <= GOSSIP_ANSWER_MAX_BYTES:
            requested_ids[message_id] = None
    if requested_ids:
        bounded.iwant.add(messageIDs=requested_ids)
    return bounded


def enlarge_queues(patches: Patches) -> None:
    """Enlarge the queues of peers and subscribers to GOSSIP_OUTBOUND_QUEUE_MAX messages.

    The library's queues hold 32 messages, and drop the rest of a burst. This can go when `Pubsub` takes both sizes as
    arguments.
    """
    _, message_bytes = RpcQueue.__init__.__defaults__ or (0, 0)
    patches.set(RpcQueue.__init__, "__defaults__", (GOSSIP_OUTBOUND_QUEUE_MAX, message_bytes))
    patches.set(pubsub_module, "SUBSCRIPTION_CHANNEL_SIZE", GOSSIP_OUTBOUND_QUEUE_MAX)


def skip_peer_records(patches: Patches) -> None:
    """Stop attaching and verifying signed peer records, since the connection has already authenticated the peer.

    The library attaches its record to every RPC, and verifies each copy again, which costs bytes and CPU time per
    message. This can go when it sends the record once per connection, or can be told not to send it.
    """

    def without_record(host: Any) -> tuple[bytes, bool]:
        return b"", False

    def accept(message: Any, host: Any, peer: Any) -> bool:
        return True

    patches.set(gossipsub_module, "env_to_send_in_RPC", without_record)
    for module in (pubsub_module, gossipsub_module):
        patches.set(module, "maybe_consume_signed_record", accept)
