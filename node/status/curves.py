"""Derives the dashboard's loss curve of a bought job from its run record."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, field
from itertools import pairwise, starmap

from ...client.record.curve_reader import CurveReader
from ...client.record.entries import Curve
from ...client.record.store import RunRecord
from ...client.record.views import outline
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.loss_curve import LOSS_MAX, LOSS_POINTS_MAX, LossCurve, LossPoint

BUCKETS_MAX = 2 * LOSS_POINTS_MAX  # ranges of steps whose extremes are kept between two updates


@dataclass(slots=True)
class LossOutline:
    """An outline of a run's training and validation loss, which reads only the new steps at each update.

    `curve` is empty if the record has no loss or is unreadable.
    """

    curve: LossCurve = ()
    _cursor: str = ""
    _training: dict[int, float] = field(default_factory=dict)  # the extremes before the cursor's step
    _validation: dict[int, float] = field(default_factory=dict)
    _training_at_validations: dict[int, float] = field(default_factory=dict)

    def update(self, record: RunRecord) -> None:
        reader = CurveReader(record)
        try:
            cursor = reader.cursor()
            first_step = reader.first_unread_step(self._cursor)
            curves = reader.losses(first_step)
            next_step = reader.first_unread_step(cursor)
        except LocalError:
            self.curve = ()
            self._cursor = ""
            return
        if not first_step:
            self._training = {}
            self._validation = {}
            self._training_at_validations = {}
        new_training = curves.get("loss", Curve([], []))
        new_validation = curves.get("validation_loss", Curve([], []))
        training = _joined(self._training, new_training)
        validation = _joined(self._validation, new_validation)
        if not training.steps:
            self.curve = ()
            self._cursor = ""
            return
        beside = self._training_at_validations | {step: _value_at(training, step) for step in new_validation.steps}
        self._cursor = cursor if next_step else ""
        self._training = _extremes_before(training, next_step)
        self._validation = _extremes_before(validation, next_step)
        self._training_at_validations = {step: beside[step] for step in self._validation}
        shown_training = outline(_with_tail(self._training, training, next_step), LOSS_POINTS_MAX)
        shown_validation = outline(_with_tail(self._validation, validation, next_step), LOSS_POINTS_MAX // 2)
        points: dict[int, LossPoint] = {step: (step, _micro(loss), None) for step, loss in shown_training.items()}
        points |= {step: (step, _micro(beside[step]), _micro(loss)) for step, loss in shown_validation.items()}
        self.curve = tuple(points[step] for step in sorted(points))


def _joined(earlier: dict[int, float], later: Curve) -> Curve:
    return Curve([*earlier, *later.steps], [*earlier.values(), *later.values])


def _with_tail(head: dict[int, float], curve: Curve, first_step: int) -> Curve:
    start = bisect_left(curve.steps, first_step)
    return _joined(head, Curve(curve.steps[start:], curve.values[start:]))


def _value_at(curve: Curve, step: int) -> float:
    """Return the value of a step, or else that of the next one or of the last one."""
    return curve.values[min(bisect_left(curve.steps, step), len(curve.steps) - 1)]


def _extremes_before(curve: Curve, end_step: int) -> dict[int, float]:
    """Thin the steps before `end_step` to the first one and the extremes of each range of steps.

    The ranges double in width as a run grows, so thinning again loses none of the wider ranges' extremes.
    """
    steps, values = curve
    count = bisect_left(steps, end_step)
    width = 1 << (end_step // BUCKETS_MAX).bit_length()
    bounds = [bisect_left(steps, step, hi=count) for step in range(0, end_step + width, width)]
    indices = {0} if count else set()
    for span in filter(None, starmap(range, pairwise(bounds))):
        indices |= {min(span, key=values.__getitem__), max(span, key=values.__getitem__)}
    return {steps[index]: values[index] for index in sorted(indices)}


def _micro(loss: float) -> int:
    return round(MICRO * max(-LOSS_MAX, min(loss, LOSS_MAX)))
