"""A node's reachability status, and the metrics of its dial-back and relay services."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from ...protocol.units import NodeId
from .reachability import NatMapping, ReachVerdict


@dataclass(frozen=True, slots=True)
class ReachReport:
    """A node's current reachability.

    `leaning` is the provisional verdict, `relays` are the nodes at which it has a reservation, and `seen_as` are the IP
    addresses that peers observe.
    """

    verdict: ReachVerdict = ReachVerdict.UNKNOWN
    leaning: ReachVerdict = ReachVerdict.UNKNOWN
    mapping: NatMapping = NatMapping.UNKNOWN
    relays: tuple[NodeId, ...] = ()
    seen_as: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ReachFigures:
    """Gauges, and counters since startup, for dial-backs, connection upgrades and relaying."""

    report: ReachReport = field(default_factory=ReachReport)
    called_back: Mapping[str, int] = field(default_factory=dict)
    upgraded: Mapping[str, int] = field(default_factory=dict)
    reservations: int = 0
    circuits: int = 0
    relayed_bytes: int = 0
    relay_granted: Mapping[str, int] = field(default_factory=dict)
    relay_refused: Mapping[str, int] = field(default_factory=dict)
