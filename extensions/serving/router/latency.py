"""The latency of nodes as this gateway measures it. A node's advertised throughput is used until it is measured."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from statistics import median
from typing import NamedTuple

import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.units import NodeId
from .limits import LATENCY_ENTRIES_MAX, LATENCY_SAMPLES, LATENCY_TTL_S, THROUGHPUT_TOKENS_MIN
from .providers import ModelProviders, tokens_per_s


class Latency(NamedTuple):
    """The latency of one response, or the median of several. None means unknown."""

    first_s: float | None  # time to the first token
    tokens_per_s: float | None  # throughput after the first token


@dataclass(slots=True)
class LatencyHistory:
    """The timestamped latencies of recent responses, by model and node."""

    _samples: BoundedDict[tuple[bytes, NodeId], deque[tuple[float, Latency]]] = field(
        default_factory=lambda: BoundedDict(LATENCY_ENTRIES_MAX)
    )

    def record(self, providers: ModelProviders, node: NodeId, latency: Latency) -> bool:
        """Record a response's latency, and return whether the node's estimated throughput fell by more than half."""
        previous_throughput = self._estimate_throughput(providers, node)
        key = (providers.model, node)
        samples = self._samples.get(key) or deque(maxlen=LATENCY_SAMPLES)
        samples.append((trio.current_time(), latency))
        self._samples[key] = samples  # marks the entry as the most recently used
        return 2 * self._estimate_throughput(providers, node) < previous_throughput

    def of(self, model: bytes, node: NodeId) -> Latency:
        """Return the median latency of a node's recent responses with `model`."""
        since = trio.current_time() - LATENCY_TTL_S
        latencies = [latency for measured_at, latency in self._samples.get((model, node), ()) if measured_at >= since]
        first_token_times = [latency.first_s for latency in latencies if latency.first_s is not None]
        speeds = [latency.tokens_per_s for latency in latencies if latency.tokens_per_s is not None]
        return Latency(median(first_token_times) if first_token_times else None, median(speeds) if speeds else None)

    def fastest(self, providers: ModelProviders) -> tuple[NodeId, ...]:
        """Return all nodes that serve a model, fastest first."""
        return tuple(sorted(providers.nodes, key=lambda node: -self._estimate_throughput(providers, node)))

    def _estimate_throughput(self, providers: ModelProviders, node: NodeId) -> float:
        measured = self.of(providers.model, node).tokens_per_s
        if measured is not None:
            return measured
        return tokens_per_s(providers.nodes[node]) if node in providers.nodes else 0.0


def measure_latency(started_at: float, first_token_at: float | None, ended_at: float, tokens: int) -> Latency:
    """Compute a response's latency from the times of its request, its first token and its end."""
    if first_token_at is None:
        return Latency(None, None)
    is_measurable = tokens >= THROUGHPUT_TOKENS_MIN and ended_at > first_token_at
    return Latency(first_token_at - started_at, (tokens - 1) / (ended_at - first_token_at) if is_measurable else None)
