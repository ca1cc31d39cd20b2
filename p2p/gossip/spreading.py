"""Decides which peers get a message itself (the mesh), and which only its id (IHAVE). See docs/adr/0031.

The libp2p router and the simulator's router share these rules.

IDONTWANT is not used. It is no faster than messages of this size, so it would cross the copy that it should prevent.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable
from hashlib import blake2s
from typing import Generic, TypeVar

from ..limits.transport import GOSSIP_CONTROL_IDS_MAX, GOSSIP_FEW_PEERS, GOSSIP_GRAFTS, GOSSIP_OFFER_AFTER_S

Peer = TypeVar("Peer", bound=Hashable)
MessageId = TypeVar("MessageId", bound=Hashable)


def peers_to_graft(
    subscribers: Collection[Peer],
    topic: str,
    secret: bytes,
    peer_bytes: Callable[[Peer], bytes],
    unavailable: Collection[Peer] = (),
) -> list[Peer]:
    """Return the subscribers that a node grafts. Its mesh also holds all peers that graft it.

    The choice does not depend on the order in which peers came, so two meshes merge after a network partition. Peers
    cannot compute it without the node's `secret`.
    """
    candidates = [peer for peer in subscribers if peer not in unavailable]
    if len(subscribers) <= GOSSIP_FEW_PEERS:
        return candidates
    prefix = secret + topic.encode()
    return sorted(candidates, key=lambda peer: blake2s(prefix + peer_bytes(peer)).digest())[:GOSSIP_GRAFTS]


class PendingOffers(Generic[MessageId, Peer]):
    """The messages that wait for a heartbeat, each with its arrival time and the peers that are known to have it.

    Every other subscriber is offered the id once. A message therefore reaches each node that has a path of honest
    peers to its author, whatever the mesh does.
    """

    def __init__(self) -> None:
        self._messages: dict[str, dict[MessageId, tuple[float, set[Peer]]]] = {}

    def __bool__(self) -> bool:
        return bool(self._messages)

    def add(self, topic: str, message_id: MessageId, holders: set[Peer], now_s: float) -> None:
        """Record a message, unless the topic already has more than peers would read in one IHAVE."""
        messages = self._messages.setdefault(topic, {})
        if len(messages) < GOSSIP_CONTROL_IDS_MAX:
            messages[message_id] = now_s, holders

    def record_holder(self, topic: str, message_ids: Iterable[MessageId], peer: Peer) -> None:
        """Record that `peer` has offered these messages itself."""
        if messages := self._messages.get(topic):
            for message_id in messages.keys() & message_ids:
                _, holders = messages[message_id]
                holders.add(peer)

    def take(
        self, subscribers: Callable[[str], Iterable[Peer]], now_s: float
    ) -> dict[Peer, dict[str, list[MessageId]]]:
        """Return the ids to offer, by peer and topic, and forget them."""
        offers: dict[Peer, dict[str, list[MessageId]]] = {}
        for topic, messages in list(self._messages.items()):
            due_ids = [message_id for message_id, (at_s, _) in messages.items() if at_s + GOSSIP_OFFER_AFTER_S <= now_s]
            due_messages = [(message_id, messages.pop(message_id)[1]) for message_id in due_ids]
            for peer in subscribers(topic):
                if message_ids := [message_id for message_id, holders in due_messages if peer not in holders]:
                    offers.setdefault(peer, {})[topic] = message_ids
            if not messages:
                del self._messages[topic]
        return offers
