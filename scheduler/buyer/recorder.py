"""Writes a job's events to its log, and passes them on to the user's callback."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Protocol

import structlog
from msgspec import structs

from ...protocol.errors import LocalError
from ...protocol.limits.job import PROGRESS_KEPT_MS
from ...protocol.limits.shared import MICRO
from ...protocol.loss_curve import losses_by_step, metric_text, with_claimed
from ...protocol.messages.deal import ClaimFile, Moment, Progress
from ...protocol.messages.metrics import MetricsPage
from ...protocol.ports.machine import Clock, Journal
from ...protocol.ports.programs import Programs, SingleProgram
from ..contract.events import JobEvent, Named, Placed, Reached, Troubled, Worked, clipped, facts_of, stage_of
from ..contract.training_metrics import TrainingMetrics
from .log.blocker import DELAY_CAUSES, Blocker, blocker_event
from .log.delays import TASK, TASK_PREFIX, Delay, write_delay
from .log.job_log import JobLog, begin_job_log, read_job_log
from .purchase.saved_states import SavedStates
from .quote import Quote
from .request import JobResult, JobUpdate, Measured, Stage

log = structlog.get_logger()


def evaluation_text(step: int, metrics: Mapping[str, float]) -> str:
    return f"step {step}: validation " + ", ".join(f"{name} {metric_text(value)}" for name, value in metrics.items())


def _identity(blocker: Blocker | None) -> Blocker | None:
    """Return a blocker without the figures of a delay, which change with every report."""
    return replace(blocker, detail="") if blocker is not None and blocker.cause in DELAY_CAUSES else blocker


class MetricsSink(Protocol):
    """Stores the metrics that do not arrive as progress events. Any step may be given more than once."""

    def add_losses(self, losses: Mapping[int, float]) -> None: ...
    def add_evaluations(self, evaluations: Mapping[int, Mapping[str, float]]) -> None: ...
    def add_missed(self, reports: Iterable[Measured]) -> None: ...
    def discard_after(self, step: int) -> None: ...


@dataclass(slots=True)
class JobRecorder:
    """Records one job's events and metrics. The number of `job_log` is 0 until the job is placed or resumed."""

    clock: Clock
    journal: Journal
    observe: Callable[[JobUpdate], None]
    metrics: tuple[str, ...] = ("loss",)
    programs: Programs = field(default_factory=SingleProgram)
    sink: MetricsSink | None = None
    job_log: JobLog = field(init=False)
    _validation_losses: dict[int, int] = field(default_factory=dict)  # From claims and the worker's log, by step.
    _progress_written_ms: int = -PROGRESS_KEPT_MS
    _unwritten: Worked | None = None  # the newest progress, if it came too soon after the one before
    _collected_metrics: TrainingMetrics | None = None
    _evaluated: dict[int, str] = field(default_factory=dict)  # The evaluation lines already shown, by step.
    _last_report: tuple[Blocker | None, Delay | None] = (None, None)  # What this process's user was last told.

    def __post_init__(self) -> None:
        self.job_log = JobLog(self.journal, 0)

    def place(self, quote: Quote, results: str, *, is_in_server: bool = False, number: int = 0) -> None:
        """Start the log of a job that has its price, under the `number` of its draft if it had one.

        A server's process is not named, so that nobody interrupts it.
        """
        request = quote.request
        limits = quote.limits
        self.job_log = JobLog(self.journal, number) if number else begin_job_log(self.journal)
        self.programs.follow(self.job_log.number)
        description = clipped(request.what)
        process = 0 if is_in_server else os.getpid()
        event = Placed(
            kind=request.listed_kind,
            what=description,
            price_limit=quote.price_limit,
            results=results,
            process=process,
            budget=limits.budget,
            max_cost=limits.max_cost,
            adapter=request.adapter,
            name=clipped(request.terms.name),
            run=request.run,
            nodes=tuple(sorted(request.terms.sellers.only)),
        )
        self.emit(event)

    def reprice(self, quote: Quote) -> None:
        """Record a change of the default budget."""
        assert self.job_log.placed is not None
        self.emit(structs.replace(self.job_log.placed, price_limit=quote.price_limit, budget=quote.limits.budget))

    def resume(self, job_log: JobLog) -> None:
        """Continue the log of an existing job. Raise LocalError if another process is following that job."""
        if not self.programs.follow(job_log.number):
            fix = f"that process saves the result; see cyxnode job explain {job_log.name}"
            raise LocalError("another process with this identity is following it", field="job", fix=fix)
        # Another process may have appended events since the caller read the log.
        self.job_log = read_job_log(self.journal, job_log.number) or replace(job_log, journal=self.journal)
        if self.job_log.task:
            self._set_task("")

    def emit(self, event: JobEvent) -> None:
        """Log an event and notify the user. Raise LocalError if an event that must be durable cannot be written."""
        self._write_progress()
        if isinstance(event, Reached) and event.stage == TASK:
            return self._set_task(event.detail)
        now_ms = self.clock.unix_ms()
        must_persist = self.job_log.needs(event)
        stage, detail = stage_of(event)
        if isinstance(event, Named):
            self._last_report = None, None
        # Successive claims may have the same jury.
        if stage not in ("", "seated", "fetched") and not must_persist and self.job_log.details.get(stage) == detail:
            return  # nothing new
        try:
            self.job_log.write(now_ms, event)
        except LocalError as error:
            if must_persist:
                raise
            log.warning("could not write a job event to the journal", job=self.job_log.name, cause=str(error))
        self.job_log.add(now_ms, event)
        if stage:
            log.info("stage", job=self.job_log.name, stage=stage, detail=detail)
            reached = event if isinstance(event, Reached) else Reached(stage)
            self.observe(
                Stage(
                    stage,
                    now_ms,
                    detail,
                    unverified=reached.unverified,
                    outcome=str(reached.outcome),
                    facts=facts_of(event),
                )
            )

    def stage(self, name: str, detail: str = "") -> None:
        self.emit(Reached(name, clipped(detail)))

    def set_blocker(self, blocker: Blocker | None, delay: Delay | None = None) -> None:
        """Log a change of the job's blocker, and tell the user. The figures of a delay are stored beside the log."""
        job_log = self.job_log
        previous = job_log.blocker
        if job_log.ended or (blocker is None and previous is None):
            return
        now_ms = self.clock.unix_ms()
        event = blocker_event(blocker, previous)
        is_delay = blocker is not None and blocker.cause in DELAY_CAUSES
        identity = _identity(blocker)
        try:
            if job_log.job is not None and delay != job_log.delay:
                job_log.delay = delay
                write_delay(self.journal, job_log.job, delay)
            if identity != _identity(previous):
                job_log.write(now_ms, event)
        except LocalError as error:
            log.warning("could not write a job event to the journal", job=job_log.name, cause=str(error))
        if identity != _identity(previous):
            job_log.add(now_ms, event)
            log.info("stage", job=job_log.name, stage=event.stage, detail=event.detail)
        shown_identity, shown_delay = self._last_report
        has_new_figures = is_delay and delay is not None and (shown_delay is None or delay.differs_from(shown_delay))
        if blocker is None or identity != shown_identity or has_new_figures:
            self._last_report = identity, delay
            self.observe(
                Stage(event.stage, now_ms, event.detail, delay=delay if is_delay else None, facts=facts_of(event))
            )

    def _set_task(self, task: str) -> None:
        """Show the worker's task. Only the latest is stored, since a job may evaluate thousands of times."""
        if task != self.job_log.task and self.job_log.job is not None:
            self.job_log.task = task
            with suppress(LocalError):  # The next event reports a journal that cannot be written.
                self.journal.note(TASK_PREFIX + self.job_log.job, task.encode())
        self.observe(Stage(TASK, self.clock.unix_ms(), task))

    def warn(self, detail: str) -> None:
        self.emit(Troubled(clipped(detail)))

    def progressed(self, progress: Progress) -> list[Measured]:
        """Record a worker's progress report, and return its measurements."""
        measurements = [self._measure(progress, moment) for moment in progress.moments]
        for measurement in measurements:
            self.observe(measurement)
        last = progress.moments[-1]
        loss_micro = last.batch_micro[0] if last.batch_micro else 0
        self._unwritten = Worked(
            progress_ppm=last.progress_ppm, epoch=last.epoch, loss_micro=loss_micro, metrics=self._current_metrics
        )
        is_due = self.clock.unix_ms() >= self._progress_written_ms + PROGRESS_KEPT_MS
        if is_due or self.job_log.ended or any(moment.epoch_micro for moment in progress.moments):
            self._write_progress()
        return measurements

    def begin_contract(self, first_step: int) -> None:
        """Forget the metrics of an earlier worker's unpaid steps, which the new contract computes again."""
        self._validation_losses.clear()
        if self.sink is not None:
            self.sink.discard_after(first_step)

    def add_page(self, job: bytes, page: MetricsPage) -> None:
        """Record a page of the metrics log of the contract `job`."""
        if self.sink is not None:
            current = self._current_metrics
            earlier = TrainingMetrics(earlier_ms=current.earlier_ms + (0 if current.job == job else current.elapsed_ms))
            progress = Progress(job=job, step_time_us=page.step_time_us, moments=page.moments)
            self.sink.add_losses(losses_by_step(page.first_step, len(page.losses) // 4, page.losses))
            self.sink.add_missed(
                self._measurement(progress, moment, earlier.after(progress, moment, self.metrics))
                for moment in page.moments
                if moment.batch_micro
            )
        self._add_evaluations(
            {moment.step: moment.validation_micro for moment in page.moments if moment.validation_micro}
        )

    def _add_claims(self, first_step: int, claims: Iterable[ClaimFile]) -> None:
        for claim in claims:
            steps = range(first_step + 1 if first_step else 0, first_step + claim.units + 1)
            self._add_evaluations({row[0]: row[1:] for row in claim.evaluations if row[0] in steps})
            if self.sink is not None:
                self.sink.add_losses(losses_by_step(first_step, claim.units, claim.losses))
            first_step += claim.units

    def _add_evaluations(self, evaluations: Mapping[int, tuple[int, ...]]) -> None:
        self._validation_losses |= {step: micro[0] for step, micro in evaluations.items()}
        if self.sink is not None and evaluations:
            self.sink.add_evaluations({step: self._by_name(micro) for step, micro in evaluations.items()})
        if 0 in evaluations and self._current_metrics.initial_validation_micro is None:
            self._write_progress()
            self._store(structs.replace(self._current_metrics, initial_validation_micro=evaluations[0][0]))
            self.show_evaluation(0, self._by_name(evaluations[0]))

    def fill_curve(self, first_step: int, claims: Iterable[ClaimFile]) -> None:
        """Fill gaps in the loss curve from paid claims, for example for the time when the buyer was offline."""
        self._write_progress()
        claims = tuple(claims)
        self._add_claims(first_step, claims)
        metrics = self._current_metrics
        curve = self._current_metrics.curve
        for claim in claims:
            # the last report of an instalment may come long after its work
            validation = {row[0]: row[1] for row in claim.evaluations if 0 < row[0] - first_step <= claim.units}
            if validation or not any(first_step < point[0] < first_step + claim.units for point in metrics.curve):
                curve = with_claimed(curve, first_step, claim.units, claim.losses, validation)
            evaluations = {row[0]: row[1:] for row in claim.evaluations if row[0] in validation}
            metrics = metrics.with_evaluations(evaluations, self.metrics)
            metrics = metrics.with_claimed_losses(first_step, claim.units, claim.losses)
            first_step += claim.units
        reported_loss = next((point[2] for point in curve if point[0] == first_step), None)
        paid_loss = self._validation_losses.get(first_step, reported_loss)
        metrics = structs.replace(metrics, curve=curve, paid_validation_micro=paid_loss)
        if metrics != self._current_metrics:
            self._store(metrics)

    def show_evaluation(self, step: int, metrics: Mapping[str, float]) -> None:
        """Show an evaluation as a permanent line of output. It is not logged, since the loss curve already has it."""
        detail = evaluation_text(step, metrics)
        if metrics and self._evaluated.get(step) != detail:
            self._evaluated[step] = detail
            self.observe(Stage("evaluated", self.clock.unix_ms(), detail))

    def note_saved(self, saved: SavedStates) -> None:
        """Report the evaluations and any missing checkpoints, and record the result's metrics as the final ones."""
        for step, micro in saved.evaluations.items():
            self.show_evaluation(step, self._by_name(micro))
        if saved.missing:
            steps = ", ".join(map(str, saved.missing))
            cause = next(iter(saved.missing.values()))
            self.warn(f"{len(saved.missing)} checkpoints are missing ({cause}), of the steps {steps}")
        unevaluated = len({*saved.checkpoints, saved.last_step} - saved.evaluations.keys())
        if saved.order.result and unevaluated:
            self.warn(
                f"the worker reported no validation loss for {unevaluated} checkpoints, so they cannot be the best"
            )
        step = saved.best_step or saved.last_step
        metrics = dict(zip(self.metrics, saved.evaluations.get(step, ()), strict=False))
        if metrics and step != self._current_metrics.result_step:
            self._write_progress()
            is_best = saved.best_step is not None
            self._store(structs.replace(self._current_metrics, result_step=step, result_micro=metrics, is_best=is_best))

    def _store(self, metrics: TrainingMetrics) -> None:
        self._collected_metrics = metrics
        loss_micro = metrics.curve[-1][1] if metrics.curve else 0
        last = self.job_log.worked[1] if self.job_log.worked else Worked(progress_ppm=0, epoch=0, loss_micro=loss_micro)
        self.emit(structs.replace(last, metrics=metrics))

    def _write_progress(self) -> None:
        worked = self._unwritten
        self._unwritten = None
        if worked is not None:
            self._progress_written_ms = self.clock.unix_ms()
            self.emit(worked)

    @property
    def _current_metrics(self) -> TrainingMetrics:
        """The metrics collected so far. A resumed job starts from those in its log."""
        return self._collected_metrics or (
            TrainingMetrics() if self.job_log.worked is None else self.job_log.worked[1].metrics
        )

    def _measure(self, progress: Progress, moment: Moment) -> Measured:
        self._collected_metrics = self._current_metrics.after(progress, moment, self.metrics)
        return self._measurement(progress, moment, self._collected_metrics)

    def _measurement(self, progress: Progress, moment: Moment, collected: TrainingMetrics) -> Measured:
        batch = self._by_name(moment.batch_micro)
        validation = self._by_name(moment.validation_micro)
        step_s = progress.step_time_us / MICRO
        rate = moment.learning_rate_nano / 1e9
        share = moment.progress_ppm / MICRO
        means = self._by_name(moment.epoch_micro or ())
        metrics = collected.named(ended=share == 1 and bool(means))
        return Measured(share, moment.step, moment.epoch, batch, validation, step_s, rate, means, metrics)

    def _by_name(self, micro: tuple[int, ...]) -> dict[str, float]:
        return {name: value / MICRO for name, value in zip(self.metrics, micro, strict=False)}

    def result(self) -> JobResult:
        """Return the job's JobResult without its output and receipt."""
        kind = self.job_log.placed.kind if self.job_log.placed is not None else "train"
        self.job_log.read_costs()
        job_log = self.job_log
        metrics = self._current_metrics.named(ended=True)
        return JobResult(
            job_log.name,
            kind,
            job_log.phase,
            job_log.shortcoming,
            money=job_log.account.money,
            training_metrics=metrics,
            verification=job_log.verification,
            delay=job_log.delay,
            cause_codes=job_log.cause_facts.cause_codes,
        )
