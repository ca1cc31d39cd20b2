"""Changes to py-libp2p's pubsub and router that apply with and without the fast path."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import structlog
import trio
from libp2p.peer.id import ID
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.pubsub import Pubsub

from ..admission.buckets import Buckets
from ..limits.transport import (
    GOSSIP_BACKOFFS_MAX,
    GOSSIP_JOINS_PER_PEER,
    GOSSIP_RESUBSCRIBE_S,
    TOPIC_MAX_CHARS,
)

_log = structlog.get_logger()


class QuietPubsub(Pubsub):
    """A pubsub that bypasses the library's delivery queue, and limits peers' subscriptions."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._joins = Buckets[ID](GOSSIP_JOINS_PER_PEER)

    def notify_subscriptions(self, publish_message: Any) -> None:
        """Do nothing, since the validator has already delivered the message."""

    def handle_subscription(self, origin_id: ID, sub_message: Any) -> None:
        """Record a peer's subscription change, unless the topic name is too long.

        New subscriptions are rate-limited, because each makes this node resend the topic's recent messages.
        """
        if len(sub_message.topicid) > TOPIC_MAX_CHARS:
            return
        if sub_message.subscribe and origin_id in self.peer_topics.get(sub_message.topicid, ()):
            return  # peers repeat their subscription with every message that they publish
        if sub_message.subscribe and not self._joins.take(origin_id, trio.current_time()):
            _log.info("gossip_joins_too_many", peer=str(origin_id))
            return
        super().handle_subscription(origin_id, sub_message)

    async def _handle_new_peer(self, peer_id: ID) -> None:
        """Greet a peer and then resend our subscriptions, in case one was added while the greeting was written."""
        was_known = peer_id in self.peers
        await super()._handle_new_peer(peer_id)
        queue = self.peer_queues.get(peer_id)
        if queue is not None and not was_known:
            queue.push(self.get_hello_packet())

    async def keep_announcing_topics(self) -> None:
        """Periodically resend our subscriptions, until cancelled.

        The library sends them once per connection, but a peer forgets them when another process with our key
        disconnects from it.
        """
        while True:
            await trio.sleep(GOSSIP_RESUBSCRIBE_S)
            hello = self.get_hello_packet()
            for queue in tuple(self.peer_queues.values()):
                queue.push(hello)

    async def _teardown_if_connected(self, peer_id: ID) -> None:
        """Forget a banned peer. The library's version fails if the peer disconnects at the same moment."""
        stream = self.peers.pop(peer_id, None)
        queue = self.peer_queues.pop(peer_id, None)
        self._forget_all_subscriptions(peer_id)
        self.router.remove_peer(peer_id)
        if queue is not None:
            queue.close()
        if stream is not None:
            with suppress(Exception):
                await stream.reset()


class FloodingRouter(GossipSub):
    """The library's router, which floods what we publish ourselves (GossipSub 1.1, "flood publishing").

    Peers refuse to be grafted for seconds after a prune: a node that leaves a topic and comes back would meanwhile have
    an empty mesh, and what it publishes would reach nobody. What others publish is forwarded along the mesh alone.
    """

    def _add_back_off(self, peer: ID, topic: str, is_unsubscribe: bool, backoff_duration: int = 0) -> None:
        """Record a graft backoff, and limit their number. The library removes one only on seeing its peer again."""
        super()._add_back_off(peer, topic, is_unsubscribe, backoff_duration)
        backoffs = self.back_off[topic]
        if len(backoffs) > GOSSIP_BACKOFFS_MAX:
            now_s = int(time.time())
            for expired_peer in [other_peer for other_peer, until_s in backoffs.items() if until_s <= now_s]:
                del backoffs[expired_peer]
            while len(backoffs) > GOSSIP_BACKOFFS_MAX:
                del backoffs[next(iter(backoffs))]

    def _get_peers_to_send(
        self, topic_ids: Iterable[str], msg_forwarder: ID, origin: ID, msg_id: bytes | None = None
    ) -> Iterable[ID]:
        if self.pubsub is None or msg_forwarder != self.pubsub.my_id:
            return super()._get_peers_to_send(topic_ids, msg_forwarder, origin, msg_id)
        return {peer for topic in topic_ids for peer in self.pubsub.peer_topics.get(topic, ())}
