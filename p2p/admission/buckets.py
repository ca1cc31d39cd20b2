"""Token buckets for rate limits by key. The caller passes the current time."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from itertools import islice
from typing import Generic, TypeVar

from ...protocol.limits.shared import PEERS_KNOWN_MAX

K = TypeVar("K", bound=Hashable)
Rate = tuple[float, int]  # tokens per second, and burst size


@dataclass(slots=True)
class Buckets(Generic[K]):
    """One token bucket for each key, such as a peer or a host.

    An unknown key has a full bucket, so buckets that have refilled are deleted. Beyond PEERS_KNOWN_MAX keys, the least
    recently used one is evicted.
    """

    rate: Rate
    _tokens: dict[K, tuple[float, float]] = field(default_factory=dict)

    def left(self, key: K, now_s: float) -> float:
        """Return the tokens that are available to `key`."""
        per_s, burst = self.rate
        bucket = self._tokens.get(key)
        return burst if bucket is None else min(burst, bucket[0] + (now_s - bucket[1]) * per_s)

    def take(self, key: K, now_s: float, count: int = 1) -> bool:
        """Take `count` tokens, or return False if there are too few."""
        tokens = self.left(key, now_s)
        if tokens < count:
            return False
        self._tokens.pop(key, None)
        self._tokens[key] = (tokens - count, now_s)
        for oldest in list(islice(self._tokens, 2)):
            if len(self._tokens) > PEERS_KNOWN_MAX or self.left(oldest, now_s) >= self.rate[1]:
                del self._tokens[oldest]
        return True
