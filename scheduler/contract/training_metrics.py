"""The batch, epoch and final metrics of a training job, collected from its progress messages.

The worker reports these values, and jurors do not verify them.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from ...protocol.limits.shared import MICRO
from ...protocol.loss_curve import LOSS_MAX, LossCurve, MetricPoint, extended
from ...protocol.messages.deal import Moment, Progress
from .start_comparison import StartComparison, has_risen

STANDARD = "loss", "accuracy"  # the metrics that have a batch_, an epoch_ and a final_ name
LEARNING_RATE = "learning rate"
STEP_TIME = "step time, ms"
SCALES = {LEARNING_RATE: 10**9, STEP_TIME: 1_000}  # Fixed-point scales. All other curves use 10^6.


class TrainingMetrics(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A job's latest metrics, across all its contracts.

    Fields ending in `_micro` are scaled by 10^6. The struct is stored, so every field needs a default.
    """

    batch_micro: dict[str, int] = {}
    epoch_micro: dict[str, int] = {}  # means over the steps of the last epoch that has ended
    validation_micro: dict[str, int] = {}  # Validation metrics at the end of that epoch.
    step_time_us: int = 0
    learning_rate_nano: int = 0
    best_epoch: int | None = None
    best_loss_micro: int = 0
    job: bytes = b""  # The contract that reported most recently.
    earlier_ms: int = 0  # Training time under earlier contracts.
    elapsed_ms: int = 0  # Training time under the current contract.
    curve: LossCurve = ()
    result_step: int = 0  # The step of the result's weights, if a paid claim has its evaluation.
    result_micro: dict[str, int] = {}  # The validation metrics at `result_step`.
    is_best: bool = False  # Whether the result is the best checkpoint rather than the last.
    other_curves: dict[str, tuple[MetricPoint, ...]] = {}  # The curves of all metrics except the loss.
    first_loss_micro: int | None = None  # The loss at the first step, with the untrained weights.
    last_loss_micro: int = 0  # the mean over the last `last_steps` paid steps
    last_steps: int = 0
    has_loss_risen: bool = False  # Whether the last paid steps all had a far higher loss than the first.
    initial_validation_micro: int | None = None  # The validation loss at step 0.
    paid_validation_micro: int | None = None  # The validation loss at the last paid step, if that was evaluated.

    def after(self, progress: Progress, moment: Moment, names: Sequence[str]) -> TrainingMetrics:
        """Return the metrics updated with one `moment` of a progress message. `names` are the job's metric names."""
        if not moment.batch_micro:  # Prediction and inference jobs have no metrics.
            return self
        elapsed_ms = moment.elapsed_ms or 0
        same_run = progress.job == self.job and elapsed_ms >= self.elapsed_ms
        point = moment.step, moment.batch_micro[0], moment.validation_micro[0] if moment.validation_micro else None
        updated = replace(
            self,
            curve=extended(self.curve, point),
            other_curves=self._other_curves_after(progress, moment, names),
            batch_micro=dict(zip(names, moment.batch_micro, strict=False)),
            step_time_us=progress.step_time_us,
            learning_rate_nano=moment.learning_rate_nano,
            job=progress.job,
            earlier_ms=self.earlier_ms + (0 if same_run else self.elapsed_ms),
            elapsed_ms=elapsed_ms,
        )
        if not (losses := moment.validation_micro or moment.epoch_micro):
            return updated
        if self.best_epoch is None or losses[0] < self.best_loss_micro:
            updated = replace(updated, best_epoch=moment.epoch, best_loss_micro=losses[0])
        return replace(
            updated,
            epoch_micro=dict(zip(names, moment.epoch_micro or (), strict=False)),
            validation_micro=dict(zip(names, moment.validation_micro, strict=False)),
        )

    def _other_curves_after(
        self, progress: Progress, moment: Moment, names: Sequence[str]
    ) -> dict[str, tuple[MetricPoint, ...]]:
        batch = dict(zip(names[1:], moment.batch_micro[1:], strict=False))
        validation = dict(zip(names[1:], moment.validation_micro[1:], strict=False))
        points: dict[str, MetricPoint] = {
            name: (moment.step, batch.get(name), validation.get(name)) for name in batch | validation
        }
        points[LEARNING_RATE] = moment.step, moment.learning_rate_nano, None
        if progress.step_time_us:  # It is unknown in the first report after a restart.
            points[STEP_TIME] = moment.step, progress.step_time_us, None
        return self.other_curves | {name: extended(self.other_curves.get(name, ()), points[name]) for name in points}

    def with_evaluations(self, evaluations: Mapping[int, Sequence[int]], names: Sequence[str]) -> TrainingMetrics:
        """Return a copy whose `other_curves` include the validation metrics of paid claims, given by step."""
        curves = dict(self.other_curves)
        for step, values in evaluations.items():
            for name, value in zip(names[1:], values[1:], strict=False):
                points = {point[0]: point for point in curves.get(name, ())}
                points[step] = step, points[step][1] if step in points else None, value
                *earlier, last = (points[key] for key in sorted(points))
                curves[name] = extended(tuple(earlier), last)
        return replace(self, other_curves=curves)

    def with_claimed_losses(self, first_step: int, steps: int, losses: bytes) -> TrainingMetrics:
        """Return a copy with a paid claim's first and last losses. `losses` are float32 at evenly spaced steps."""
        values = struct.unpack_from(f"<{len(losses) // 4}f", losses)
        tail = values[-max(1, len(values) // 10) :]
        if not values or not all(abs(value) < LOSS_MAX for value in (values[0], *tail)):
            return self
        first_loss_micro = self.first_loss_micro if first_step else round(MICRO * values[0])
        return replace(
            self,
            first_loss_micro=first_loss_micro,
            has_loss_risen=first_loss_micro is not None and has_risen(first_loss_micro / MICRO, values),
            last_loss_micro=round(MICRO * sum(tail) / len(tail)),
            last_steps=max(1, steps * len(tail) // len(values)),
        )

    def training_loss(self) -> dict[str, float]:
        """Return the first step's loss as `before`, and the mean of the last `after_steps` steps as `after`."""
        if self.first_loss_micro is None:
            return {}
        before = self.first_loss_micro / MICRO
        return {"before": before, "after": self.last_loss_micro / MICRO, "after_steps": self.last_steps}

    def start_comparison(self) -> StartComparison | None:
        """Compare the paid result with step 0. Without both validation losses, only a clear rise is reported."""
        result_micro = self.result_micro.get("loss", self.paid_validation_micro)
        if self.initial_validation_micro is not None and result_micro is not None:
            return StartComparison.of_validation(self.initial_validation_micro / MICRO, result_micro / MICRO)
        if self.first_loss_micro is not None and self.has_loss_risen and not self.is_best:
            return StartComparison(self.first_loss_micro / MICRO, self.last_loss_micro / MICRO, True, "training")
        return None

    def charts(self) -> dict[str, tuple[tuple[int, float | None, float | None], ...]]:
        """Return the curves of all metrics except the loss, in the units that users see."""

        def scaled(name: str, value: int | None) -> float | None:
            return None if value is None else value / SCALES.get(name, MICRO)

        return {
            name: tuple((step, scaled(name, batch), scaled(name, validation)) for step, batch, validation in curve)
            for name, curve in self.other_curves.items()
        }

    def named(self, *, ended: bool) -> dict[str, float]:
        """Return the available metrics under their user-facing names.

        A job that has `ended` also has final_loss, final_accuracy and best_epoch, taken from the validation set or else
        from epoch means. A job that returns its best checkpoint also has best_step.
        """
        result_metrics = _prefixed("final", self.result_micro, STANDARD) if ended else {}
        result_metrics |= {"best_step": self.result_step} if ended and self.is_best else {}
        if not self.batch_micro:
            return result_metrics
        metrics = _prefixed("batch", self.batch_micro, STANDARD)
        metrics |= {"batch_time_ms": self.step_time_us / 1_000, "learning_rate": self.learning_rate_nano / 1e9}
        metrics |= _prefixed("epoch", self.epoch_micro, STANDARD)
        metrics |= _prefixed("validation", self.validation_micro, tuple(self.validation_micro))
        metrics["total_time_ms"] = self.earlier_ms + self.elapsed_ms
        if ended and self.best_epoch is not None:
            metrics |= _prefixed("final", self.validation_micro or self.epoch_micro, STANDARD)
            metrics["best_epoch"] = self.best_epoch
        return metrics | result_metrics


def _prefixed(prefix: str, micro: dict[str, int], names: Sequence[str]) -> dict[str, float]:
    return {f"{prefix}_{name}": micro[name] / MICRO for name in names if name in micro}
