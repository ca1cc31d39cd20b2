"""How many streams of blobs may run at once, for one peer and in all. Whoever finds no place waits for one."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from ...protocol.units import NodeId


class PeerLimiter:
    """`each` for one peer, `most` in all."""

    def __init__(self, each: int, most: float = float("inf")) -> None:
        self._each = each
        self._most = most
        self._taken: Counter[NodeId] = Counter()
        self._left = trio.Event()

    @property
    def taken(self) -> int:
        return self._taken.total()

    @asynccontextmanager
    async def take(self, peer: NodeId, *, until: float = float("inf")) -> AsyncIterator[bool]:
        """Hold a place while the context is open; yields False when none is free before `until`, in trio's time."""
        with trio.move_on_at(until):
            while not self._free(peer):
                await self._left.wait()
        if not self._free(peer):
            yield False
            return
        self._taken[peer] += 1
        try:
            yield True
        finally:
            self._taken[peer] -= 1
            self._taken += Counter()  # forgets who has none
            self._left.set()
            self._left = trio.Event()

    def _free(self, peer: NodeId) -> bool:
        return self._taken[peer] < self._each and self.taken < self._most
