"""Turns a trainer's events into progress reports."""

from __future__ import annotations

import time
from dataclasses import replace

from ...protocol.limits.deal import LOSSES_MAX
from ...protocol.ports.compute import BatchDone
from ..steps import events
from ..steps.computation import Computation
from ..steps.trainer import Trainer


class TrainingProgress:
    """Reports on one run of a trainer. The time per step is a mean that leaves out loading and evaluations."""

    def __init__(self, computation: Computation, trainer: Trainer) -> None:
        self._computation = computation
        self._trainer = trainer
        self._start_step = computation.order.first_step
        self._start_s: float | None = None
        self._evaluations_ms = 0
        self._latest = BatchDone(self._start_step, computation.epoch_of(self._start_step), (), 0, 0)
        self._epoch_means: tuple[int, ...] = ()
        self._initial_metrics: tuple[int, ...] = ()
        self.losses = bytearray()

    def report(self, event: events.Event | None) -> BatchDone | None:
        """Return the report for an event, or None if there is nothing to tell."""
        match event:
            case events.Leaves():
                self.losses += event.losses
            case events.StepsStarted():
                self._start_s = time.monotonic()
                self._start_step = self._latest.step
            case events.StepProgress():
                return self._step_report(event)
            case events.EvaluationStarted():
                return replace(self._latest, is_evaluating=True)
            case events.StartEvaluated(metrics):
                self._initial_metrics = metrics
                return self._latest
            case events.EpochDone(_, metrics, plateau):
                report = self._evaluation_report(metrics)
                if self._computation.checked.validation_batches:
                    self._evaluations_ms += report.elapsed_ms - self._latest.elapsed_ms
                return replace(report, plateau=plateau)
        return None

    def final_report(self, outcome: events.TrainingOutcome) -> BatchDone:
        return replace(self._evaluation_report(outcome.metrics_micro), checkpoint=self._trainer.saved_checkpoint())

    def _elapsed_us(self) -> int:
        return 0 if self._start_s is None else round(1e6 * (time.monotonic() - self._start_s))

    def _evaluation_report(self, metrics: tuple[int, ...] | None) -> BatchDone:
        means = () if metrics is None else self._epoch_means
        return replace(
            self._latest, validation_micro=metrics, epoch_micro=means, elapsed_ms=self._elapsed_us() // 1_000
        )

    def _step_report(self, event: events.StepProgress) -> BatchDone:
        elapsed_us = self._elapsed_us()
        step_us = (elapsed_us - 1_000 * self._evaluations_ms) // (event.step - self._start_step)
        rate_nano = round(1e9 * self._computation.optimizer(event.step - 1).rate)
        self._latest = BatchDone(
            event.step, event.epoch, event.metrics_micro, step_us, rate_nano, elapsed_ms=elapsed_us // 1_000
        )
        self._epoch_means = event.epoch_micro
        report = replace(
            self._latest,
            checkpoint=self._trainer.saved_checkpoint(),
            metric_names=self._computation.metrics,
            losses=event.losses[-4 * LOSSES_MAX :],
            initial_validation_micro=self._initial_metrics,
            warning=event.warning,
        )
        self._initial_metrics = ()
        return report
