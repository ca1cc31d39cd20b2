"""What takes time to read and is asked for again and again, kept for a while."""

from __future__ import annotations

from typing import Generic, TypeVar

import trio

from ..protocol.bounded_dict import BoundedDict

K = TypeVar("K")
V = TypeVar("V")


class Cache(Generic[K, V]):
    """At most `most` values, each for `kept_s` seconds. `hits` and `misses` count how often that helped."""

    def __init__(self, most: int, kept_s: float) -> None:
        self._kept = BoundedDict[K, tuple[float, V]](most)
        self._kept_s = kept_s
        self.hits = self.misses = 0

    def get(self, key: K) -> V | None:
        """None when there is none, or it is too old."""
        found = self._kept.get(key)
        if found is None or trio.current_time() >= found[0]:
            self.misses += 1
            return None
        self.hits += 1
        return found[1]

    def put(self, key: K, value: V) -> None:
        """The oldest one makes room."""
        self._kept[key] = trio.current_time() + self._kept_s, value
