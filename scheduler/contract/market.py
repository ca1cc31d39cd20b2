"""The trading floor: a pool's gossip topic, joined once for all who buy or sell there under one key."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

import msgspec
import trio

from ...protocol.envelope.envelope import Signed
from ...protocol.envelope.gossip import TRADE_KINDS, trade_topic
from ..wire.party import Party
from ..wire.supervision import contained

Hear = Callable[[Signed[msgspec.Struct]], None]
"""Told of each Announce, NoBid, Bid and Award of others. Synchronous and quick."""


@dataclass(slots=True, eq=False)
class _Pool:
    listeners: list[Hear] = field(default_factory=list)
    joined: trio.Event = field(default_factory=trio.Event)
    left: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class MarketTopics:
    party: Party
    _pools: dict[bytes, _Pool] = field(default_factory=dict)

    @asynccontextmanager
    async def attend(self, pool: bytes, hear: Hear) -> AsyncIterator[None]:
        known = self._pools.get(pool)
        if known is None:
            known = self._pools[pool] = _Pool()
            self.party.nursery.start_soon(self._join, pool, known)
        known.listeners.append(hear)
        try:
            await known.joined.wait()
            yield
        finally:
            known.listeners.remove(hear)
            known.left.set()

    async def _join(self, pool: bytes, known: _Pool) -> None:
        """Stay as long as anybody listens; who comes while we leave is joined anew."""
        while known.listeners:
            async with self.party.wire.attend(trade_topic(pool), TRADE_KINDS, partial(_tell, known)):
                known.joined.set()
                while known.listeners:
                    known.left = trio.Event()
                    await known.left.wait()
                known.joined = trio.Event()
        del self._pools[pool]


def _tell(pool: _Pool, signed: Signed[msgspec.Struct]) -> None:
    for hear in tuple(pool.listeners):
        contained(hear, signed)
