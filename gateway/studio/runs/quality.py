"""Says whether a training is good, from its validation metrics and the scores of its evaluations."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from ....client.record.curve_reader import CurveReader
from ....client.record.scores import RunScore, scores_of
from ....common.records import report_damage
from ....extensions.serving.buyer.evaluation.scoring import score_of
from ....protocol.errors import LocalError
from ....protocol.loss_curve import LOSS_MAX, metric_text
from ....scheduler.buyer.log.phases import Outcome
from ....scheduler.contract.start_comparison import StartComparison
from ...runs.stored import GUESSING_DOCUMENT
from ...runs.training import Training
from .objects import QualityFigure, RunQuality

_OVERFITTING_RISE = 0.1  # of the lowest validation loss
_NOISE = 0.02  # of the first validation loss, since a loss near 0 easily doubles
_GUESSING_MARGIN = 0.05  # of the loss of the mean
_UNKNOWN_INTERVAL = 0.1  # for a share of an unknown number of examples; it is that of about a hundred
_PROGRESS_MIN = 0.01  # of the first validation loss
_PERFECT_ERROR_MAX = 0.05  # of the error of guessing
_PERFECT_SHARE_MIN = 0.99
_LABELS = {"accuracy": "Accuracy", "reward_accuracy": "Reward accuracy", "loss": "Validation loss"}
_UNFINISHED = {
    None: "The run has not ended, so it is not yet known whether the model is good",
    Outcome.CANCELLED: "The run was cancelled, so its model is unfinished",
    Outcome.FAILED: "The run failed, so it has no finished model",
    Outcome.UNSOLD: "No provider took the run, so it has no finished model",
}
_UNMEASURED = "It is not known whether the model is good, since the run has no score on held-out data."
_PERFECT = "The score is nearly perfect, so check that {}: {}."
Validations = Mapping[int, Mapping[str, float]]  # the validation metrics by step


def quality_of(training: Training) -> RunQuality:
    """Return a training's figures, with the most telling one first, and a sentence that judges them."""
    validations: Validations = {}
    scores = list[RunScore]()
    if (record := training.record) is not None:
        try:
            validations = CurveReader(record).validations()
            scores = scores_of(record)
        except LocalError as error:  # One damaged record must not hide the other runs.
            report_damage(error)
            return RunQuality(figures=[], warnings=[], summary="The scores of this run cannot be read.")
        finally:
            record.close()
    guessing = training.document(GUESSING_DOCUMENT, dict[str, float]) or {}
    facts = training.facts
    outcome = None if training.is_active else training.summary.outcome
    quality = validation_quality(validations, guessing, facts.best_step, outcome, facts.start_comparison)
    scores = [score for score in scores if score.is_good is not None]
    if not scores or scores[0].step is not None:
        return replace(quality, figures=[*quality.figures, *map(_score_figure, scores)])
    return _with_scores(quality, scores)


def _with_scores(quality: RunQuality, scores: list[RunScore]) -> RunQuality:
    """Judge a run by its first score, since responses tell more than a loss."""
    figure = _score_figure(scores[0])
    baseline = f"its {scores[0].baseline}"
    text = _figure_text(figure, f"for {baseline}")
    if scores[0].is_good:
        check = "the held-out prompts are not near copies of the training ones"
        warning = _PERFECT.format(check, text) if _is_perfect(figure) else ""
    elif shortfall := _shortfall(figure, {}):
        warning = f"The model is {shortfall} than guessing: {text}."
    else:
        degree = "worse" if figure.after < scores[0].before else "not clearly better"
        warning = f"The model is {degree} than {baseline}: {text}."
    return RunQuality(
        figures=[*map(_score_figure, scores), *quality.figures],
        warnings=[warning, *quality.warnings] if warning else quality.warnings,
        summary=warning or f"The model is better than {baseline}, and than guessing: {text}.",
        is_good=not warning,
    )


def _score_figure(score: RunScore) -> QualityFigure:
    return QualityFigure(
        label=score.label.capitalize(),
        is_share=True,
        before=score.before,
        after=score.accuracy,
        guessing=score.guessing,
        interval=score.interval,
        origin=score.origin,
    )


