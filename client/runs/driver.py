"""`Driver` leads a run through capture, estimate, submission, upload fallback, rounds and export.

Python, the command line and the gateway all use it. It prints nothing, and reports to its observer by events.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from inspect import isawaitable

import trio
from msgspec import UNSET, UnsetType

from ...common.text import size_text
from ...prepare.spec import FinetuneSpec, JobSpec
from ...protocol.early_stopping import Plateau, after_evaluation, stops_after
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.loss_curve import to_micro
from ...protocol.messages.trade import Reason
from ...protocol.problems import Problem
from ...scheduler.buyer.draft import RunCancelled
from ...scheduler.buyer.log.blocker import PAYMENT_CAUSES, JobPaused, blocker_after
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.buyer.request import JobRequest, JobUpdate, Stage
from ...scheduler.buyer.waiting import TIMED_OUT
from ...scheduler.contract.start_comparison import StartComparison
from ..record.store import RunRecord
from ..requester.estimate import Estimate, scale_estimate
from ..requester.finishing import finish
from ..requester.result import Result
from ..requester.results import folder_of_run
from .events import Cancelling, Estimated, Note, RoundStarted, RunEvent, Submitted
from .hosts import Host
from .plan import Rounds, RunPlan
from .recording import Recording
from .rounds import RoundEvents, combined_result, with_limits_left, without_failed_workers

SHARE_REPURCHASES_MAX = 2  # How often a round buys a lost share again, before the run fails.


@dataclass(frozen=True, slots=True)
class RunOutcome:
    """The result of a whole run, and those of the jobs that contributed to it."""

    result: Result
    jobs: Sequence[Result]
    record: RunRecord | None = None

    def check(self) -> None:
        """Raise ExecutionFailed if the run failed or produced no result."""
        result = self.result
        if not result.is_there:
            text = f"job {result.job} produced no result: {result.reason or result.view.label}"
            raise Problem(text, result.fix).as_error(ExecutionFailed)
        if result.outcome is Outcome.FAILED:
            partial_result = result.files.get("weights") or "Client.result"
            text = f"job {result.job} failed: {result.reason}; {partial_result} has the partial result"
            raise Problem(text, result.fix).as_error(ExecutionFailed)


def needs_upload(request: JobRequest, unsold_reasons: Collection[str]) -> bool:
    """Return whether the job found no worker, and some node declined it for lack of access to its gated model."""
    return Reason.GATED.name in unsold_reasons and bool(request.order.gated_files)


class Driver:
    """Drives one run. `observe` gets its events in order, and may be a coroutine function.

    An exception during a job, such as one from `observe`, cancels the run and is raised once its jobs have ended.
    Ctrl-C does the same, but returns the partial result if there is one. Cancelling the trio task only detaches from
    the run, which `resume` continues. A training is written to `record`, or to a new record without one.
    """

    def __init__(
        self,
        host: Host,
        observe: Callable[[RunEvent], Awaitable[None] | None] = lambda event: None,
        record: RunRecord | None = None,
    ) -> None:
        self.running_jobs = list[str]()
        self._host = host
        self._observe = observe
        self._recording = Recording(host, record)
        self._is_cancelled = False
        self._previous_job = ""  # Each job of a multi-node run passes its jury and its named nodes on.
        self._abandoned_jobs = set[str]()  # The shares of a round that this driver has cancelled, since they stopped.

    async def estimate(self, plan: RunPlan) -> Estimate:
        """Estimate all jobs of a run together. Nothing is ordered or recorded."""
        if plan.rounds is None:
            return await self._host.estimate(plan.request)
        first_job = await self._host.estimate(plan.rounds.first_round[0])
        return scale_estimate(first_job, plan.rounds.jobs, plan.rounds.rounds)

    async def start(self, source: RunPlan | JobSpec, *, pin: bool = False, estimate: bool = False) -> RunOutcome:
        """Run a specification or a captured plan to its end. With `estimate`, an `Estimated` event precedes the job."""
        plan = await self._plan_of(source)
        pin = pin or (isinstance(source, JobSpec) and bool(source.pin))
        if estimate:
            await self._emit(Estimated(await self.estimate(plan), plan.request))
        if self._is_cancelled:
            raise RunCancelled
        if plan.rounds is not None:
            result, jobs = await self._run_rounds(plan.rounds, plan.request.terms.patience)
            return await self._export(plan, result, jobs)
        jobs = await self._run_jobs(self._recording.attach([plan.request]), pin=pin)
        if needs_upload(plan.request, jobs[0].unsold_reasons) and (upload := await self._with_upload(source, plan)):
            return await self.start(upload, pin=pin, estimate=estimate)
        return await self._export(plan, jobs[0], jobs)

    async def resume(self, job: str, spec: JobSpec | None = None) -> RunOutcome:
        """Follow a job that another process submitted to its end. The upload fallback needs the run's `spec`."""
        self.running_jobs.append(job)
        jobs = await self._run_jobs([])
        if Reason.GATED.name in jobs[0].unsold_reasons and (upload := await self._with_upload(spec, None)):
            return await self.start(upload)
        return RunOutcome(jobs[0], jobs, self._recording.record)

    async def cancel(self) -> None:
        """Cancel the run at any stage. Completed work is paid and returned, and no further job is submitted."""
        self._is_cancelled = True
        self._host.stop_preparing()
        self._host.store_cancellations(self.running_jobs)  # No job waits for the worker of another.
        for job in tuple(self.running_jobs):
            await self._host.cancel(job)

    async def _plan_of(self, source: RunPlan | JobSpec) -> RunPlan:
        if self._is_cancelled:
            raise RunCancelled
        plan = source if isinstance(source, RunPlan) else await self._host.capture(source)
        if plan.request.terms.nodes and plan.rounds is None:
            message = "needs the model in the process that combines the weights"
            raise LocalError(message, field="nodes", fix="leave it out, or use Python or the command line")
        await self._recording.begin(plan)
        for note in plan.notes:
            await self._emit(Note(note))
        return plan

    async def _with_upload(self, source: RunPlan | JobSpec | None, plan: RunPlan | None) -> RunPlan | JobSpec | None:
        """Return the same run with its gated weights sent from this machine, or None if that is not possible."""
        if self._is_cancelled:
            return None
        if plan is not None and plan.with_upload is not None:
            await self._emit(_upload_note(plan))
            request = await self._host.prepare(partial(plan.with_upload, plan.request))
            return replace(plan, request=request, notes=())
        if isinstance(source, FinetuneSpec) and not source.upload_base:
            await self._emit(_upload_note(plan))
            return source.updated({"upload_base": True})
        return None

    async def _run_jobs(
        self, requests: Sequence[JobRequest], round_events: RoundEvents | None = None, *, pin: bool = False
    ) -> list[Result]:
        """Submit the requests, emit the events of the first running job, and return the results of all."""
        jobs = self.running_jobs
        event_count = 0

        async def forward(update: JobUpdate) -> None:
            nonlocal event_count
            event_count += 1
            if isinstance(update, Stage) and update.name == TIMED_OUT and len(jobs) > 1:
                await self.cancel()  # The first job's `wait` holds for the whole run.
            if (event := update if round_events is None else round_events.translate(update)) is not None:
                await self._emit(event)

        try:
            for request in requests:
                try:
                    jobs.append(await self._host.submit(replace(request, previous_job=self._previous_job)))
                except RunCancelled:  # It was waiting for a provider. The earlier jobs may still give a result.
                    self._is_cancelled = True  # Another process may have cancelled its draft.
                    if not self._previous_job:
                        raise
                    if not jobs:
                        return []
                    break
                if round_events is not None:
                    self._previous_job = jobs[-1]
                await self._emit(Submitted(jobs[-1], request))
                if self._is_cancelled:
                    break
            if self._is_cancelled:  # the request to cancel came before the job had an id
                await self.cancel()
            await self._host.watch(jobs[0], 0, forward)
            for job in jobs[1:]:
                await self._host.watch(job, 0, partial(self._note_wait, job))
        except (trio.Cancelled, GeneratorExit):
            raise
        except BaseException as error:
            if not jobs:
                raise
            is_ctrl_c = isinstance(error, KeyboardInterrupt)
            await self.cancel()
            await self._emit(Cancelling())
            await self._host.watch(jobs[0], event_count, forward if is_ctrl_c else _ignore)
            results = await self._results(pin=pin and is_ctrl_c)
            if not is_ctrl_c or not any(result.is_there for result in results):
                raise
            return results
        # An error from here on cancels nothing, so a job that is paused for lack of a worker can be resumed.
        return await self._results(pin=pin)

    async def _results(self, *, pin: bool) -> list[Result]:
        results = [await self._result(job, pin=pin) for job in self.running_jobs]
        self.running_jobs = []
        return results

    async def _result(self, job: str, *, pin: bool) -> Result:
        try:
            return await self._host.result(job, pin=pin)
        except JobPaused as error:
            if not self._previous_job:
                raise
            # A round cannot be resumed later.
            await self._emit(Note(f"job {job} is cancelled: {error.message}"))
            await self._host.cancel(job)
            result = await self._host.result(job, pin=pin)
            if not self._is_cancelled:
                self._abandoned_jobs.add(result.job)
            return replace(result, reason=error.message)

    async def _note_wait(self, job: str, update: JobUpdate) -> None:
        """Report that a job whose progress is not shown is delayed, or needs its buyer."""
        if isinstance(update, Stage) and update.delay is not None and update.delay.state != "downloading":
            await self._emit(Note(f"job {job} of this round is {update.delay.state}: {update.detail}"))
        blocker = blocker_after(None, update.name, update.detail, update.facts) if isinstance(update, Stage) else None
        if blocker is not None and blocker.cause in PAYMENT_CAUSES:
            await self._emit(Note(blocker.with_choices(job)))

    async def _run_rounds(self, rounds: Rounds, patience: int | None) -> tuple[Result, list[Result]]:
        """Run all rounds, and return the combined result and the result of each job."""
        plateau: Plateau | UnsetType = UNSET  # Each round is one evaluation for `patience`.
        round_events = RoundEvents(rounds.rounds)
        requests = rounds.first_round
        jobs = list[Result]()
        outcome = Outcome.COMPLETED
        reason = ""
        initial: Mapping[str, float] = {}
        comparison = None
        for index in range(rounds.rounds):
            if index:
                requests = await self._host.compute(partial(rounds.next_round, index))
                requests = [without_failed_workers(request, jobs) for request in requests]
            await self._emit(RoundStarted(index + 1, rounds.rounds))
            round_events.begin(index, requests[0].units)
            attached_requests = self._recording.attach(requests, index, round_events.steps_before)
            results = await self._run_round(attached_requests, round_events, rounds.jobs)
            if not (index or any(result.weights for result in results)):
                text = f"round 1 produced no result: {results[0].reason or results[0].view.label}"
                raise Problem(text, results[0].fix).as_error(ExecutionFailed)
            for node, request in enumerate(attached_requests[: len(results)]):  # A cancelled round may have fewer.
                *lost_jobs, results[node] = await self._buy_again_if_lost(request, results[node], round_events)
                jobs += [replace(result, weights=None) for result in (*lost_jobs, results[node])]
            outcome, reason = self._round_outcome(index, results)
            if not any(result.weights for result in results):
                break
            is_last = outcome is not Outcome.COMPLETED or index + 1 == rounds.rounds
            event = round_events.end(await self._host.compute(partial(rounds.combine, index, results, is_last)))
            if event.validation:  # Otherwise there is no validation set, or the model is not on this machine.
                initial = initial or await self._host.compute(rounds.initial_metrics)
                self._recording.write(partial(RunRecord.add_validation, step=0, metrics=initial))
                comparison = StartComparison.of_validation(initial["loss"], event.validation["loss"])
                plateau = after_evaluation(plateau, event.step, to_micro(event.validation["loss"]))
            self._recording.write(partial(RunRecord.add_validation, step=event.step, metrics=event.validation))
            await self._emit(event)
            outcome, reason = self._round_outcome(index, results)  # It may have been cancelled meanwhile.
            if outcome is not Outcome.COMPLETED:
                break
            if not is_last and stops_after(patience or UNSET, plateau, event.step):
                outcome, reason = Outcome.STOPPED_EARLY, str(plateau)
                break
        # Read jobs with locked funds again, because refunds may have arrived since.
        jobs = [await self._host.result(job.job) if job.money.locked_micro_cyx else job for job in jobs]
        result = combined_result(jobs, await self._host.compute(rounds.weights), outcome, reason)
        self._recording.write(lambda record: record.set_outcome(outcome))
        return replace(result, start_comparison=comparison), jobs

    async def _buy_again_if_lost(self, request: JobRequest, result: Result, events: RoundEvents) -> list[Result]:
        """Return `result`, followed by those of the jobs that were bought in its place."""
        results = [result]
        while self._is_lost(results[-1]) and len(results) <= SHARE_REPURCHASES_MAX and not self._is_cancelled:
            lost_job = results[-1]
            if (next_request := with_limits_left(request, lost_job)) is None:
                break
            request = next_request
            await self._emit(Note(f"the share of job {lost_job.job} is bought again: {lost_job.reason}"))
            try:
                results += await self._run_jobs([request], events)
            except LocalError as error:  # The other shares are paid, so the run fails with their weights.
                await self._emit(Note(f"the share of job {lost_job.job} cannot be bought again: {error}"))
                break
        return results

    def _is_lost(self, result: Result) -> bool:
        """Return whether another job could deliver what this one has not.

        One that broke off with weights would do so again. After a failed claim, a further jury needs the buyer's
        consent, since each gives a cheater another chance.
        """
        has_nothing = not result.weights and result.outcome is not Outcome.CANCELLED
        return (has_nothing or result.job in self._abandoned_jobs) and not result.verification.failed_claims

    def _round_outcome(self, index: int, results: Sequence[Result]) -> tuple[Outcome, str]:
        """Return the run's outcome after a round, and the reason if it is not complete."""
        incomplete = [result for result in results if result.outcome is not Outcome.COMPLETED or not result.weights]
        failed = [job for job in incomplete if job.outcome is not Outcome.CANCELLED or job.job in self._abandoned_jobs]
        if failed:
            cause = failed[0].reason or failed[0].view.label
            return Outcome.FAILED, f"round {index + 1} lacks examples of job {failed[0].job}: {cause}"
        return (Outcome.CANCELLED, "cancelled") if incomplete or self._is_cancelled else (Outcome.COMPLETED, "")

    async def _run_round(self, requests: Sequence[JobRequest], events: RoundEvents, job_count: int) -> list[Result]:
        try:
            return await self._run_jobs(requests, events)
        except LocalError as error:
            await self.cancel()  # Nobody could use the other shares.
            if error.field != "max_cost":
                raise
            message = f"for each of {job_count} jobs, {error.message}"
            fix = f"allow {job_count} times as much as one job needs"
            raise LocalError(message, field="max_cost", fix=fix) from None

    async def _export(self, plan: RunPlan, result: Result, jobs: Sequence[Result]) -> RunOutcome:
        """Compute the final metrics, and write the adapter unless the job's session has done so."""
        folder = self._host.folder
        export = partial(
            finish,
            result,
            adapter=self._recording.named(plan.request.adapter),
            folder=None if folder is None else folder_of_run(jobs, folder),
            measure=plan.measure,
        )
        result = await self._host.compute(export)
        self._recording.add_final_metrics(result, plan.request.units)
        if plan.rounds is not None:
            self._recording.write(lambda record: record.finish(result.files))
        return RunOutcome(result, jobs, self._recording.record)

    async def _emit(self, event: RunEvent) -> None:
        if isinstance(event, Note):
            self._recording.write(lambda record: record.add_note(event.text, "warn"))
        if isawaitable(handling := self._observe(event)):
            await handling


async def _ignore(update: JobUpdate) -> None:
    pass


def _upload_note(plan: RunPlan | None) -> Note:
    if plan is None:
        return Note("no node with access to the model took the job: downloading its weights, to upload them")
    repository = plan.request.order.gated_files[0].repository
    size = size_text(plan.request.hub_bytes)
    return Note(f"no node with access to {repository} took the job: downloading its {size} of weights, to upload them")
