"""Gossip on our side of the wire: who has joined what, and what a rejected message costs its forwarder.

A message is heard and judged at once, before it is forwarded, unless there are too many (`rates.py`). IGNORE
drops it silently; REJECT, or a validator that raises, also counts against the peer that handed it to us, and
GOSSIP_REJECTS_MAX of those ban it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import structlog
import trio

from ...protocol.errors import LocalError
from ...protocol.limits.shared import GOSSIP_MESSAGE_MAX_BYTES, PEERS_KNOWN_MAX
from ...protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict
from ...protocol.units import NodeId, base58
from ..limits.transport import GOSSIP_REJECTS_MAX, TOPIC_MAX_CHARS
from .rates import GossipRates

_log = structlog.get_logger()


@dataclass(slots=True)
class Misbehaviour:
    """Rejected messages per forwarder; the oldest entries go."""

    rejects: OrderedDict[NodeId, int] = field(default_factory=OrderedDict)

    def count(self, peer: NodeId) -> bool:
        """Count one rejected message; True when this one bans the peer, whose count then begins anew."""
        self.rejects[peer] = self.rejects.get(peer, 0) + 1
        self.rejects.move_to_end(peer)
        while len(self.rejects) > PEERS_KNOWN_MAX:
            self.rejects.popitem(last=False)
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

    def __bool__(self) -> bool:
        return bool(self._topics)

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
        """Run the topic's validator; a raising one rejects. IGNORE for a topic that we have not joined, and for what
        is too much of somebody."""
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
            # The message that breaks a validator must not break the node, nor travel on.
            _log.exception("validator_raised", topic=message.topic, peer=base58(message.forwarder))
            return GossipVerdict.REJECT
        if verdict is GossipVerdict.ACCEPT:
            self._rates.charge(message, now_s)
        return verdict


def check_topic(topic: str) -> None:
    """LocalError when `topic` is not a printable ASCII name of at most TOPIC_MAX_CHARS."""
    if not topic or len(topic) > TOPIC_MAX_CHARS or not (topic.isascii() and topic.isprintable()):
        raise LocalError(f"{topic[:64]!r} is not a topic name", field="topic", fix="use 'cyx/1/name'")


def check_message(topic: str, data: bytes) -> None:
    """LocalError when a message cannot be published."""
    check_topic(topic)
    if len(data) > GOSSIP_MESSAGE_MAX_BYTES:
        raise LocalError(
            f"{len(data)} bytes are more than {GOSSIP_MESSAGE_MAX_BYTES}", field="gossip message", fix="split it"
        )