def validation_quality(
    validations: Validations,
    guessing: Mapping[str, float],
    best_step: float | None,
    outcome: Outcome | None,
    comparison: StartComparison | None = None,
) -> RunQuality:
    """Compare the best step if that is the result, or else the last validation, with step 0 and with guessing."""
    step = int(best_step) if best_step and best_step in validations else max(validations, default=0)
    figures = _figures(validations, step, guessing) if step else {}
    loss = figures.get("loss")
    if comparison is None and loss is not None and loss.before is not None:
        comparison = StartComparison.of_validation(loss.before, loss.after)
    is_worse = outcome is not None and comparison is not None and comparison.is_worse
    # A worker may report any number.
    headline = next((figure for figure in figures.values() if not figure.is_share or 0 <= figure.after <= 1), None)
    quality = RunQuality(figures=list(figures.values()), warnings=[], summary=_UNMEASURED)
    if outcome in _UNFINISHED:
        scores = "" if headline is None else f"; at step {step:,}, {_figure_text(headline)}"
        quality.summary = f"{_UNFINISHED[outcome]}{scores}."
    elif headline is not None:
        quality.is_good, quality.summary = _judgement(headline, guessing, is_worse)
    elif comparison is not None and is_worse:
        losses = f"from {metric_text(comparison.initial_loss)} to {metric_text(comparison.result_loss)}"
        quality.is_good = False
        quality.summary = f"The model probably got worse: its {comparison.basis} loss rose {losses}."
    if quality.is_good is False:
        quality.warnings.append(quality.summary)
    elif comparison is not None and is_worse:
        quality.warnings.append(comparison.warning)
    quality.warnings += _overfitting(validations, step) if step else ()
    return quality


def _judgement(figure: QualityFigure, guessing: Mapping[str, float], is_worse: bool) -> tuple[bool | None, str]:
    """Return whether a finished model is good, and a sentence. `is_worse` says whether its loss has risen."""
    scores = _figure_text(figure)
    # An overconfident classifier has a rising loss, and may still be right more often.
    gain = None if figure.before is None else (figure.after - figure.before) * (1 if figure.is_share else -1)
    if is_worse and not (figure.is_share and gain is not None and gain > 0):
        return False, f"The model got worse in training: {scores}."
    if shortfall := _shortfall(figure, guessing):
        return False, f"The model is {shortfall} than guessing: {scores}."
    if "leaks" in guessing:
        return False, f"The score means little, since the inputs give the target away: {scores}."
    if _is_perfect(figure):
        return False, _PERFECT.format("no input gives the target away", scores)
    if figure.guessing is not None:
        return True, f"The model is better than guessing: {scores}."
    if gain is None or figure.before is None:
        return None, f"It is not known whether the model is good, since there is no score to compare with: {scores}."
    if gain <= _PROGRESS_MIN * abs(figure.before):
        return False, f"The model is no better than before training: {scores}."
    if figure.is_share:  # An untrained classifier may be far below the most common class.
        return None, f"The model is better than before training, but was not compared with guessing: {scores}."
    return True, f"The model is better than before training: {scores}."


def _shortfall(figure: QualityFigure, guessing: Mapping[str, float]) -> str:
    """Return how a figure fails to beat guessing, or "" if it does beat it or the two cannot be compared."""
    if figure.guessing is None:
        return ""
    if figure.after <= figure.guessing if figure.is_share else figure.after >= figure.guessing:
        return "no better"
    if figure.is_share:
        lowest = figure.interval[0] if figure.interval else figure.after - _UNKNOWN_INTERVAL
        return "not clearly better" if lowest <= figure.guessing else ""
    loss_ratio = (figure.after / figure.guessing) ** (2 if "mse_scale" in guessing else 1)
    return "hardly better" if loss_ratio >= 1 - _GUESSING_MARGIN else ""


def _is_perfect(figure: QualityFigure) -> bool:
    """Return whether a score is so close to perfect that a mistake in the data is a likely cause."""
    if not figure.is_share:
        return figure.guessing is not None and figure.after <= _PERFECT_ERROR_MAX * figure.guessing
    return figure.after >= _PERFECT_SHARE_MIN and 1 - figure.after <= _PERFECT_ERROR_MAX * (1 - (figure.guessing or 0))


def _figure_text(figure: QualityFigure, before: str = "before training") -> str:
    """Put a figure into words, with its values before training and for guessing."""

    def text_of(value: float) -> str:
        return metric_text(value, ".0%" if figure.is_share else ".4g" if abs(value) < 1_000 else ",.0f")

    name = figure.label[0].lower() + figure.label[1:] + (f" on {figure.origin}" if figure.origin else "")
    others = {
        before: figure.before,
        "for guessing" if figure.is_share else "for predicting the mean": figure.guessing,
    }
    texts = [f"{text_of(value)} {origin}" for origin, value in others.items() if value is not None]
    return f"its {name} is {text_of(figure.after)}" + (f", against {' and '.join(texts)}" if texts else "")


def _figures(validations: Validations, step: int, guessing: Mapping[str, float]) -> dict[str, QualityFigure]:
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
    if "accuracy" in guessing and 0 <= metrics.get("accuracy", -1) <= 1:
        score = score_of(round(metrics["accuracy"] * guessing["targets"]), int(guessing["targets"]))
        figures["accuracy"].interval = (score.low, score.high)
    return figures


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
