"""Stores the figures of a job that is queued, downloading or paused at its worker.

Only the latest report is kept, since a download sends many.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import msgspec

from ....common.text import duration_text, size_text
from ....protocol import stored
from ....protocol.limits.job import START_SHIFT_MS
from ....protocol.messages.queue import QueueEntry
from ....protocol.ports.machine import Journal
from .blocker import Actor, Blocker, BlockerCause, stage_of_cause

PREFIX = b"job-delay/"
TASK_PREFIX = b"job-task/"
TASK = "worker"  # The stage that says what a running worker does between steps. Its detail is empty during steps.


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
        return stage_of_cause(BlockerCause(self.state))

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


def delay_of(entry: QueueEntry, sent_at_ms: int, now_ms: int) -> Delay | None:
    """Return the delay that a worker reports, with its times moved to our clock."""
    if entry.state not in ("uploading", "queued", "downloading", "paused"):
        return None
    return Delay(
        state="downloading" if entry.state == "downloading" else "paused" if entry.state == "paused" else "queued",
        heard_at_ms=now_ms,
        position=entry.position,
        starts_at_ms=None if entry.starts_at_ms is None else now_ms + max(0, entry.starts_at_ms - sent_at_ms),
        done_bytes=entry.downloaded_bytes,
        total_bytes=entry.download_bytes,
        bytes_per_s=entry.bytes_per_s,
        reason=entry.reason,
    )


def delay_blocker(delay: Delay, waits_for: str = "") -> Blocker:
    """Return a delay as a blocker. `waits_for` is that field of the worker's entry.

    Time ends it if the worker names a start or no obstacle, and otherwise the worker's owner does.
    """
    has_obstacle = waits_for == "disk" if delay.state == "downloading" else delay.state == "paused" or delay.reason
    ended_by: Actor = "owner" if has_obstacle and delay.starts_at_ms is None else "time"
    return Blocker.of(BlockerCause(delay.state), delay.detail, ended_by)


def write_delay(journal: Journal, job: bytes, delay: Delay | None) -> None:
    journal.note(PREFIX + job, b"" if delay is None else msgspec.msgpack.encode(delay))


def read_delay(journal: Journal, job: bytes) -> Delay | None:
    """Return a contract's latest delay. Raises DamagedRecord."""
    value = journal.get(PREFIX + job)
    return stored.decode(value, Delay, "a job's delay") if value else None
