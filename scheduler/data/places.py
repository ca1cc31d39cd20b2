"""Limits the number of concurrent blob streams, per peer and in total."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from ...protocol.units import NodeId


class PeerLimiter:
    """A capacity limiter with a limit for each peer and an overall limit."""

    def __init__(self, max_per_peer: int, max_total: float = float("inf")) -> None:
        self._max_per_peer = max_per_peer
        self._max_total = max_total
        self._active: Counter[NodeId] = Counter()
        self._released = trio.Event()

    @property
    def in_use(self) -> int:
        return self._active.total()

    @asynccontextmanager
    async def take(self, peer: NodeId, *, until: float = float("inf")) -> AsyncIterator[bool]:
        """Wait for a free slot and hold it while the context is open.

        Yields False if no slot becomes free before the trio deadline `until`.
        """
        with trio.move_on_at(until):
            while not self._has_capacity(peer):
                await self._released.wait()
        if not self._has_capacity(peer):
            yield False
            return
        self._active[peer] += 1
        try:
            yield True
        finally:
            self._active[peer] -= 1
            self._active += Counter()  # Adding a Counter removes the entries that are zero.
            self._released.set()
            self._released = trio.Event()

    def _has_capacity(self, peer: NodeId) -> bool:
        return self._active[peer] < self._max_per_peer and self.in_use < self._max_total
