"""Stores why the worker of an open contract is not computing: the job is queued, downloading or paused.

Unlike a `Wait`, a delay ends without the buyer. Only the latest report is kept, since a download sends many.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import msgspec

from ....common.text import duration_text, size_text
from ....protocol import stored
from ....protocol.limits.job import START_SHIFT_MS
from ....protocol.ports.machine import Journal

PREFIX = b"job-delay/"
TASK_PREFIX = b"job-task/"
DELAY_STAGES = {"queued": "queued", "downloading": "downloading", "paused": "worker paused"}
"""The name of the stage that reports each state."""
RUNNING = "running"  # The stage that ends a delay.
TASK = "worker"  # The stage that says what a running worker does between steps. Its detail is empty during steps.
NO_PROVIDER = "awaiting provider"  # The stage of a job that no provider can take at the moment.


@dataclass(frozen=True, slots=True, kw_only=True)
class Delay:
    """A worker's report of why it is not computing a job. Times are Unix milliseconds on the buyer's clock."""

    state: Literal["queued", "downloading", "paused"]
    heard_at_ms: int
    position: int = 0  # The job that runs next has position 1. It is 0 if unknown.
    starts_at_ms: int | None = None
    done_bytes: int = 0
    total_bytes: int = 0
    bytes_per_s: int = 0
    reason: str = ""  # Why the node is paused, in the worker's words.

    @property
    def stage(self) -> str:
        return DELAY_STAGES[self.state]

    @property
    def detail(self) -> str:
        """The known facts as one line."""
        facts = [self.reason] if self.reason else []
        if self.state == "downloading":
            facts.append(f"{size_text(self.done_bytes)} of {size_text(self.total_bytes)}")
        if self.position:
            facts.append(f"position {self.position}")
        if self.starts_at_ms is not None and self.starts_at_ms > self.heard_at_ms:
            facts.append(f"starts in about {duration_text((self.starts_at_ms - self.heard_at_ms) / 1_000)}")
        return ", ".join(facts)

    def differs_from(self, other: Delay) -> bool:
        """Return whether a user who has seen `other` should see this report too."""
        names = ("state", "position", "done_bytes", "reason")
        shift_ms = abs((self.starts_at_ms or 0) - (other.starts_at_ms or 0))
        return shift_ms >= START_SHIFT_MS or any(getattr(self, name) != getattr(other, name) for name in names)


def write_delay(journal: Journal, job: bytes, delay: Delay | None) -> None:
    journal.note(PREFIX + job, b"" if delay is None else msgspec.msgpack.encode(delay))


def read_delay(journal: Journal, job: bytes) -> Delay | None:
    """Return a contract's latest delay. Raises DamagedRecord."""
    value = journal.get(PREFIX + job)
    return stored.decode(value, Delay, "a job's delay") if value else None
