"""A virtual clock and seeded randomness, which replace a node's two sources of nondeterminism."""

from __future__ import annotations

import random
from dataclasses import dataclass

import trio

START_S = 1_800_000_000  # Unix time at which every world begins


@dataclass(frozen=True, slots=True)
class VirtualClock:
    """A clock that follows trio's virtual time. Its wall time is offset by `skew_ms`."""

    skew_ms: int = 0

    def unix_ms(self) -> int:
        """Return this node's wall time, including its skew."""
        return START_S * 1000 + round(trio.current_time() * 1000) + self.skew_ms

    def monotonic_ms(self) -> int:
        """Return the virtual milliseconds since the start of the run."""
        return round(trio.current_time() * 1000)


@dataclass(slots=True)
class SeededRandomness:
    """A deterministic source of random bytes for a simulated node."""

    rng: random.Random

    def bytes(self, count: int) -> bytes:
        return self.rng.randbytes(count)
