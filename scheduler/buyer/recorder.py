"""Writes what a buyer learns of one job to its log, and tells the user as it comes."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace

import structlog
from msgspec import structs

from ...protocol.errors import LocalError
from ...protocol.limits.job import PROGRESS_KEPT_MS
from ...protocol.limits.shared import MICRO
from ...protocol.loss_curve import with_claimed
from ...protocol.messages.deal import ClaimFile, Moment, Progress
from ...protocol.ports.machine import Clock, Journal
from ...protocol.ports.programs import Programs, SingleProgram
from ..contract.events import JobEvent, Placed, Reached, Troubled, Worked, clipped, stage_of
from ..contract.training_metrics import TrainingMetrics
from .log.job_log import JobLog, begin_job_log, read_job_log
from .purchase.saved_states import SavedStates
from .quote import Quote
from .request import JobResult, Measured, News, Stage

log = structlog.get_logger()


def evaluation_text(step: int, metrics: Mapping[str, float]) -> str:
    return f"step {step}: validation " + ", ".join(f"{name} {value:.4g}" for name, value in metrics.items())


@dataclass(slots=True)
class EarlyStopping:
    """Early stopping: a training has learnt what it can when its held-out loss does not fall any more. `epochs` is how
    many may go by without a better one.

    Workers tell twice a second, so a quick training may go on for a few epochs more. Where very many end in that time
    some are left out, and do not count.
    """

    epochs: float
    by_steps: bool = False  # the order has `eval_steps`, so `epochs` counts evaluations
    best: float = math.inf
    best_epoch: int = -1  # counted from 0, as in the metrics
    _heard: tuple[int, int] = (-1, 0)  # epoch and step
    _without: int = 0

    def is_over(self, news: Measured) -> bool:
        """Whether nothing more is to be hoped for, after this piece of news."""
        moment = news.epoch, news.step if self.by_steps else 0
        if "loss" in news.validation and moment > self._heard:
            self._heard, loss = moment, news.validation["loss"]
            if loss < self.best:
                self.best = loss
                self.best_epoch = news.epoch
                self._without = 0
            else:
                self._without += 1
        return self._without >= self.epochs

    @property
    def reason(self) -> str:
        best = f"the best was {self.best:.4g}, in epoch {self.best_epoch}"
        return (
            f"validation loss did not improve for {self.epochs} {'evaluations' if self.by_steps else 'epochs'}: {best}"
        )


@dataclass(slots=True)
class JobRecorder:
    """`told` is what the journal has of the job; its number is 0 before it has anything."""

    clock: Clock
    journal: Journal
    observe: Callable[[News], None]
    metrics: tuple[str, ...] = ("loss",)
    programs: Programs = field(default_factory=SingleProgram)
    told: JobLog = field(init=False)
    _worked_ms: int = -PROGRESS_KEPT_MS
    _unwritten: Worked | None = None  # the newest progress, if it came too soon after the one before
    _gathered: TrainingMetrics | None = None
    _evaluated: dict[int, str] = field(default_factory=dict)  # what the user was told, by step

    def __post_init__(self) -> None:
        self.told = JobLog(self.journal, 0)

    def place(self, quote: Quote, results: str) -> None:
        """The order is accepted here: its log begins."""
        request = quote.request
        limits = quote.limits
        self.told = begin_job_log(self.journal)
        self.metrics = request.metrics
        self.programs.follow(self.told.number)
        what = clipped(request.what)
        process = os.getpid()
        placed = Placed(
            kind=request.kind, what=what, price_limit=quote.price_limit, results=results, process=process,
            budget=limits.budget, max_cost=limits.max_cost, adapter=request.adapter, name=clipped(request.terms.name),
        )  # fmt: skip
        self.tell(placed)

    def reprice(self, quote: Quote) -> None:
        """The default budget has changed."""
        assert self.told.placed is not None
        self.tell(structs.replace(self.told.placed, price_limit=quote.price_limit, budget=quote.limits.budget))

    def take_up(self, told: JobLog) -> None:
        """Go on with a job that was placed earlier. LocalError while another program follows it."""
        if not self.programs.follow(told.number):
            fix = f"that process saves the result; see cyxnode job explain {told.name}"
            raise LocalError("another process with this identity is following it", field="job", fix=fix)
        # Another program may have added to it since `told` was read.
        self.told = read_job_log(self.journal, told.number) or replace(told, journal=self.journal)

    def tell(self, fact: JobEvent) -> None:
        """The next fact. LocalError when the disk refuses one without which the job cannot go on."""
        self._write_progress()
        now_ms = self.clock.unix_ms()
        needed = self.told.needs(fact)
        stage, detail = stage_of(fact)
        # Successive claims may have the same jury.
        if stage not in ("", "seated") and not needed and self.told.details.get(stage) == detail:
            return  # nothing new
        try:
            self.told.write(now_ms, fact)
        except LocalError as error:
            if needed:
                raise
            log.warning("could not write a job event to the journal", job=self.told.name, cause=str(error))
        self.told.add(now_ms, fact)
        if stage:
            log.info("stage", job=self.told.name, stage=stage, detail=detail)
            self.observe(Stage(stage, now_ms, detail, unverified=isinstance(fact, Reached) and fact.unverified))

    def stage(self, name: str, detail: str = "") -> None:
        self.tell(Reached(name, clipped(detail)))

    def trouble(self, detail: str) -> None:
        self.tell(Troubled(clipped(detail)))

    def progressed(self, news: Progress) -> list[Measured]:
        measured = [self._measured(news, moment) for moment in news.moments]
        for one in measured:
            self.observe(one)
        last = news.moments[-1]
        loss_micro = last.batch_micro[0] if last.batch_micro else 0
        self._unwritten = Worked(
            progress_ppm=last.progress_ppm, epoch=last.epoch, loss_micro=loss_micro, metrics=self._so_far
        )
        is_due = self.clock.unix_ms() >= self._worked_ms + PROGRESS_KEPT_MS
        if is_due or self.told.ended or any(moment.epoch_micro for moment in news.moments):
            self._write_progress()
        return measured

    def fill_curve(self, first_step: int, claims: Iterable[ClaimFile]) -> None:
        """Add the losses of those paid instalments of which no progress was heard, as when the buyer was away."""
        self._write_progress()
        metrics = self._so_far
        curve = self._so_far.curve
        for claim in claims:
            # the last report of an instalment may come long after its work
            validation = {one[0]: one[1] for one in claim.evaluations if 0 < one[0] - first_step <= claim.units}
            if validation or not any(first_step < point[0] < first_step + claim.units for point in metrics.curve):
                curve = with_claimed(curve, first_step, claim.units, claim.losses, validation)
            evaluations = {one[0]: one[1:] for one in claim.evaluations if one[0] in validation}
            metrics = metrics.with_evaluations(evaluations, self.metrics)
            metrics = metrics.with_claimed_losses(first_step, claim.units, claim.losses)
            first_step += claim.units
        if (metrics := structs.replace(metrics, curve=curve)) != self._so_far:
            self._store(metrics)

    def show_evaluation(self, step: int, metrics: Mapping[str, float]) -> None:
        """Of a job with `eval_steps`, as a line that stays. The log has it in the loss curve."""
        detail = evaluation_text(step, metrics)
        if metrics and self._evaluated.get(step) != detail:
            self._evaluated[step] = detail
            self.observe(Stage("evaluated", self.clock.unix_ms(), detail))

    def note_saved(self, saved: SavedStates) -> None:
        """Say which weights are the result and what is missing, and make their metrics the job's final ones."""
        for step, micro in saved.evaluations.items():
            self.show_evaluation(step, self._named(micro))
        if saved.missing:
            steps = ", ".join(map(str, saved.missing))
            cause = next(iter(saved.missing.values()))
            self.trouble(f"{len(saved.missing)} checkpoints are missing ({cause}), of the steps {steps}")
        if saved.order.result and (unknown := len({*saved.checkpoints, saved.last_step} - saved.evaluations.keys())):
            self.trouble(
                f"the worker reported no validation loss for {unknown} checkpoints, so they cannot be the best"
            )
        step = saved.best_step or saved.last_step
        metrics = dict(zip(self.metrics, saved.evaluations.get(step, ()), strict=False))
        if metrics and step != self._so_far.result_step:
            self._write_progress()
            chosen = saved.best_step is not None
            self._store(structs.replace(self._so_far, result_step=step, result_micro=metrics, is_best=chosen))

    def _store(self, metrics: TrainingMetrics) -> None:
        self._gathered, loss_micro = metrics, metrics.curve[-1][1] if metrics.curve else 0
        last = self.told.worked[1] if self.told.worked else Worked(progress_ppm=0, epoch=0, loss_micro=loss_micro)
        self.tell(structs.replace(last, metrics=metrics))

    def _write_progress(self) -> None:
        worked = self._unwritten
        self._unwritten = None
        if worked is not None:
            self._worked_ms = self.clock.unix_ms()
            self.tell(worked)

    @property
    def _so_far(self) -> TrainingMetrics:
        """A job that is taken up again goes on from those in its journal."""
        return self._gathered or (TrainingMetrics() if self.told.worked is None else self.told.worked[1].metrics)

    def _measured(self, news: Progress, moment: Moment) -> Measured:
        batch = self._named(moment.batch_micro)
        held_out = self._named(moment.validation_micro)
        step_s = news.step_time_us / MICRO
        rate = moment.learning_rate_nano / 1e9
        self._gathered = self._so_far.after(news, moment, self.metrics)
        share = moment.progress_ppm / MICRO
        means = self._named(moment.epoch_micro or ())
        named = self._gathered.named(ended=share == 1 and bool(means))
        return Measured(share, moment.step, moment.epoch, batch, held_out, step_s, rate, means, named)

    def _named(self, micro: tuple[int, ...]) -> dict[str, float]:
        return {name: value / MICRO for name, value in zip(self.metrics, micro, strict=False)}

    def result(self, *last: str) -> JobResult:
        """The end, without result and receipt; `last` is one more stage, and its detail."""
        if last:
            self.stage(*last)
        kind = self.told.placed.kind if self.told.placed is not None else "train"
        self.told.read_costs()
        told = self.told
        metrics = self._so_far.named(ended=True)
        return JobResult(
            told.name, kind, told.phase, told.shortcoming, money=told.account.money, training_metrics=metrics
        )
