"""Adapters for the system's clock and random source. Nodes access time and randomness only through these ports."""

from __future__ import annotations

import os
import time


class SystemClock:
    """The machine's clocks."""

    def unix_ms(self) -> int:
        """Return the wall-clock time in Unix milliseconds."""
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> int:
        """Return the monotonic time in milliseconds."""
        return time.monotonic_ns() // 1_000_000


class SystemRandomness:
    """The operating system's random source."""

    def bytes(self, count: int) -> bytes:
        """Return `count` cryptographically secure random bytes."""
        return os.urandom(count)
