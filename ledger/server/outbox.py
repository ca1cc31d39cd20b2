"""The send queue of one WebSocket. It is bounded in messages and bytes, so a slow reader cannot exhaust memory."""

from __future__ import annotations

from collections import deque

import trio

from ..limits import OUTBOX_MAX_BYTES, OUTBOX_MESSAGES_MAX


class Outbox:
    """A queue between the cluster, which never waits, and a socket, which may."""

    def __init__(self) -> None:
        self._messages: deque[bytes] = deque()
        self._bytes = 0
        self._wake = trio.Event()
        self.overflowed = False
        """Whether the reader fell too far behind. All queued and later messages are then dropped."""

    def put(self, message: bytes) -> None:
        """Queue a message. Beyond a bound everything is dropped at once and `overflowed` is set."""
        if self.overflowed:
            return
        self._messages.append(message)
        self._bytes += len(message)
        if len(self._messages) > OUTBOX_MESSAGES_MAX or self._bytes > OUTBOX_MAX_BYTES:
            self._messages.clear()
            self._bytes = 0
            self.overflowed = True
        self._wake.set()

    async def take(self) -> bytes | None:
        """Wait for the next message, or return None once the outbox has overflowed."""
        while not self._messages and not self.overflowed:
            self._wake = trio.Event()
            await self._wake.wait()
        if self.overflowed:
            return None
        message = self._messages.popleft()
        self._bytes -= len(message)
        return message
