"""Keeps mappings small, for state that untrusted peers can make a node store."""

from __future__ import annotations

from typing import TypeVar

from cachetools import FIFOCache

K = TypeVar("K")

BoundedDict = FIFOCache
"""A mapping that evicts its least recently written entry when it is full."""


def count_down(counts: dict[K, int], key: K) -> None:
    """Subtract one from a key's count, and remove the key at zero."""
    counts[key] -= 1
    if counts[key] <= 0:
        del counts[key]
