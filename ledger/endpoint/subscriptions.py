"""Websocket subscriptions of a public endpoint, each notified when a change reaches its commitment level."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

from solders.pubkey import Pubkey

from ..client.policy import LEVELS, Level
from ..json_encoding.params import commitment_of
from ..local.history import TransactionRecord
from ..server.subscriptions import Subscription, Subscriptions, Topic
from .endpoint import PublicEndpoint
from .snapshots import SlotSnapshot


class _LevelFeed:
    """Replays the cluster's transactions and slots to the subscriptions of one level, as that level advances."""

    def __init__(self, endpoint: PublicEndpoint, level: Level, numbers: count[int]) -> None:
        self._cluster = endpoint.cluster
        self._level = level
        self.snapshot = SlotSnapshot(endpoint.archive)
        self.snapshot.move_to(self._cluster.slot, level)
        self.subscriptions = Subscriptions(self.snapshot, numbers)
        self.waiting: deque[TransactionRecord] = deque()

    def advance(self) -> None:
        """Notify subscribers of the slots and transactions that have reached this commitment level."""
        before = self.snapshot.slot
        self.snapshot.move_to(self._cluster.slot, self._level)
        if self.snapshot.slot > before:
            self.snapshot.after_slot()
        while self.waiting and self.waiting[0].slot <= self.snapshot.slot:
            self.snapshot.after_transaction(self.waiting.popleft())


class LeveledSubscriptions:
    """A `SubscriptionRegistry` with one `Subscriptions` per commitment level. The default level is `finalized`."""

    def __init__(self, endpoint: PublicEndpoint) -> None:
        numbers = count(1)
        self.cluster = endpoint.cluster
        self._feeds = {level: _LevelFeed(endpoint, level, numbers) for level in LEVELS}
        self.cluster.observers.append(self)

    def add(
        self, topic: Topic, deliver: Callable[[bytes], None], options: dict[str, Any], *, notify_received: bool = False
    ) -> Subscription:
        level = "processed" if topic[0] in ("slot", "root") else commitment_of("subscribe", [options])
        return self._feeds[level].subscriptions.add(topic, deliver, options, notify_received=notify_received)

    def remove(self, subscription: Subscription) -> None:
        for feed in self._feeds.values():
            feed.subscriptions.remove(subscription)

    def before_transaction(self, writable: Sequence[Pubkey]) -> None:
        pass

    def after_transaction(self, record: TransactionRecord) -> None:
        for feed in self._feeds.values():
            feed.waiting.append(record)
            feed.advance()

    def after_slot(self) -> None:
        for feed in self._feeds.values():
            feed.advance()
