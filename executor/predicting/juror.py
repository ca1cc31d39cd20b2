"""The rule for batches of predictions, which jurors and a worker's own recheck share."""

from __future__ import annotations

import math
import secrets
from collections.abc import Callable, Generator, Sequence

from torch import Tensor

from ...protocol.errors import OrderAtFault
from ...protocol.ports.compute import ClaimStatus, Finding
from ..data.tensors import Array
from ..judging.finding import StepFinding as Compared
from ..judging.outputs import judge_batch
from ..judging.perturbation import REPETITIONS, failures
from ..steps.layout import aligned_copy
from ..steps.predictions import BatchPredictor


class BatchJuror:
    """Computes batches, and compares them."""

    def __init__(self, predictions: BatchPredictor, outputs: Array) -> None:
        self._predictions = predictions
        self._outputs = outputs
        self._seed = secrets.randbits(60)
        self._before = predictions.checked.order.first_batch - 1

    def _attempt(self, unit: int) -> Callable[[], Tensor]:
        return lambda: self._predictions.outputs(self._before + unit)

    def judge(self, units: Sequence[int]) -> Generator[None, None, Finding]:
        """No other unit takes the place of one that cannot be judged. The rest are checked: a false one decides."""
        doubt = ""
        for unit in units:
            found = yield from self._look(unit)
            reason = f"unit {unit}: {found.reason} ({found.excess:.3g} times the limit)"
            if found.false:
                return Finding(ClaimStatus.INVALID, reason)
            if found.unclear or found.inconclusive:
                doubt = doubt or reason
        return Finding(ClaimStatus.INCONCLUSIVE, doubt) if doubt else Finding(ClaimStatus.VALID)

    def _look(self, unit: int) -> Generator[None, None, Compared]:
        """Whether a unit is right."""
        attempt = self._attempt(unit)
        rows = self._predictions.checked.rows(self._before + unit)
        yield
        try:
            own = attempt()
        except OrderAtFault:
            failed = yield from failures(attempt, self._seed)
            return Compared(math.inf, "this batch fails when it is recomputed", unclear=failed < REPETITIONS)
        shown = aligned_copy(self._outputs[rows], own.device)
        return (yield from judge_batch(self._predictions, self._before + unit, shown, own, self._seed))

    def fails(self, unit: int) -> Generator[None, None, bool]:
        """Whether a unit cannot be computed here either, if need be with other rounding."""
        try:
            self._attempt(unit)()
        except OrderAtFault:
            return True
        return bool((yield from failures(self._attempt(unit), self._seed)))
