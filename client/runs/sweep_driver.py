"""`SweepDriver` leads the runs of a sweep concurrently, each with a `Driver` of its own.

A sweep is only a name that its records share, so any later process can follow or cancel it. All runs get an id at
once, with which they can be resumed, and are then auctioned in their order (see `SaleTurns`). In a group they wait in
the providers' queues. A market has no queues, so there a run is sold only while a process follows it.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import trio

from ...common.text import plain
from ...protocol.errors import CyxError, LocalError
from ...scheduler.buyer.draft import RunCancelled, request_draft
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.wire.supervision import plain_nursery
from ..limits import SWEEP_NAME_MAX_CHARS
from ..record.states import JobState
from ..record.store import RunRecord
from ..requester.adapter import AdapterPlan, prepare_adapter_folder
from ..requester.results import ensure_writable
from ..requester.session import JobSession
from .driver import Driver
from .events import Note, RunEvent, Submitted
from .hosts import SessionHost
from .plan import RunPlan
from .recording import Recording
from .several import for_each
from .sweep_quote import run_estimates, total_estimate, with_shares
from .sweep_table import Sweep, store_shares, sweep_of

T = TypeVar("T")


def sweep_names(name: str, run_count: int, used_names: Collection[str]) -> list[str]:
    """Return the name of a new sweep, followed by those of its runs. Without `name`, it is sweep1, sweep2 and so on."""
    if len(name) > SWEEP_NAME_MAX_CHARS:
        raise LocalError("is too long for a sweep", field="run_name", fix=f"at most {SWEEP_NAME_MAX_CHARS} characters")
    for candidate in [name] if name else (f"sweep{number}" for number in count(1)):
        names = [candidate, *(f"{candidate}-{number}" for number in range(1, run_count + 1))]
        if not (taken := [name for name in names if name in used_names]):
            return names
    raise LocalError(f"an earlier job has the name {plain(taken[0])}", field="run_name", fix="choose another")


class SweepDriver:
    """Starts a sweep, or takes up the one called `name`. `report` gets a label and a text for each remark.

    Cancelling the trio task only detaches from the runs that have been announced.
    """

    def __init__(
        self, session: JobSession, name: str = "", report: Callable[[str, str], None] = lambda label, text: None
    ) -> None:
        self.name = name
        self._session = session
        self._report = report
        self._drivers = list[Driver]()
        self._errors = dict[str, CyxError]()  # by the id of a record
        self._is_cancelled = False
        self._quoting = trio.CancelScope()
        self._model_lock = threading.Lock()  # The runs may share one module, and one download of its weights.

    def job_logs(self) -> list[JobLog]:
        """Return the latest job of each run that has one."""
        job_index = self._session.job_index
        return [job_log for record in job_index.sweep(self.name) for job_log in job_index.logs_of(record)[-1:]]

    async def start(
        self,
        plans: Sequence[RunPlan],
        name: str = "",
        *,
        output: Path | None = None,
        detach: bool = False,
        pin: bool = False,
    ) -> Sweep:
        """Lead all runs to their ends, or with `detach` to their workers. Their files go into folders in `output`.

        The limits in the plans' terms hold for all runs together. An error is raised only before anything is ordered.
        """
        session = self._session
        with self._quoting:
            first_request = await session.wait_for_provider(plans[0].request)
            start_by_ms = first_request.terms.start_by_ms
            requests = [plan.request.with_terms(start_by_ms=start_by_ms, is_in_sweep=True) for plan in plans]
            estimates = await run_estimates(session, requests)
            requests = with_shares(requests, estimates)
            self._report("estimate", str(await total_estimate(session, first_request, estimates)))
        if self._is_cancelled:
            raise RunCancelled
        name, *run_names = sweep_names(name, len(plans), session.job_index.run_names())
        folders = [None if output is None else output / run_name for run_name in run_names]
        plans = [
            self._plan_of_run(replace(plan, request=request.with_terms(name=run_name)), folder)
            for plan, request, run_name, folder in zip(plans, requests, run_names, folders, strict=True)
        ]
        records = [RunRecord.create(session.folder, name=run_name, sweep=name) for run_name in run_names]
        self.name = name
        self._report("sweep", f"{name} has the runs {run_names[0]} to {run_names[-1]}")
        for plan, record in zip(plans, records, strict=True):
            store_shares(record, plan.request.terms)
            await Recording(SessionHost(session), record).begin(plan)
        async with plain_nursery() as nursery:
            previous_announced: trio.Event | None = None
            for plan, record, folder in zip(plans, records, folders, strict=True):
                host = SessionHost(session, partial(session.submit, results=folder, detach=detach))
                lead = partial(self._lead, host, plan, record, pin, previous_announced)
                previous_announced = await nursery.start(lead)
        return await (self.follow() if self._is_cancelled else self.table())

    async def follow(self) -> Sweep:
        """Wait for all runs and fetch their results. Those that no other process follows are resumed."""
        job_index = self._session.job_index

        async def fetch(job: str) -> None:
            if errors := (await self._session.result(job)).errors:
                raise errors[0]

        errors = await for_each([job_log for job_log in self.job_logs() if self._may_deliver(job_log)], fetch)
        for record in job_index.sweep(self.name):
            self._errors.pop(record.id, None)
            for number in errors.keys() & record.numbers:
                self._errors[record.id] = errors[number]
        return await self.table()

    async def cancel(self) -> None:
        """Cancel all runs at any stage. Completed work is paid."""
        self._is_cancelled = True
        self._quoting.cancel()
        session = self._session
        open_logs = [job_log for job_log in self.job_logs() if not job_log.ended]
        SessionHost(session).store_cancellations([job_log.name for job_log in open_logs])  # No run starts meanwhile.
        for record in session.job_index.sweep(self.name):
            if not (record.numbers or record.ending):
                RunRecord.open(session.folder, record.id).set_outcome(Outcome.CANCELLED, str(RunCancelled()))
        errors = await for_each(open_logs, session.cancel)
        for driver in self._drivers:
            with suppress(CyxError):  # Its job's error is among the others.
                await driver.cancel()
        for error in errors.values():
            raise error

    async def table(self) -> Sweep:
        session = self._session
        return sweep_of(
            session.folder, await session.record_summaries(session.job_index.sweep(self.name)), self._errors
        )

    def _may_deliver(self, job_log: JobLog) -> bool:
        return bool(job_log.jobs) or self._session.view(job_log).state not in (JobState.STOPPED, JobState.ENDED)

    def _plan_of_run(self, plan: RunPlan, folder: Path | None) -> RunPlan:
        request = plan.request
        if folder is not None and request.adapter:
            config = msgspec.json.decode(request.adapter, type=AdapterPlan).config
            request = replace(request, adapter=AdapterPlan(config, str(prepare_adapter_folder(folder))).encode())
        elif folder is not None:
            ensure_writable(folder)
        measure = plan.measure and partial(self._call_alone, plan.measure)
        with_upload = plan.with_upload and partial(self._call_alone, plan.with_upload)
        return replace(plan, request=request, measure=measure, with_upload=with_upload)

    def _call_alone(self, function: Callable[[Any], T], argument: Any) -> T:
        with self._model_lock:
            return function(argument)

    async def _lead(
        self,
        host: SessionHost,
        plan: RunPlan,
        record: RunRecord,
        pin: bool,
        previous_announced: trio.Event | None,
        task_status: Any,
    ) -> None:
        """Lead one run, once the previous one has been announced. An error ends only this run."""
        announced = trio.Event()

        def observe(event: RunEvent) -> None:
            if isinstance(event, Submitted):
                announced.set()
            elif isinstance(event, Note):
                self._report(plan.request.terms.name, event.text)

        driver = Driver(host, observe, record)
        self._drivers.append(driver)
        task_status.started(announced)
        try:
            with request_draft(self._session.service.party, record.attach(plan.request)) as draft:
                if previous_announced is not None:
                    async with draft.unless_cancelled():
                        await previous_announced.wait()
                if self._is_cancelled:
                    raise RunCancelled
                outcome = await driver.start(plan, pin=pin)
            if outcome.result.errors:
                raise outcome.result.errors[0]
        except CyxError as error:
            if announced.is_set():  # Its job has the outcome, or can be resumed.
                self._errors[record.id] = error
            else:
                ending = Outcome.CANCELLED if isinstance(error, RunCancelled) else Outcome.FAILED
                record.set_outcome(ending, str(error), error.fix)
        finally:
            announced.set()
