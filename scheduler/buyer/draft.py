"""A submitted job that has no price yet, so that any process of its identity can list it and cancel it.

A submission may wait for hours before it can be priced: for the chain, for a provider, or for a model. Its log begins
before these waits, under the name `draft-N` and under its run's name. `JobRun` takes that log over. If the job is
refused or interrupted first, the log is deleted, so that the same name can be submitted again.

The waits lie in several layers, from a command down to `Pricing`. The outermost one opens the draft, and the others
find it in a context variable.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass

import trio

from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.limits.job import DRAFT_POLL_S, DRAFTS_SWEPT
from ...protocol.ports.machine import Clock, Journal
from ...protocol.ports.programs import Programs
from ...protocol.units import JobKind
from ..contract.events import Placed, Reached, clipped
from ..wire.party import Party
from ..wire.supervision import plain_nursery
from .log.blocker import Blocker
from .log.job_log import begin_job_log, change_submission, delete_job_log, forget_events, read_job_log, read_submissions
from .log.phases import Outcome
from .log.stops import read_stop
from .recorder import JobRecorder
from .request import JobRequest

_CURRENT_DRAFT = ContextVar["Draft | None"]("current_draft", default=None)


class RunCancelled(ExecutionFailed):
    """A run was cancelled while its job was being prepared."""

    def __init__(self) -> None:
        super().__init__("the run was cancelled before a node had it, and nothing was paid")


@dataclass(slots=True)
class Draft:
    """The log of a job without a price. It is open until a `JobRun` takes it over, or its submission ends."""

    recorder: JobRecorder
    is_open: bool = True

    @property
    def number(self) -> int:
        return self.recorder.job_log.number

    @property
    def is_cancelled(self) -> bool:
        return read_stop(self.recorder.journal, self.number) is not None

    def describe(self, request: JobRequest) -> None:
        """Complete the submission, of which a command knows little before it has read the job."""
        recorder = self.recorder
        what = clipped(request.what)
        name = clipped(request.terms.name)
        _delete_abandoned(recorder.journal, recorder.programs, name)
        change_submission(recorder.job_log, kind=request.listed_kind, what=what, name=name, run=request.run)

    def show(self, blocker: Blocker | None) -> None:
        self.recorder.set_blocker(blocker)

    @asynccontextmanager
    async def unless_cancelled(self) -> AsyncIterator[None]:
        """Abandon the block, and raise RunCancelled, as soon as any process cancels the job."""

        async def watch() -> None:
            while not self.is_cancelled:  # noqa: ASYNC110 -- another process has no event to set
                await trio.sleep(DRAFT_POLL_S)
            nursery.cancel_scope.cancel()

        async with plain_nursery() as nursery:
            nursery.start_soon(watch)
            yield
            nursery.cancel_scope.cancel()
        if self.is_cancelled:
            raise RunCancelled

    def hand_over(self, programs: Programs) -> int:
        """Return the log's number for a run that replaces the submission, and make its program the job's follower."""
        change_submission(self.recorder.job_log, is_draft=False)  # No other process may delete it while it has no lock.
        forget_events(self.recorder.job_log)
        self.is_open = False
        if programs is not self.recorder.programs:
            self.recorder.programs.unfollow(self.number)
            programs.follow(self.number)
        return self.number

    def close(self) -> None:
        if not self.is_open:
            return
        self.is_open = False
        with suppress(LocalError):  # The next draft deletes it.
            if self.is_cancelled:
                self.recorder.emit(Reached("cancelled", "cancelled before it was announced", outcome=Outcome.CANCELLED))
            else:
                delete_job_log(self.recorder.job_log)
        self.recorder.programs.unfollow(self.number)


def current_draft() -> Draft | None:
    draft = _CURRENT_DRAFT.get()
    return draft if draft is not None and draft.is_open else None


@contextmanager
def drafting(
    journal: Journal, programs: Programs, clock: Clock, kind: JobKind, what: str, name: str = ""
) -> Iterator[Draft]:
    """Yield the draft of the submission in progress, which is begun here unless a caller has begun it."""
    if (draft := current_draft()) is not None:
        yield draft
        return
    recorder = JobRecorder(clock, journal, lambda event: None, programs=programs)
    recorder.job_log = begin_job_log(journal)
    programs.follow(recorder.job_log.number)
    draft = Draft(recorder)
    token = _CURRENT_DRAFT.set(draft)
    try:
        _delete_abandoned(journal, programs, name)
        what = clipped(what)
        process = os.getpid()
        recorder.emit(
            Placed(kind=kind, what=what, price_limit=0, results="", process=process, name=clipped(name), is_draft=True)
        )
        yield draft
    finally:
        _CURRENT_DRAFT.reset(token)
        draft.close()


@contextmanager
def request_draft(party: Party, request: JobRequest) -> Iterator[Draft]:
    """Yield the draft of a request, as `drafting` does."""
    clock = party.wire.clock
    with drafting(party.journal, party.programs, clock, request.listed_kind, request.what, request.terms.name) as draft:
        draft.describe(request)
        yield draft


def _delete_abandoned(journal: Journal, programs: Programs, name: str) -> None:
    """Delete the recent drafts whose processes were killed, and a cancelled one whose name is used again."""
    for number, submission in read_submissions(journal, DRAFTS_SWEPT):
        if not submission.is_draft or (job_log := read_job_log(journal, number)) is None:
            continue
        is_killed = not job_log.ended and submission.process != os.getpid() and not programs.follows_elsewhere(number)
        if is_killed or (job_log.ended and name and submission.name == name):
            delete_job_log(job_log)
