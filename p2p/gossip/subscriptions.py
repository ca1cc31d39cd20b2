"""A node's topic subscriptions, and the penalty for forwarding invalid messages.

A message within the rate limits (`rates.py`) is validated and delivered before it is forwarded. IGNORE drops it
silently. REJECT, or an exception in the validator, also counts against its forwarder, which is banned after
GOSSIP_REJECTS_MAX rejections.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import LocalError
from ...protocol.limits.shared import GOSSIP_MESSAGE_MAX_BYTES, PEERS_KNOWN_MAX
from ...protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict
from ...protocol.units import NodeId, base58
from ..limits.transport import GOSSIP_REJECTS_MAX, TOPIC_MAX_CHARS
from .rates import GossipRates

_log = structlog.get_logger()


@dataclass(slots=True)
class Misbehaviour:
    """Counts rejected messages per forwarder, evicting the least recently updated counts."""

    rejects: BoundedDict[NodeId, int] = field(default_factory=lambda: BoundedDict(PEERS_KNOWN_MAX))

    def count(self, peer: NodeId) -> bool:
        """Count one rejected message. If the peer must now be banned, reset its count and return True."""
        self.rejects[peer] = self.rejects.get(peer, 0) + 1
        if self.rejects[peer] < GOSSIP_REJECTS_MAX:
            return False
        _log.warning("peer_banned", peer=base58(peer), rejected=self.rejects.pop(peer))
        return True


class TopicSubscriptions:
    """The topics that this node has joined, at most one subscription each."""

    def __init__(self) -> None:
        self._topics: dict[str, GossipValidator] = {}
        self._rates = GossipRates()

    def __contains__(self, topic: str) -> bool:
        return topic in self._topics

    @contextmanager
    def open(self, topic: str, validator: GossipValidator) -> Iterator[None]:
        """Register a subscription while the context is open; LocalError when the topic is joined already."""
        check_topic(topic)
        if topic in self._topics:
            raise LocalError(f"{topic} is already subscribed", field="topic", fix="share the first subscription")
        self._topics[topic] = validator
        try:
            yield
        finally:
            del self._topics[topic]

    def judge(self, message: GossipMessage) -> GossipVerdict:
        """Apply the rate limits and the topic's validator. A topic without a subscription gives IGNORE."""
        validator = self._topics.get(message.topic)
        now_s = trio.current_time()
        if validator is None:
            return GossipVerdict.IGNORE
        verdict = self._rates.admit(message, now_s)
        if verdict is not GossipVerdict.ACCEPT:
            _log.info("gossip_too_much", topic=message.topic, peer=base58(message.forwarder), verdict=verdict.name)
            return verdict
        try:
            verdict = validator(message)
        except Exception:
            # A message that crashes a validator must neither stop the node nor be forwarded.
            _log.exception("validator_raised", topic=message.topic, peer=base58(message.forwarder))
            return GossipVerdict.REJECT
        if verdict is GossipVerdict.ACCEPT:
            self._rates.charge(message, now_s)
        return verdict


def check_topic(topic: str) -> None:
    """Raise LocalError if `topic` is not a printable ASCII name of at most TOPIC_MAX_CHARS."""
    if not topic or len(topic) > TOPIC_MAX_CHARS or not (topic.isascii() and topic.isprintable()):
        raise LocalError(f"{topic[:64]!r} is not a topic name", field="topic", fix="use 'cyx/1/name'")


def check_message(topic: str, data: bytes) -> None:
    """Raise LocalError if a message cannot be published."""
    check_topic(topic)
    if len(data) > GOSSIP_MESSAGE_MAX_BYTES:
        raise LocalError(
            f"{len(data)} bytes are more than {GOSSIP_MESSAGE_MAX_BYTES}", field="gossip message", fix="split it"
        )
