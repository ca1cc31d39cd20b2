"""Says whether a training is good, from its validation metrics and its last evaluation."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

from ....client.evaluation.evaluator import Evaluation
from ....client.evaluation.scoring import guessing_warning, score_of
from ....client.record.curve_reader import CurveReader
from ....common.records import report_damage
from ....protocol.errors import LocalError
from ....protocol.loss_curve import LOSS_MAX, metric_text
from .catalogue import Training
from .evaluations import SCORES_DOCUMENT
from .objects import QualityFigure, RunQuality

_OVERFITTING_RISE = 0.1  # of the lowest validation loss
_NOISE = 0.02  # of the first validation loss, since a loss near 0 easily doubles
_GUESSING_MARGIN = 0.05  # of the loss of the mean
_LABELS = {"accuracy": "Accuracy", "reward_accuracy": "Reward accuracy", "loss": "Validation loss"}
Validations = Mapping[int, Mapping[str, float]]  # the validation metrics by step


def quality_of(training: Training, best_step: float | None) -> RunQuality:
    """Return a training's figures, with the most telling one first."""
    if (record := training.record) is None:
        return RunQuality(figures=[], warnings=[])
    try:
        validations = CurveReader(record).validations()
        evaluation = record.document(SCORES_DOCUMENT, Evaluation)
    except LocalError as error:  # One damaged record must not hide the other runs.
        report_damage(error)
        return RunQuality(figures=[], warnings=[])
    finally:
        record.close()
    guessing = {} if training.stored is None else training.stored.guessing
    quality = validation_quality(validations, guessing, best_step, has_ended=not training.is_active)
    if evaluation is not None and evaluation.is_good is not None:
        figure = QualityFigure(
            label="Exact match" if evaluation.metric == "exact" else "Final number",
            is_share=True,
            before=evaluation.base.accuracy,
            after=evaluation.tuned.accuracy,
            guessing=evaluation.guessing.accuracy,
            interval=(evaluation.tuned.low, evaluation.tuned.high),
        )
        quality.figures.insert(0, figure)
        if not evaluation.is_good:
            quality.warnings.insert(0, evaluation.verdict)
    return quality


def validation_quality(
    validations: Validations, guessing: Mapping[str, float], best_step: float | None, *, has_ended: bool
) -> RunQuality:
    """Compare the best step if that is the result, or else the last validation, with step 0 and with guessing."""
    step = int(best_step) if best_step and best_step in validations else max(validations, default=0)
    if not step:
        return RunQuality(figures=[], warnings=[])
    metrics = validations[step]
    figures = {
        name: QualityFigure(
            label=label,
            is_share=name != "loss",
            before=validations.get(0, {}).get(name),
            after=metrics[name],
            guessing=0.5 if name == "reward_accuracy" else guessing.get(name),
            step=step,
        )
        for name, label in _LABELS.items()
        if name in metrics
    }
    if "loss" in figures and guessing.keys() & {"mse_scale", "mae_scale"}:
        figures = {"error": _error_figure(figures["loss"], guessing)} | figures
    warning = ""
    if "accuracy" in guessing and 0 <= metrics.get("accuracy", -1) <= 1:  # A worker may report any number.
        score = score_of(round(metrics["accuracy"] * guessing["targets"]), int(guessing["targets"]))
        figures["accuracy"].interval = (score.low, score.high)
        warning = guessing_warning(score, guessing["accuracy"])
    elif "loss" in guessing and metrics["loss"] >= (1 - _GUESSING_MARGIN) * guessing["loss"]:
        degree = "no better" if metrics["loss"] >= guessing["loss"] else "hardly better"
        warning = (
            f"The model is {degree} than guessing: its loss is {metric_text(metrics['loss'])}, "
            f"and always predicting the mean gives {metric_text(guessing['loss'])}."
        )
    elif metrics.get("reward_accuracy", 1) <= 0.5:
        warning = "The model is no better than guessing: it prefers the chosen answer in at most half of the pairs."
    warnings = [warning] if warning and has_ended else []
    return RunQuality(figures=list(figures.values()), warnings=[*warnings, *_overfitting(validations, step)])


def _error_figure(loss: QualityFigure, guessing: Mapping[str, float]) -> QualityFigure:
    """Convert a regression's loss to an error in the target's unit."""
    is_squared = "mse_scale" in guessing

    def error_of(value: float) -> float:
        if not 0 <= value < LOSS_MAX:  # The page shows LOSS_MAX as "diverged".
            return LOSS_MAX
        return math.sqrt(value) * guessing["mse_scale"] if is_squared else value * guessing["mae_scale"]

    return QualityFigure(
        label=f"Error in the target's unit ({'RMSE' if is_squared else 'MAE'})",
        is_share=False,
        before=None if loss.before is None else error_of(loss.before),
        after=error_of(loss.after),
        guessing=error_of(guessing["loss"]),
        step=loss.step,
    )


def _overfitting(validations: Validations, result_step: int) -> Iterator[str]:
    losses = {step: metrics["loss"] for step, metrics in validations.items() if step <= result_step}
    lowest_step = min(losses, key=losses.__getitem__)
    lowest = losses[lowest_step]
    tolerance = max(_OVERFITTING_RISE * abs(lowest), _NOISE * abs(losses[min(losses)]))
    if lowest_step and losses[result_step] > lowest + tolerance:
        yield (
            f"The model is probably overfitting: its validation loss was {metric_text(lowest)} at step "
            f"{lowest_step:,}, and has risen to {metric_text(losses[result_step])}. "
            'Train for fewer epochs, add data, or switch on "Best".'
        )
