"""Token buckets for rate limits by key. The caller passes the current time."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from ...protocol.limits.shared import PEERS_KNOWN_MAX

K = TypeVar("K", bound=Hashable)
Rate = tuple[float, int]  # tokens per second, and burst size
_SWEEP_MIN_KEYS = 16


@dataclass(slots=True)
class Buckets(Generic[K]):
    """One token bucket for each key, such as a peer or a host.

    An unknown key has a full bucket, so the buckets that have refilled are deleted whenever the number of keys has
    grown by half. Beyond PEERS_KNOWN_MAX keys, the least recently used one is evicted.
    """

    rate: Rate
    _tokens: dict[K, tuple[float, float]] = field(default_factory=dict)
    _sweep_at_size: int = _SWEEP_MIN_KEYS

    def left(self, key: K, now_s: float) -> float:
        """Return the tokens that are available to `key`."""
        per_s, burst = self.rate
        bucket = self._tokens.get(key)
        if bucket is None:
            return burst
        tokens = bucket[0] + (now_s - bucket[1]) * per_s
        return tokens if tokens < burst else burst

    def take(self, key: K, now_s: float, count: int = 1) -> bool:
        """Take `count` tokens, or return False if there are too few."""
        tokens = self.left(key, now_s)
        if tokens < count:
            return False
        self._tokens.pop(key, None)
        self._tokens[key] = (tokens - count, now_s)
        if len(self._tokens) > self._sweep_at_size:
            self._delete_refilled(now_s)
        if len(self._tokens) > PEERS_KNOWN_MAX:
            del self._tokens[next(iter(self._tokens))]
        return True

    def _delete_refilled(self, now_s: float) -> None:
        per_s, burst = self.rate
        self._tokens = {
            key: bucket for key, bucket in self._tokens.items() if bucket[0] + (now_s - bucket[1]) * per_s < burst
        }
        self._sweep_at_size = max(_SWEEP_MIN_KEYS, len(self._tokens) * 3 // 2)
