"""The limits of bf16: how far a result may lie from the float32 one, in units of the measured rounding error.

The error of bf16 ranges from 0.2 % to over 30 % of a gradient, so no fixed limit can work. The juror computes the same
step or batch in float32 and in bf16, and the distance of the two is the error, as a whole and for each part. A result
within a multiple of it passes. If it does not, the juror samples the error again with other rounding and with unfused
attention. What still fails is false only if it also fails against much coarser rounding; between the two lies the grey
zone, in which a step is inconclusive. docs/figures.md has the calibration.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn.attention import SDPBackend, sdpa_kernel

from ...protocol.errors import OrderAtFault
from .finding import StepFinding
from .perturbation import Dithered

WHOLE_LIMIT = 1.3  # times the rounding error, for the whole gradient or batch
PART_LIMIT = 4.0  # the same for each tensor, buffer or example: there are many, and some have few numbers
ERROR_MIN = 2.0**-9  # of a result's length: rounding it to bf16 once moves a number by up to twice as much
SAMPLES = 8  # of the error with other rounding, at most
COARSE_SAMPLES = 4
TRIAL_SAMPLES = 2  # one with fused attention and one without
INVALID_WHOLE, INVALID_PART = 2.0, 10.0
"""Times the limit under coarse rounding, beyond which a result is false and not just inconclusive."""

Distances = NDArray[np.float64]
"""Lengths of a difference from the float32 result: of the whole first, then of each part."""


@dataclass(frozen=True, slots=True)
class Measurement:
    """One step or batch as a juror has computed it."""

    names: Sequence[str]  # of the whole and of each part, for messages
    sizes: Distances  # lengths of the float32 result itself
    shares: Distances
    """The least error of each part, as a share of the whole's: one sample of a small part may be tiny by chance."""
    own: Distances  # of the juror's bf16 result
    recompute: Callable[[], Distances]  # the same once more. Raises OrderAtFault.
    half_batch: Callable[[], Distances]  # of the bf16 result of half the batch. Raises OrderAtFault.


def judge_distances(measurement: Measurement, shown: Distances, seed: int) -> Generator[None, None, StepFinding]:
    """Judge a worker's result by its distances from the float32 one. Yields to show that it is alive."""
    error = _RoundingError(measurement, seed)
    try:
        while error.samples < SAMPLES and error.excess(shown).max() > 1:
            yield
            error.sample()
        excess = error.excess(shown)
        worst = int(excess.argmax())
        reason = f"{measurement.names[worst]} differs by more than bf16 rounding"
        if error.hides_everything:
            return StepFinding(
                float(excess[worst]),
                "it is numerically unstable: bf16 rounding errors dominate the result",
                unclear=True,
            )
        if excess[worst] <= 1:
            yield
            if error.hides_half_a_batch():
                return StepFinding(
                    float(excess[worst]), "the tolerance is so wide that half of the batch would pass too", unclear=True
                )
            return StepFinding(float(excess[worst]))
        for _ in range(COARSE_SAMPLES):
            yield
            error.sample(coarse=True)
    except OrderAtFault:  # with other rounding it cannot be computed at all
        return StepFinding(
            math.inf, "it is numerically unstable: bf16 rounding errors dominate the result", unclear=True
        )
    beyond = error.excess_beyond_grey_zone(shown)
    if beyond.max() <= 1:
        return StepFinding(float(excess[worst]), reason, inconclusive=True)
    return StepFinding(
        float(beyond.max()), f"{measurement.names[int(beyond.argmax())]} differs by more than bf16 rounding"
    )


def is_verifiable(measurement: Measurement, seed: int, samples: int = TRIAL_SAMPLES) -> Generator[None, None, bool]:
    """Whether the limits tell the work apart from half of it."""
    error = _RoundingError(measurement, seed)
    try:
        for _ in range(min(samples, TRIAL_SAMPLES)):
            yield
            error.sample()
        yield
        return not error.hides_everything and not error.hides_half_a_batch()
    except OrderAtFault:
        return False


class _RoundingError:
    """The largest distances that honest rounding has produced so far."""

    def __init__(self, measurement: Measurement, seed: int) -> None:
        self._measurement = measurement
        self._seed = seed
        self._largest = np.maximum(measurement.own, ERROR_MIN * measurement.sizes)
        self.samples = 0

    def sample(self, *, coarse: bool = False) -> None:
        """Compute once more with other rounding, every other time with unfused attention. Raises OrderAtFault."""
        attention = nullcontext() if self.samples % 2 else unfused_attention()
        with attention, Dithered(self._seed + self.samples, coarse=coarse):
            found = self._measurement.recompute()
        if not np.isfinite(found).all():
            raise OrderAtFault("is not finite with other rounding")
        self._largest = np.maximum(self._largest, found)
        self.samples += 1

    def _allowed(self) -> Distances:
        allowed: Distances = PART_LIMIT * np.maximum(self._largest, self._measurement.shares * self._largest[0])
        allowed[0] = WHOLE_LIMIT * self._largest[0]
        return allowed

    def excess(self, distances: Distances) -> Distances:
        """Each distance in units of its limit. What is no number counts as infinite."""
        with np.errstate(divide="ignore", invalid="ignore"):
            ratios = np.where(distances == 0, 0.0, distances / self._allowed())
        return np.where(np.isnan(ratios), math.inf, ratios)

    def excess_beyond_grey_zone(self, distances: Distances) -> Distances:
        """A finite change where the juror saw no gradient at all never counts: a ReLU or a router may have fallen the
        other way for the worker alone."""
        excess = self.excess(distances) / INVALID_PART
        excess[0] *= INVALID_PART / INVALID_WHOLE
        return np.where((self._allowed() == 0) & np.isfinite(distances), 0.0, excess)

    @property
    def hides_everything(self) -> bool:
        """Whether a result of zero would pass. A worker may have moved to such a state on purpose."""
        return bool(self._allowed()[0] > self._measurement.sizes[0])

    def hides_half_a_batch(self) -> bool:
        """Judged by the whole alone, since a cheater could compute a few telling parts exactly. Raises OrderAtFault."""
        return bool(self.excess(self._measurement.half_batch())[0] <= 1)


@contextmanager
def unfused_attention() -> Iterator[None]:
    """Attention as separate operations, each of which rounds to bf16."""
    usual = torch.backends.cuda.fp16_bf16_reduction_math_sdp_allowed()  # type: ignore[no-untyped-call]
    torch.backends.cuda.allow_fp16_bf16_reduction_math_sdp(True)  # the CPU reads it too
    try:
        with sdpa_kernel(SDPBackend.MATH):
            yield
    finally:
        torch.backends.cuda.allow_fp16_bf16_reduction_math_sdp(usual)
