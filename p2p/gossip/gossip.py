"""Broadcasts messages to all subscribers of a topic, with libp2p's GossipSub.

Each node passes a message on to a few peers, so a buyer reaches a whole pool without a connection to every provider. A
topic's validator decides first: ACCEPT forwards the message, IGNORE drops it, and REJECT also counts towards a ban of
the peer that forwarded it.

py-libp2p's validators return only a bool, so rejections are counted here. Messages are delivered from the validator,
where the forwarder is still known. A node's own messages are neither validated nor delivered. The library's spam filter
is off, because it drops messages silently; `rates.py` has our limits.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import structlog
import trio
from libp2p.abc import IHost
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID
from libp2p.pubsub.gossipsub import PROTOCOL_ID_V11
from libp2p.tools.anyio_service import background_trio_service

from ...protocol.limits.shared import GOSSIP_MESSAGE_MAX_BYTES, SHUTDOWN_TIMEOUT_S
from ...protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict
from ...protocol.units import NodeId
from ..host.host import node_of
from ..limits.transport import GOSSIP_GRAFTS, GOSSIP_HEARTBEAT_S, GOSSIP_REPLAYED_HEARTBEATS
from ..peer_id import node_of_bytes
from .fast import FastPubsub, FastRouter
from .router import FloodingRouter, QuietPubsub
from .subscriptions import Misbehaviour, TopicSubscriptions, check_message

_log = structlog.get_logger()


class Gossip:
    """Publishes and subscribes to topics for one host.

    `on_ban` is called synchronously with a forwarder that must be banned. Set `fast` if the host's connections use the
    fast path.
    """

    def __init__(self, host: IHost, on_ban: Callable[[NodeId], None], *, fast: bool = False) -> None:
        self._on_ban = on_ban
        self._own_id = host.get_id()
        self._subscriptions = TopicSubscriptions()
        self.misbehaviour = Misbehaviour()
        self._router: FloodingRouter
        self._pubsub: QuietPubsub
        if fast:
            fast_router = FastRouter(**_router_parameters())
            self._router = fast_router
            self._pubsub = FastPubsub(host, fast_router)
        else:
            self._router = FloodingRouter(**_router_parameters())
            self._pubsub = QuietPubsub(host, self._router, strict_signing=True)
        # Sequence numbers identify messages, so they must not repeat after a restart within the same second.
        self._pubsub.counter = time.time_ns()

    @asynccontextmanager
    async def run(self) -> AsyncIterator[None]:
        """Serve while the context is open; the host must be running."""
        async with background_trio_service(self._pubsub), background_trio_service(self._router):
            await self._pubsub.wait_until_ready()
            self._pubsub.manager.run_task(self._pubsub.keep_announcing_topics)
            yield

    @asynccontextmanager
    async def subscribe(self, topic: str, validator: GossipValidator) -> AsyncIterator[None]:
        """Join a topic while the context is open."""
        with self._subscriptions.open(topic, validator):
            self._pubsub.set_topic_validator(topic, self._validate, False)
            try:
                await self._pubsub.subscribe(topic)
                yield
            finally:
                self._pubsub.remove_topic_validator(topic)
                if self._pubsub.manager.is_running:
                    with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
                        await self._pubsub.unsubscribe(topic)

    async def publish(self, topic: str, data: bytes) -> None:
        """Gossip `data`. A topic that no connected peer has joined is logged, since the message may reach nobody."""
        check_message(topic, data)
        subscriber_count = len(self._pubsub.peer_topics.get(topic, ()))
        await self._pubsub.publish(topic, data)
        if not subscriber_count:
            _log.debug("gossip_unheard", topic=topic, peers=len(self._pubsub.peers))

    def mesh_peers(self) -> set[NodeId]:
        """Return the peers that this node has chosen for any mesh. Anybody can become one of the other mesh peers."""
        return {node for mesh in self._router.grafted.values() for peer in mesh if (node := node_of(peer)) is not None}

    def _validate(self, forwarder: ID, message: Any) -> bool:
        if forwarder == self._own_id:
            return True
        author = node_of_bytes(message.from_id)
        sender = node_of(forwarder)
        if author is None or sender is None or author == node_of(self._own_id):
            return False
        if len(message.topicIDs) != 1 or len(message.data) > GOSSIP_MESSAGE_MAX_BYTES:
            return self._reject(sender)
        verdict = self._subscriptions.judge(GossipMessage(message.topicIDs[0], author, sender, message.data))
        if verdict is GossipVerdict.REJECT:
            return self._reject(sender)
        return verdict is GossipVerdict.ACCEPT

    def _reject(self, forwarder: NodeId) -> bool:
        if self.misbehaviour.count(forwarder):
            self._on_ban(forwarder)
        return False


def _router_parameters() -> dict[str, Any]:
    return {
        "protocols": [TProtocol(PROTOCOL_ID_V11)],
        **dict.fromkeys(("degree", "degree_low", "degree_high"), GOSSIP_GRAFTS),  # required, but unused
        "gossip_window": GOSSIP_REPLAYED_HEARTBEATS,
        "heartbeat_interval": GOSSIP_HEARTBEAT_S,
        "prune_back_off": 5,
        "unsubscribe_back_off": 1,
        "spam_protection_enabled": False,
        "eclipse_protection_enabled": False,
        "adaptive_gossip_enabled": False,
    }
