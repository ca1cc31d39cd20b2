"""`Job`, the one record from which a buyer decides what to do next: the remaining work, and whether to go on."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any

import trio

from ...protocol.errors import CyxError, LocalError
from ..contract.decline_text import decline_text
from .auction.declines import QUEUEING_REASONS, TEMPORARY_REASONS
from .log.job_log import JobLog
from .log.phases import Outcome
from .log.stops import CANCELLED, Stop, mark_delivered, read_stop, store_stop
from .plan import JobPlan, end_plan, read_stages, write_plan
from .quote import Quote
from .recorder import JobRecorder
from .request import JobRequest

_PASSING_DECLINES = frozenset(reason.name for reason in QUEUEING_REASONS | TEMPORARY_REASONS)


class CannotResume(CyxError):
    """The rest of a job can never be bought. The message gives the reason."""


def timeout_error(message: str, fix: str = "") -> LocalError:
    fix = fix or "give a longer wait, or see who is online and busy with `cyxnode queue`"
    return LocalError(message, field="wait", fix=fix)


def lasting_decline_fix(job_log: JobLog) -> str:
    """Return the advice for the last decline of a job without a worker, or "" if a node was only unable for now."""
    codes = [event.reason_name for event in job_log.declines.values()]
    if job_log.bound is not None or not codes or not _PASSING_DECLINES.isdisjoint(codes):
        return ""
    return f"{decline_text(codes[-1]).buyer}; or give a longer wait"


@dataclass(slots=True)
class Job:
    """A job that this process runs. Each change of its plan is stored first, so another process can resume it."""

    recorder: JobRecorder
    is_resumable: bool = False  # False for a conversation, and for a job whose plan is gone because it has ended.
    stopping: trio.Event = field(default_factory=trio.Event)  # Set once this process has noticed `stop`.
    _own_stop: Stop | None = None  # It holds for this process even if the disk is full.
    _plan: JobPlan | None = None
    _stop_callbacks: list[Callable[[], None]] = field(default_factory=list)

    @property
    def log(self) -> JobLog:
        return self.recorder.job_log

    @property
    def stop(self) -> Stop | None:
        """Why the job is to end early. It is read from the journal, since any process may have cancelled the job."""
        return read_stop(self.recorder.journal, self.log.number) or self._own_stop

    @property
    def plan(self) -> JobPlan:
        if self._plan is None:
            raise CannotResume("no worker had started it, or its records are gone")
        return self._plan

    @property
    def quote(self) -> Quote:
        return self.plan.quote

    @property
    def request(self) -> JobRequest:
        return self.plan.request

    @property
    def has_paid_work(self) -> bool:
        """Whether an earlier contract has delivered a part of the job."""
        journal = self.recorder.journal
        return self.is_resumable and bool(read_stages(journal, self.log.number, self.request.order.before))

    @property
    def timeout(self) -> LocalError | None:
        """The error for a job that is stopped because it has not started within its `wait`."""
        if (stop := self.stop) is None or stop.outcome is not Outcome.UNSOLD:
            return None
        return timeout_error(stop.reason, lasting_decline_fix(self.log))

    def adopt(self, plan: JobPlan, *, is_resumable: bool = True) -> None:
        """Take a new or stored plan. A cancellation that came before it still holds."""
        self._plan = plan
        self.is_resumable = is_resumable
        self.notice_stop()
        self.save()

    def save(self, **changes: Any) -> None:
        """Change the plan. Raises LocalError if it cannot be stored."""
        self._plan = replace(self.plan, **changes)
        if self.is_resumable:
            write_plan(self.recorder.journal, self.log.number, self._plan)

    def note(self, **changes: Any) -> None:
        """Change the plan, and go on even if the disk is full."""
        with suppress(LocalError):
            self.save(**changes)

    def end(self) -> None:
        """Delete the plan of a job that has ended."""
        self.is_resumable = False
        self.note_stop_delivered()
        end_plan(self.recorder.journal, self.log.number)

    def request_stop(self, stop: Stop = CANCELLED) -> None:
        """Store that the job is to end, end every wait, and buy no further contract. Only the first reason counts."""
        self._own_stop = self._own_stop or stop
        if self.log.number:
            with suppress(LocalError):
                store_stop(self.recorder.journal, self.log.number, self._own_stop)
        if not self.stopping.is_set():
            self.stopping.set()
            for callback in self._stop_callbacks:
                callback()

    def notice_stop(self) -> None:
        """End every wait if another process has cancelled the job, or an earlier one has."""
        if (stop := self.stop or self.log.stop) is not None:
            self.request_stop(stop)

    def note_stop_delivered(self) -> None:
        with suppress(LocalError):  # At worst, it is delivered again.
            mark_delivered(self.recorder.journal, self.log.number)

    @contextmanager
    def calling_on_stop(self, callback: Callable[[], None]) -> Iterator[None]:
        """Call `callback` if the job is to stop already, or as soon as it is while the context is open."""
        if self.stop is not None:
            callback()
        self._stop_callbacks.append(callback)
        try:
            yield
        finally:
            self._stop_callbacks.remove(callback)

    @contextmanager
    def unless_stopped(self) -> Iterator[None]:
        """Abandon the block as soon as the job is to stop."""
        with trio.CancelScope() as scope, self.calling_on_stop(scope.cancel):
            yield
