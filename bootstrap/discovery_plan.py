"""The schedule of peer discovery, decided from the time and the node's state without any I/O.

- A DHT server that knows a peer looks up its own id immediately, and then every WALK_INTERVAL_S. A DHT client does so
  only while it has too few connections.
- A node in a pool advertises that in the DHT every PROVIDE_INTERVAL_S.
- While it has too few connections to its pool, it searches with exponential backoff up to SEARCH_LAST_S.
- A failed step is retried with exponential backoff, from SEARCH_FIRST_S up to the step's usual interval.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum

from ..p2p.limits.discovery import PROVIDE_INTERVAL_S, SEARCH_FIRST_S, SEARCH_LAST_S, WALK_INTERVAL_S


class DiscoveryStep(Enum):
    """The discovery actions, in the order in which they run if several are due."""

    WALK = "walk"
    SEARCH = "search"
    PROVIDE = "provide"


INTERVALS_S = {
    DiscoveryStep.WALK: WALK_INTERVAL_S,
    DiscoveryStep.SEARCH: SEARCH_LAST_S,
    DiscoveryStep.PROVIDE: PROVIDE_INTERVAL_S,
}


@dataclass(frozen=True, slots=True)
class DiscoveryState:
    """The state of a node that decides which steps are possible."""

    neighbours: int  # peers in the DHT's routing table
    in_pool: bool
    needs_peers: bool
    serves: bool = True  # whether the node answers DHT requests


@dataclass(slots=True)
class DiscoveryPlan:
    """Tracks when each step is next due. `jittered` randomizes an interval, so that nodes do not act in lockstep."""

    jittered: Callable[[float], float] = lambda seconds: seconds
    _due_s: dict[DiscoveryStep, float] = field(default_factory=dict)
    _wait_s: dict[DiscoveryStep, float] = field(default_factory=dict)

    def due(self, facts: DiscoveryState, now_s: float) -> list[DiscoveryStep]:
        """Return the steps to run now."""
        if not facts.needs_peers:
            self._forget(DiscoveryStep.SEARCH)
        if not facts.neighbours:
            self._forget(DiscoveryStep.WALK)
        return [
            step
            for step in DiscoveryStep
            if _is_possible(step, facts) and now_s >= self._due_s.get(step, float("-inf"))
        ]

    def done(self, step: DiscoveryStep, ok: bool, now_s: float) -> None:
        """Schedule a step's next run. A search always backs off; it stops once there are enough connections."""
        wait_s = self._wait_s.get(step, SEARCH_FIRST_S)
        if ok and step is not DiscoveryStep.SEARCH:
            self._wait_s.pop(step, None)
            wait_s = INTERVALS_S[step]
        else:
            self._wait_s[step] = min(2 * wait_s, INTERVALS_S[step])
        self._due_s[step] = now_s + self.jittered(wait_s)

    def _forget(self, step: DiscoveryStep) -> None:
        self._due_s.pop(step, None)
        self._wait_s.pop(step, None)


def _is_possible(step: DiscoveryStep, facts: DiscoveryState) -> bool:
    match step:
        case DiscoveryStep.WALK:
            return facts.neighbours > 0 and (facts.serves or facts.needs_peers)
        case DiscoveryStep.PROVIDE:
            return facts.in_pool and facts.neighbours > 0
        case DiscoveryStep.SEARCH:
            return facts.in_pool and facts.needs_peers and facts.neighbours > 0
