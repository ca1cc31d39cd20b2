"""The gossip caches: message ids for two minutes, and message contents for a few heartbeats.

Both are limited by size as well as by age, so a flood of valid messages cannot exhaust memory.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from libp2p.pubsub.mcache import MessageCache

from ..limits.transport import GOSSIP_CACHE_MAX_BYTES, GOSSIP_SEEN_IDS_MAX, GOSSIP_SEEN_S


class SeenIds:
    """A set of recent message ids, in two generations that rotate when the newer one is full or old.

    It replaces py-libp2p's cache, which is unbounded and needs a thread for each node.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._new: set[bytes] = set()
        self._old: set[bytes] = set()
        self._rotated_at_s = clock()

    def has(self, message_id: bytes) -> bool:
        """Return whether `message_id` was added in the last GOSSIP_SEEN_S seconds (at most twice that)."""
        return message_id in self._new or message_id in self._old

    def add(self, message_id: bytes) -> bool:
        """Add a message id, and return whether it is new."""
        is_new = not self.has(message_id)
        now = self._clock()
        if len(self._new) >= GOSSIP_SEEN_IDS_MAX // 2 or now - self._rotated_at_s >= GOSSIP_SEEN_S:
            self._old = self._new if now - self._rotated_at_s < 2 * GOSSIP_SEEN_S else set()
            self._new = set()
            self._rotated_at_s = now
        self._new.add(message_id)
        return is_new

    def length(self) -> int:
        return len(self._new) + len(self._old)

    def stop(self) -> None:
        """Do nothing, since there is no thread to stop."""


class BoundedCache(MessageCache):
    """A message cache that stops accepting messages at GOSSIP_CACHE_MAX_BYTES."""

    _bytes = 0

    def put(self, msg: Any) -> None:
        """Keep `msg` for the next heartbeats, if there is room."""
        size = len(msg.data)
        if self._bytes + size <= GOSSIP_CACHE_MAX_BYTES:
            self._bytes += size
            super().put(msg)

    def shift(self) -> None:
        """Drop the oldest messages. This is called at each heartbeat."""
        super().shift()
        self._bytes = sum(len(message.data) for message in self.msgs.values())
