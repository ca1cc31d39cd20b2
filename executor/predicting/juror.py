"""Verifies batches of predictions, for jurors and for a worker's check of its own results."""

from __future__ import annotations

import math
import secrets
from collections.abc import Callable, Generator, Sequence

from torch import Tensor

from ...protocol.errors import OrderAtFault
from ...protocol.ports.compute import ClaimStatus, Finding
from ..data.tensors import Array
from ..judging.finding import StepFinding
from ..judging.outputs import judge_batch
from ..judging.perturbation import REPETITIONS, count_failures
from ..steps.layout import aligned_copy
from ..steps.predictions import BatchPredictor


class BatchJuror:
    """Recomputes batches and compares them with the delivered `outputs`."""

    def __init__(self, predictor: BatchPredictor, outputs: Array) -> None:
        self._predictor = predictor
        self._outputs = outputs
        self._seed = secrets.randbits(60)
        self._batch_offset = predictor.checked.order.first_batch - 1

    def _attempt(self, unit: int) -> Callable[[], Tensor]:
        return lambda: self._predictor.outputs(self._batch_offset + unit)

    def judge(self, units: Sequence[int]) -> Generator[None, None, Finding]:
        """Verify `units`.

        An unverifiable unit is not replaced: the claim is inconclusive, unless another is invalid.
        """
        doubt = ""
        for unit in units:
            finding = yield from self._check_unit(unit)
            reason = f"unit {unit}: {finding.explanation}"
            if finding.invalid:
                return Finding(ClaimStatus.INVALID, reason)
            if finding.unverifiable or finding.inconclusive:
                doubt = doubt or reason
        return Finding(ClaimStatus.INCONCLUSIVE, doubt) if doubt else Finding(ClaimStatus.VALID)

    def _check_unit(self, unit: int) -> Generator[None, None, StepFinding]:
        """Recompute one unit and compare it with the worker's outputs."""
        attempt = self._attempt(unit)
        rows = self._predictor.checked.rows(self._batch_offset + unit)
        yield
        try:
            juror_outputs = attempt()
        except OrderAtFault:
            failure_count = yield from count_failures(attempt, self._seed)
            return StepFinding(
                math.inf, "this batch fails when it is recomputed", unverifiable=failure_count < REPETITIONS
            )
        worker_outputs = aligned_copy(self._outputs[rows], juror_outputs.device)
        return (
            yield from judge_batch(
                self._predictor, self._batch_offset + unit, worker_outputs, juror_outputs, self._seed
            )
        )

    def fails(self, unit: int) -> Generator[None, None, bool]:
        """Return whether `unit` also fails on this machine, with plain or perturbed rounding."""
        try:
            self._attempt(unit)()
        except OrderAtFault:
            return True
        return bool((yield from count_failures(self._attempt(unit), self._seed)))
