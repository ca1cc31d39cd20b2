"""Rate limits for gossip: token buckets per forwarder, and per author and kind of topic.

- Messages beyond a forwarder's limit are dropped without validation.
- Messages beyond an author's limit are neither delivered nor forwarded, so a flood stops at the author's neighbours.
  Only accepted messages are charged, so replaying old ones cannot use up an author's tokens.
- An author that directly sends GOSSIP_ABUSE times its limit is penalised as for invalid messages. A forwarder is never
  penalised for another author's rate, since it cannot know our counts.
- A message costs one token per record, or more if its records are large.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.limits.shared import GOSSIP_RECORDS_MAX
from ...protocol.ports.transport import GossipMessage, GossipVerdict
from ...protocol.units import NodeId
from ..admission.buckets import Buckets
from ..limits.transport import (
    GOSSIP_ABUSE,
    GOSSIP_PER_AUTHOR,
    GOSSIP_PER_AUTHOR_ELSEWHERE,
    GOSSIP_PER_FORWARDER,
    GOSSIP_RECORD_BYTES,
)

TOPIC_CACHE_SIZE = 64


@dataclass(slots=True)
class _AuthorBuckets:
    """The authors' buckets for one kind of topic."""

    accepted: Buckets[NodeId]
    direct: Buckets[NodeId]  # messages that an author sends to this node directly


class GossipRates:
    """The gossip rate limits of one node. The caller passes the current time."""

    def __init__(self) -> None:
        self._forwarders = Buckets[NodeId](GOSSIP_PER_FORWARDER)
        self._authors: dict[str, _AuthorBuckets] = {}
        self._by_topic: dict[str, _AuthorBuckets] = {}

    def admit(self, message: GossipMessage, now_s: float) -> GossipVerdict:
        """Return ACCEPT if the message is within all limits and may be validated."""
        authors = self._buckets_for(message.topic)
        author = message.author
        count = weight(message.data)
        # [REJECT] an author that directly sends far more than its limit
        if author == message.forwarder and not authors.direct.take(author, now_s, count):
            return GossipVerdict.REJECT
        # [IGNORE] beyond the forwarder's limit
        if not self._forwarders.take(message.forwarder, now_s, count):
            return GossipVerdict.IGNORE
        # [IGNORE] beyond the author's limit
        return GossipVerdict.ACCEPT if authors.accepted.left(author, now_s) >= count else GossipVerdict.IGNORE

    def charge(self, message: GossipMessage, now_s: float) -> None:
        """Charge an accepted message to its author."""
        self._buckets_for(message.topic).accepted.take(message.author, now_s, weight(message.data))

    def _buckets_for(self, topic: str) -> _AuthorBuckets:
        """Return the buckets for a topic's kind, through a small cache by topic."""
        buckets = self._by_topic.get(topic)
        if buckets is not None:
            return buckets
        kind = topic.split("/", 3)[2] if topic.count("/") > 1 else ""
        kind = kind if kind in GOSSIP_PER_AUTHOR else ""
        if kind not in self._authors:
            per_s, burst = GOSSIP_PER_AUTHOR.get(kind, GOSSIP_PER_AUTHOR_ELSEWHERE)
            abuse_rate = (per_s * GOSSIP_ABUSE, burst * GOSSIP_ABUSE)
            self._authors[kind] = _AuthorBuckets(Buckets((per_s, burst)), Buckets(abuse_rate))
        if len(self._by_topic) >= TOPIC_CACHE_SIZE:
            self._by_topic.clear()
        self._by_topic[topic] = self._authors[kind]
        return self._authors[kind]


def weight(data: bytes) -> int:
    """Return a message's cost in tokens, from the record count in its first byte or, if more, from its size."""
    count = 1
    if data and data[0] & 0xF0 == 0x90:
        count = data[0] & 0x0F or 1
    elif data and data[0] in (0xDC, 0xDD):
        count = GOSSIP_RECORDS_MAX
    return count if len(data) <= count * GOSSIP_RECORD_BYTES else -(-len(data) // GOSSIP_RECORD_BYTES)
