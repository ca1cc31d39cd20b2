"""How quickly nodes have answered here. What they say of themselves is believed until it is known."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from statistics import median
from typing import NamedTuple

import trio

from ...client.asking import ModelProviders, tokens_per_s
from ...protocol.bounded_dict import BoundedDict
from ...protocol.units import NodeId
from ..limits import PACE_ANSWERS, PACE_KEPT_S, PACE_TOKENS_MIN, PACES_MAX


class Latency(NamedTuple):
    """Of one answer, or of several in the middle. None: not known."""

    first_s: float | None  # until its first token
    tokens_per_s: float | None  # from then on


@dataclass(slots=True)
class LatencyHistory:
    """Of the last answers of each node with each model, and when they came."""

    _heard: BoundedDict[tuple[bytes, NodeId], deque[tuple[float, Latency]]] = field(
        default_factory=lambda: BoundedDict(PACES_MAX)
    )

    def learn(self, served: ModelProviders, node: NodeId, pace: Latency) -> bool:
        """One more answer. Whether the node turns out to be less than half as fast as it was thought to be."""
        before = self._believed(served, node)
        key = (served.model, node)
        kept = self._heard.get(key) or deque(maxlen=PACE_ANSWERS)
        kept.append((trio.current_time(), pace))
        self._heard[key] = kept  # the last one to be forgotten
        return 2 * self._believed(served, node) < before

    def of(self, model: bytes, node: NodeId) -> Latency:
        """Of its last answers, the one in the middle."""
        since = trio.current_time() - PACE_KEPT_S
        paces = [pace for at, pace in self._heard.get((model, node), ()) if at >= since]
        firsts = [pace.first_s for pace in paces if pace.first_s is not None]
        speeds = [pace.tokens_per_s for pace in paces if pace.tokens_per_s is not None]
        return Latency(median(firsts) if firsts else None, median(speeds) if speeds else None)

    def fastest(self, served: ModelProviders) -> tuple[NodeId, ...]:
        """All nodes that serve a model, the fastest first."""
        return tuple(sorted(served.nodes, key=lambda node: -self._believed(served, node)))

    def _believed(self, served: ModelProviders, node: NodeId) -> float:
        measured = self.of(served.model, node).tokens_per_s
        if measured is not None:
            return measured
        return tokens_per_s(served.nodes[node]) if node in served.nodes else 0.0


def pace_of(begun: float, first: float | None, ended: float, tokens: int) -> Latency:
    """Of an answer, by the times when it was asked, began and ended."""
    if first is None:
        return Latency(None, None)
    whole = tokens >= PACE_TOKENS_MIN and ended > first
    return Latency(first - begun, (tokens - 1) / (ended - first) if whole else None)
