"""Works on several jobs at once in one session, and shows how they advance. One job's error stops no other."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from ...common.screen import Show, elapsed_s, log_line
from ...protocol.errors import CyxError
from ...protocol.loss_curve import metric_text
from ...protocol.units import base58
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.wire.supervision import plain_nursery
from ..limits import ID_SHOWN, RUNS_LINE_S, RUNS_POLL_S
from ..network.display import Display
from ..record.run_view import run_name
from ..requester.session import JobSession


async def for_each(job_logs: Iterable[JobLog], work: Callable[[str], Awaitable[object]]) -> dict[int, CyxError]:
    """Call `work` with the id of each job concurrently, and return the errors by job number."""
    errors = {}

    async def attempt(job_log: JobLog) -> None:
        try:
            await work(job_log.name)
        except CyxError as error:
            errors[job_log.number] = error

    async with plain_nursery() as nursery:
        for job_log in job_logs:
            nursery.start_soon(attempt, job_log)
    return errors


@dataclass(slots=True)
class JobsProgress:
    """Writes a line when a job changes its state or its worker, and at most one a minute for other news.

    It reads the jobs' logs, so it also shows those that another process follows. `show` draws a bar for all of them.
    """

    display: Display
    show: Show
    _start_s: float = field(default_factory=lambda: time.monotonic() - elapsed_s())
    _lines: dict[int, tuple[str, str, float]] = field(default_factory=dict)  # state, detail and time, by job number

    def write(self, label: str, text: str) -> None:
        log_line(time.monotonic() - self._start_s, label, text)

    @asynccontextmanager
    async def showing(self, session: JobSession, read_logs: Callable[[], Sequence[JobLog]]) -> AsyncIterator[None]:
        async def poll() -> None:
            while True:
                await trio.sleep(RUNS_POLL_S)
                self._update(session, read_logs())

        async with plain_nursery() as nursery:
            nursery.start_soon(poll)
            yield
            nursery.cancel_scope.cancel()

    def _update(self, session: JobSession, job_logs: Sequence[JobLog]) -> None:
        views = [session.view(job_log) for job_log in job_logs]
        for job_log, view in zip(job_logs, views, strict=True):
            state = view.label
            if job_log.bound is not None:
                worker = base58(job_log.bound.worker)
                state += f" on {self.display.with_names(worker).replace(worker, worker[:ID_SHOWN])}"
            detail = self.display.with_names(view.activity.detail)
            if view.outcome is None and (report := session.metrics.get(job_log.number)) and "loss" in report.batch:
                detail = f"{detail}; loss {metric_text(report.batch['loss'])}".removeprefix("; ")
            last_state, last_detail, last_s = self._lines.get(job_log.number, ("", "", 0.0))
            if state != last_state or (detail != last_detail and trio.current_time() >= last_s + RUNS_LINE_S):
                self._lines[job_log.number] = state, detail, trio.current_time()
                self.write(run_name(job_log), f"{state}: {detail}" if detail else state)
        if views:
            share = sum(1.0 if view.outcome else view.activity.progress or 0.0 for view in views) / len(views)
            counts = Counter(view.label for view in views)
            self.show(share, ", ".join(f"{count} {label}" for label, count in counts.items()))
