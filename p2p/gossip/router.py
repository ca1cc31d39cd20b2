"""Changes to py-libp2p's pubsub and router that apply with and without the fast path."""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import structlog
import trio
from libp2p.peer.id import ID
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.pubsub import Pubsub

from ...common.ticks import next_tick
from ..admission.buckets import Buckets
from ..limits.transport import (
    GOSSIP_BACKOFFS_MAX,
    GOSSIP_JOINS_PER_PEER,
    GOSSIP_RESUBSCRIBE_S,
    GOSSIP_STEADY_ROUNDS,
    TOPIC_MAX_CHARS,
)
from .spreading import PendingOffers, peers_to_graft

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
        disconnects from it. That is rare, so most rounds are skipped while the peers and topics stay the same.
        """
        previous_state = None
        steady_rounds = 0
        while True:
            await trio.sleep(GOSSIP_RESUBSCRIBE_S)
            hello = self.get_hello_packet()
            queues = tuple(self.peer_queues.values())
            steady_rounds = steady_rounds + 1 if (hello, queues) == previous_state else 0
            previous_state = hello, queues
            if steady_rounds % GOSSIP_STEADY_ROUNDS == 0:
                for queue in queues:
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

    `spreading.py` replaces the library's upkeep of the mesh, which grafts two more peers at every heartbeat while all
    scores are equal, and offers each id up to 18 times.
    """

    def __init__(self, **parameters: Any) -> None:
        super().__init__(**parameters)
        self.grafted: dict[str, set[ID]] = {}  # the part of each mesh that this node has chosen
        self._secret = secrets.token_bytes(16)
        self._offers = PendingOffers[bytes, ID]()

    def route(self, topics: Iterable[str], message_id: bytes, author: ID, forwarder: ID | None) -> set[ID]:
        """Return a message's recipients: all subscribers if it is our own (no forwarder), and otherwise the mesh.

        A heartbeat offers it to the other subscribers.
        """
        if forwarder is None:
            return {peer for topic in topics for peer in self._subscribers(topic)}
        recipients = set[ID]()
        for topic in topics:
            recipients.update(self.mesh.get(topic, ()))
            self._offers.add(topic, message_id, {author, forwarder, *recipients}, trio.current_time())
        return recipients - {author, forwarder}

    async def join(self, topic: str) -> None:
        self.mesh.setdefault(topic, set())
        await self._graft(topic)

    async def leave(self, topic: str) -> None:
        await super().leave(topic)
        self.grafted.pop(topic, None)

    async def on_peer_subscribed(self, peer_id: ID, topic: str) -> None:
        if topic in self.mesh:
            await self._graft(topic)

    async def send_recent_messages(self, peer_id: ID, topic: str) -> None:
        """Send a new subscriber our own recent messages, and offer the others, which it has usually received."""
        if self.pubsub is None or peer_id not in self.pubsub.peers:
            return
        offered_ids = []
        for message_id in self.mcache.window(topic):
            message = self.mcache.get(message_id)
            if message is not None and ID(message.from_id) == self.pubsub.my_id:
                self.send_rpc(peer_id, rpc_pb2.RPC(publish=[message]))
            else:
                offered_ids.append(message_id)
        if offered_ids:
            await self._offer(topic, offered_ids, peer_id)

    async def handle_graft(self, graft_msg: Any, sender_peer_id: ID) -> None:
        """Accept any graft of a joined topic. It gets the peer no more than it could request by IWANT."""
        if graft_msg.topicID in self.mesh:
            self.mesh[graft_msg.topicID].add(sender_peer_id)
        else:
            await self._prune(graft_msg.topicID, sender_peer_id)

    async def handle_ihave(self, ihave_msg: Any, sender_peer_id: ID) -> None:
        self._offers.record_holder(ihave_msg.topicID, ihave_msg.messageIDs, sender_peer_id)
        await super().handle_ihave(ihave_msg, sender_peer_id)

    async def heartbeat(self) -> None:
        """Update the meshes and offer new messages, until cancelled. Sending only queues, so a round never yields."""
        await trio.sleep(self.heartbeat_initial_delay)
        while True:
            for topic, mesh in self.mesh.items():
                chosen_peers = await self._graft(topic)
                for peer in (self.grafted[topic] - chosen_peers) & mesh:
                    mesh.remove(peer)
                    await self._prune(topic, peer)
                self.grafted[topic] = chosen_peers
            for peer, ids_by_topic in self._offers.take(self._subscribers, trio.current_time()).items():
                for topic, message_ids in ids_by_topic.items():
                    await self._offer(topic, message_ids, peer)
            self.mcache.shift()
            if self.scorer is not None:
                self.scorer.on_heartbeat()
            self._periodic_security_cleanup()
            self._prune_idontwant_entries()
            await next_tick(self.heartbeat_interval)

    def _subscribers(self, topic: str) -> Iterable[ID]:
        return () if self.pubsub is None else self.pubsub.peer_topics.get(topic, ())

    async def _graft(self, topic: str) -> set[ID]:
        """Choose this node's mesh peers, graft those that are missing, and return the choice."""
        subscribers = [peer for peer in self._subscribers(topic) if peer in self.peer_protocol]
        in_backoff = {peer for peer in subscribers if self._check_back_off(peer, topic)}
        chosen_peers = set(peers_to_graft(subscribers, topic, self._secret, ID.to_bytes, in_backoff))
        self.grafted.setdefault(topic, set()).update(chosen_peers)
        for peer in chosen_peers - self.mesh[topic]:
            self.mesh[topic].add(peer)
            await self.emit_graft(topic, peer)
        return chosen_peers

    async def _offer(self, topic: str, message_ids: list[bytes], peer: ID) -> None:
        ihave = rpc_pb2.ControlIHave(topicID=topic, messageIDs=message_ids)
        await self.emit_control_message(rpc_pb2.ControlMessage(ihave=[ihave]), peer)

    async def _prune(self, topic: str, peer: ID) -> None:
        """Send a PRUNE with the short backoff, since the peer may have chosen this node too and must then come back."""
        await self.emit_prune(topic, peer, do_px=False, is_unsubscribe=True)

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
        is_own = self.pubsub is not None and msg_forwarder == self.pubsub.my_id
        return self.route(topic_ids, msg_id or b"", origin, None if is_own else msg_forwarder)
