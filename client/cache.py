"""A bounded cache whose entries expire."""

from __future__ import annotations

from typing import TypeVar

import trio
from cachetools import TTLCache

K = TypeVar("K")
V = TypeVar("V")


class Cache(TTLCache[K, V]):
    """A `TTLCache` on trio's clock, which counts the `hits` and `misses` of `get` for the gateway's metrics."""

    def __init__(self, capacity: int, ttl_s: float) -> None:
        super().__init__(capacity, ttl_s, trio.current_time)
        self.hits = self.misses = 0

    def get(self, key: K, default: None = None) -> V | None:  # type: ignore[override]
        value = super().get(key)
        self.hits += value is not None
        self.misses += value is None
        return value
