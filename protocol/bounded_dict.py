"""Keeps mappings small, for state that untrusted peers can make a node store."""

from __future__ import annotations

from collections import OrderedDict
from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")


class BoundedDict(OrderedDict[K, V]):
    """A mapping that evicts its least recently written entry when it grows beyond `max_size` entries."""

    def __init__(self, max_size: int) -> None:
        super().__init__()
        self.max_size = max_size

    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self.max_size:
            self.popitem(last=False)


def count_down(counts: dict[K, int], key: K) -> None:
    """Subtract one from a key's count, and remove the key at zero."""
    counts[key] -= 1
    if counts[key] <= 0:
        del counts[key]
