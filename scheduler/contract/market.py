"""Shares one subscription to each pool's market topic among all services of a key."""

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

MarketListener = Callable[[Signed[msgspec.Struct]], None]
"""Receives each Announce, NoBid, Bid and Award of other peers. It is called synchronously and must not block."""


@dataclass(slots=True, eq=False)
class _Subscription:
    listeners: list[MarketListener] = field(default_factory=list)
    joined: trio.Event = field(default_factory=trio.Event)
    listener_removed: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class MarketTopics:
    """The market topics that a key is subscribed to, with their listeners."""

    party: Party
    _pools: dict[bytes, _Subscription] = field(default_factory=dict)

    @asynccontextmanager
    async def subscribe(self, pool: bytes, listener: MarketListener) -> AsyncIterator[None]:
        """Call `listener` with each message of a pool's market topic while the context is open."""
        subscription = self._pools.get(pool)
        if subscription is None:
            subscription = self._pools[pool] = _Subscription()
            self.party.nursery.start_soon(self._join, pool, subscription)
        subscription.listeners.append(listener)
        try:
            await subscription.joined.wait()
            yield
        finally:
            subscription.listeners.remove(listener)
            subscription.listener_removed.set()

    async def _join(self, pool: bytes, subscription: _Subscription) -> None:
        """Stay subscribed while there are listeners, and resubscribe if one arrives during the unsubscription."""
        while subscription.listeners:
            async with self.party.wire.subscribe(trade_topic(pool), TRADE_KINDS, partial(_dispatch, subscription)):
                subscription.joined.set()
                while subscription.listeners:
                    subscription.listener_removed = trio.Event()
                    await subscription.listener_removed.wait()
                subscription.joined = trio.Event()
        del self._pools[pool]


def _dispatch(subscription: _Subscription, signed: Signed[msgspec.Struct]) -> None:
    for listener in tuple(subscription.listeners):
        contained(listener, signed)
