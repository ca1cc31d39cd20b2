"""Buffers the events and outcome of a job that this process runs, for any number of readers."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import islice

import trio

from ...scheduler.buyer.job_run import JobRun
from ...scheduler.buyer.request import JobUpdate
from ..limits import BUFFERED_EVENTS_MAX


@dataclass(slots=True)
class FollowedJob:
    """A job that this process follows.

    `run` drives the job until `scope` is cancelled. `failure` is the exception that stopped it early, if any.
    """

    run: JobRun
    resumed_number: int = 0  # number of the resumed job log, which `run` reads only once it has started
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: bool = False
    failure: Exception | None = None
    encoded_answers: bytes | memoryview | None = None  # an inference result, as the bytes behind the receipt's CID
    event_count: int = 0  # includes events that the buffer has dropped
    _events: deque[JobUpdate] = field(default_factory=lambda: deque(maxlen=BUFFERED_EVENTS_MAX))
    _changed: trio.Event = field(default_factory=trio.Event)

    @property
    def name(self) -> str:
        """The job's current id, or an empty string before it has one."""
        return self.run.job.log.name if self.run.job.log.jobs else ""

    @property
    def is_running(self) -> bool:
        """Whether this process has announced or taken over the job, and still follows it."""
        return bool(self.run.job.log.jobs) and not self.ended

    def add_event(self, event: JobUpdate) -> None:
        """Append an event and wake the readers."""
        self._events.append(event)
        self.event_count += 1
        self._wake()

    def end(self, failure: Exception | None) -> None:
        """Mark the job as ended and wake the readers."""
        self.ended = True
        self.failure = failure
        self._wake()

    async def wait_announced(self) -> str:
        """Wait until the job has an id, and return it. Raises the job's failure, if any.

        A job that is cancelled while the chain is off may end without an id, and keeps the name of its draft.
        """
        while not self.name and not self.ended:
            await self._changed.wait()
        if self.failure is not None:
            raise self.failure
        return self.run.job.log.name

    async def events_after(self, cursor: int) -> tuple[int, list[JobUpdate]]:
        """Wait for events after the first `cursor`, and return the total count and the new events still buffered.

        An empty list means that the job has ended.
        """
        while self.event_count <= cursor and not self.ended:
            await self._changed.wait()
        newest_first = list(islice(reversed(self._events), max(0, self.event_count - cursor)))
        return self.event_count, newest_first[::-1]

    async def wait_finished(self) -> None:
        """Wait until the job has ended. Raises the job's failure, if any."""
        while not self.ended:
            await self._changed.wait()
        if self.failure is not None:
            raise self.failure

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()


def latest_attempt(jobs: Sequence[FollowedJob], number: int) -> FollowedJob | None:
    """Return the last of a process's attempts to follow the job with this number."""
    return next((job for job in reversed(jobs) if number == (job.resumed_number or job.run.job.log.number)), None)
