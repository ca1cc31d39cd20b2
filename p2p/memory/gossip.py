"""GossipSub in memory, with the rules of the libp2p router (`gossip/spreading.py`).

Every frame that the real router would send is reported to the network's `traffic` at its real size. To save time, a
copy that another one would overtake is counted but not delivered. Subscriptions, grafts and prunes take effect at once
and without backoff, and the recent messages that a new subscriber is sent are only counted.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any

import trio

from ...protocol.ports.transport import GossipMessage
from ...protocol.units import NodeId
from ..gossip.spreading import PendingOffers, peers_to_graft
from ..limits.transport import (
    GOSSIP_HEARTBEAT_S,
    GOSSIP_OFFER_AFTER_S,
    GOSSIP_REPLAYED_HEARTBEATS,
    GOSSIP_RESUBSCRIBE_S,
    GOSSIP_STEADY_ROUNDS,
)
from . import framing
from .network import Link, MemoryNetwork

_HEARTBEAT_PHASES = 8
"""Nodes share this many heartbeat times, which saves wake-ups. The IHAVEs of nodes in one phase cross on the wire."""
_REPLAYED_S = (GOSSIP_REPLAYED_HEARTBEATS - 0.5) * GOSSIP_HEARTBEAT_S  # the latest heartbeat is half over on average


@dataclass(slots=True, eq=False)
class _Flood:
    """A message in flight, with its earliest arrival time at each node and the routers that have received it.

    Nodes therefore need no cache of seen messages.
    """

    author: NodeId
    topic: str
    data: bytes
    frame: bytes
    arrivals: dict[NodeId, float] = field(default_factory=dict)
    received_by: set[MemoryRouter] = field(default_factory=set)


@dataclass(slots=True)
class _Topic:
    """A joined topic. `mesh` is a cache, and `recent` has the latest messages with their times."""

    subscribers: list[NodeId] = field(default_factory=list)
    grafted: list[NodeId] = field(default_factory=list)
    mesh: list[NodeId] | None = None
    recent: deque[tuple[float, _Flood]] = field(default_factory=deque)


class MemoryRouter:
    """One node's gossip.

    `deliver` validates a message and returns whether to forward it. `serves` says whether a peer may be sent anything,
    and is None if all may.
    """

    def __init__(
        self,
        network: MemoryNetwork[Any],
        node_id: NodeId,
        deliver: Callable[[GossipMessage], bool],
        serves: Callable[[NodeId], bool] | None,
    ) -> None:
        self._network = network
        self._node_id = node_id
        self._deliver = deliver
        self._serves = serves
        self._peers: dict[NodeId, tuple[MemoryRouter, Link[Any]]] = {}
        self._topics: dict[str, _Topic] = {}
        self._offers = PendingOffers[_Flood, NodeId]()
        self._phase_s = node_id[-1] % _HEARTBEAT_PHASES * GOSSIP_HEARTBEAT_S / _HEARTBEAT_PHASES
        self._resubscribe_at_s = 0.0
        self._previous_state = set[NodeId](), set[str]()
        self._steady_rounds = 0

    # the mesh

    def add_peer(self, remote: MemoryRouter, link: Link[Any]) -> None:
        self._peers[remote._node_id] = remote, link
        self._count_subscriptions([remote._node_id], self._topics)
        for topic in remote._topics:
            self._on_subscriber(remote._node_id, topic)

    def remove_peer(self, node: NodeId) -> None:
        remote, _ = self._peers.pop(node)
        for topic in remote._topics:
            self._update_mesh(topic)

    def join(self, topic: str) -> None:
        self._topics[topic] = _Topic()
        self._count_subscriptions(self._peers, [topic])
        self._update_mesh(topic)
        for remote, _ in self._peers.values():
            remote._on_subscriber(self._node_id, topic)

    def leave(self, topic: str) -> None:
        for node in self._mesh(topic):
            self._count_control(node, topic, framing.prune_size(topic))
        del self._topics[topic]
        self._count_subscriptions(self._peers, [topic])
        for remote, _ in self._peers.values():
            remote._update_mesh(topic)

    def grafted_peers(self) -> set[NodeId]:
        """Return the peers that this node has chosen for the mesh of any topic."""
        return {node for state in self._topics.values() for node in state.grafted}

    def _on_subscriber(self, node: NodeId, topic: str) -> None:
        if topic in self._topics:
            self._update_mesh(topic)
            if self._served([node]):
                self._count_replay(node, topic)

    def _update_mesh(self, topic: str) -> None:
        state = self._topics.get(topic)
        if state is None:
            return
        previous_grafts = state.grafted
        state.subscribers = self._find_subscribers(topic)
        state.grafted = peers_to_graft(state.subscribers, topic, self._node_id, bytes)
        state.mesh = None
        for node in state.subscribers:
            if (node in state.grafted) != (node in previous_grafts):
                size = framing.graft_size(topic) if node in state.grafted else framing.prune_size(topic)
                self._count_control(node, topic, size)
                self._peers[node][0]._topics[topic].mesh = None

    def _find_subscribers(self, topic: str) -> list[NodeId]:
        return [node for node, (remote, _) in self._peers.items() if topic in remote._topics]

    def _mesh(self, topic: str) -> list[NodeId]:
        """Return the peers to forward to, which are those where either side has grafted the other."""
        state = self._topics[topic]
        if state.mesh is None:
            state.mesh = [
                node
                for node in state.subscribers
                if node in state.grafted or self._node_id in self._peers[node][0]._topics[topic].grafted
            ]
        return state.mesh

    def _served(self, nodes: Iterable[NodeId]) -> Iterable[NodeId]:
        return nodes if self._serves is None else list(filter(self._serves, nodes))

    # messages

    def publish(self, topic: str, data: bytes) -> bool:
        """Send a message to all connected subscribers, and return whether there are any."""
        now_s = trio.current_time()
        size = framing.message_size(topic, len(data))
        flood = _Flood(self._node_id, topic, data, _padded(data, size), received_by={self})
        if topic in self._topics:
            size += framing.subscription_size(topic)
            self._remember(flood, now_s)
        subscribers = self._find_subscribers(topic)
        self._send(flood, subscribers, _padded(data, size), now_s)
        if now_s >= self._resubscribe_at_s:  # Providers publish more often than this, so it needs no timer.
            self._resubscribe_at_s = (now_s // GOSSIP_RESUBSCRIBE_S + 1) * GOSSIP_RESUBSCRIBE_S
            self._count_resubscription()
        return bool(subscribers)

    def _send(self, flood: _Flood, nodes: list[NodeId], frame: bytes, now_s: float) -> None:
        """Count a copy for each node, and deliver it to those that would not receive it sooner by another path."""
        own_id = self._node_id
        network = self._network
        for node in self._served(nodes):
            kind = "duplicate"
            earliest_s = flood.arrivals.get(node, math.inf)
            if earliest_s > now_s and not network.lost():
                arrival_s = now_s + network.gossip_delay_s(own_id, node)
                if arrival_s < earliest_s:
                    kind = "gossip"
                    flood.arrivals[node] = arrival_s
                    remote, link = self._peers[node]
                    network.post(arrival_s, partial(remote._receive, flood, own_id, link))
            network.traffic(kind, own_id, node, flood.topic, frame)

    def _receive(self, flood: _Flood, forwarder: NodeId, link: Link[Any]) -> None:
        if self in flood.received_by or not link.alive:
            return
        flood.received_by.add(self)
        topic = flood.topic
        if not self._deliver(GossipMessage(topic, flood.author, forwarder, flood.data)):
            return
        now_s = trio.current_time()
        sources = (forwarder, flood.author)
        recipients = [node for node in self._mesh(topic) if node not in sources]
        self._send(flood, recipients, flood.frame, now_s)
        self._remember(flood, now_s)
        holders = {*sources, *recipients}
        if not holders.issuperset(self._topics[topic].subscribers):
            if not self._offers:
                self._plan_heartbeat(now_s)
            self._offers.add(topic, flood, holders, now_s)

    def _remember(self, flood: _Flood, now_s: float) -> None:
        recent = self._topics[flood.topic].recent
        recent.append((now_s, flood))
        while recent[0][0] < now_s - _REPLAYED_S:
            recent.popleft()

    # control messages

    def _plan_heartbeat(self, now_s: float) -> None:
        """Wake up at the first heartbeat that can offer a message of `now_s`. An idle router has no heartbeats."""
        beats = (now_s + GOSSIP_OFFER_AFTER_S - self._phase_s) // GOSSIP_HEARTBEAT_S + 1
        self._network.post(self._phase_s + beats * GOSSIP_HEARTBEAT_S, self._send_offers)

    def _send_offers(self) -> None:
        own_id = self._node_id
        now_s = trio.current_time()
        topics = self._topics
        offers = self._offers.take(lambda topic: topics[topic].subscribers if topic in topics else (), now_s)
        if self._offers:
            self._plan_heartbeat(now_s)
        for node in self._served(offers):
            remote, link = self._peers[node]
            for topic, floods in offers[node].items():
                self._count_control(node, topic, framing.ihave_size(topic, len(floods)))
                if remote._phase_s != self._phase_s:
                    remote._offers.record_holder(topic, floods, own_id)
                if missing := [flood for flood in floods if remote not in flood.received_by]:
                    self._post(node, link, partial(remote._on_ihave, missing, self, link))

    def _on_ihave(self, floods: list[_Flood], holder: MemoryRouter, link: Link[Any]) -> None:
        topic = floods[0].topic
        missing = [flood for flood in floods if self not in flood.received_by]
        if missing and topic in self._topics:
            self._count_control(holder._node_id, topic, framing.iwant_size(len(missing)))
            self._post(holder._node_id, link, partial(holder._on_iwant, missing, self, link))

    def _on_iwant(self, floods: list[_Flood], remote: MemoryRouter, link: Link[Any]) -> None:
        size = sum(framing.message_size(flood.topic, len(flood.data)) for flood in floods)
        self._network.traffic("gossip", self._node_id, remote._node_id, floods[0].topic, _padded(b"", size))
        for flood in floods:
            if remote not in flood.received_by:
                self._post(remote._node_id, link, partial(remote._receive, flood, self._node_id, link))

    def _post(self, node: NodeId, link: Link[Any], action: Callable[[], None]) -> None:
        """Run `action` after the delay to `node`, unless the frame is lost or the link breaks."""
        if not self._network.lost():
            arrival_s = trio.current_time() + self._network.gossip_delay_s(self._node_id, node)
            self._network.post(arrival_s, lambda: action() if link.alive else None)

    def _count_replay(self, node: NodeId, topic: str) -> None:
        """Count what a new subscriber gets: our own recent messages, the others' ids, and those that it requests."""
        remote, _ = self._peers[node]
        since_s = trio.current_time() - _REPLAYED_S
        floods = [flood for at_s, flood in self._topics[topic].recent if at_s >= since_s]
        own_floods = [flood for flood in floods if flood.author == self._node_id]
        requested = [flood for flood in floods if flood.author != self._node_id and remote not in flood.received_by]
        if offered_count := len(floods) - len(own_floods):
            self._count_control(node, topic, framing.ihave_size(topic, offered_count))
        if requested:
            remote._count_control(self._node_id, topic, framing.iwant_size(len(requested)))
        for flood in (*own_floods, *requested):
            self._network.traffic("duplicate", self._node_id, node, topic, flood.frame)

    def _count_resubscription(self) -> None:
        """Count one round of `keep_announcing_topics`, which skips most rounds while peers and topics are unchanged."""
        state = set(self._peers), set(self._topics)
        self._steady_rounds = self._steady_rounds + 1 if state == self._previous_state else 0
        self._previous_state = state
        if self._steady_rounds % GOSSIP_STEADY_ROUNDS == 0:
            self._count_subscriptions(self._peers, self._topics)

    def _count_subscriptions(self, nodes: Iterable[NodeId], topics: Iterable[str]) -> None:
        if size := sum(map(framing.subscription_size, topics)):
            for node in nodes:
                self._count_control(node, "", size)

    def _count_control(self, node: NodeId, topic: str, rpc_size: int) -> None:
        self._network.traffic("control", self._node_id, node, topic, _control_frame(rpc_size))


@lru_cache(maxsize=1024)
def _control_frame(rpc_size: int) -> bytes:
    return _padded(b"", rpc_size)


def _padded(data: bytes, rpc_size: int) -> bytes:
    """Return `data`, padded with zeros to the size of its frame."""
    return data.ljust(framing.frame_size(rpc_size), b"\0")
