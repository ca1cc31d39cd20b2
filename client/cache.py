"""A bounded cache whose entries expire."""

from __future__ import annotations

from typing import Generic, TypeVar

import trio

from ..protocol.bounded_dict import BoundedDict

K = TypeVar("K")
V = TypeVar("V")


class Cache(Generic[K, V]):
    """Holds up to `capacity` values, each for `ttl_s` seconds, and counts its `hits` and `misses`."""

    def __init__(self, capacity: int, ttl_s: float) -> None:
        self._entries = BoundedDict[K, tuple[float, V]](capacity)
        self._ttl_s = ttl_s
        self.hits = self.misses = 0

    def get(self, key: K) -> V | None:
        """Return the cached value, or None if it is missing or has expired."""
        entry = self._entries.get(key)
        if entry is None or trio.current_time() >= entry[0]:
            self.misses += 1
            return None
        self.hits += 1
        return entry[1]

    def clear(self) -> None:
        self._entries.clear()

    def put(self, key: K, value: V) -> None:
        """Store a value, evicting the oldest entry if the cache is full."""
        self._entries[key] = trio.current_time() + self._ttl_s, value
