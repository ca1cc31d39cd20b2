"""A transport's metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from ..protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict
from .reach.figures import ReachFigures


@dataclass(frozen=True, slots=True)
class TransportFigures:
    """Gauges, and counters since startup. `gossip` is keyed by topic kind and verdict, and refusals by cause."""

    connected: int = 0
    addresses_known: int = 0
    inbound_open: int = 0
    inbound_refused: Mapping[str, int] = field(default_factory=dict)
    streams_open: int = 0
    streams_served: Mapping[str, int] = field(default_factory=dict)
    streams_refused: Mapping[str, int] = field(default_factory=dict)
    gossip: Mapping[tuple[str, str], int] = field(default_factory=dict)
    banned: int = 0
    reach: ReachFigures = field(default_factory=ReachFigures)


def counted(topic: str, validator: GossipValidator, counts: Counter[tuple[str, str]]) -> GossipValidator:
    """Wrap `validator` to count its verdicts by topic kind, such as 'market' in 'cyx/1/market/…'."""
    segments = topic.split("/")
    kind = segments[2] if len(segments) > 2 else topic

    def validate(message: GossipMessage) -> GossipVerdict:
        try:
            verdict = validator(message)
        except BaseException:
            counts[kind, GossipVerdict.REJECT.value] += 1
            raise
        counts[kind, verdict.value] += 1
        return verdict

    return validate
