"""The tolerance for bf16 results, expressed as a multiple of the measured rounding error.

The error of a bf16 gradient ranges from 0.2 % to over 30 %, so no fixed tolerance can work. Instead the juror computes
the step or batch in both float32 and bf16, and takes their distance as the rounding error, overall and for each part. A
worker's result passes if it is within a multiple of that error.

Otherwise the juror measures the error again, with perturbed rounding and with unfused attention. A result that still
fails is invalid only if it also fails under much coarser rounding. In the grey zone between the two, the step is
inconclusive. See docs/reference/figures.md for the calibration.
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
from .finding import StepFinding, distance_text
from .perturbation import Dithered

WHOLE_LIMIT = 1.3  # multiple of the rounding error allowed for the whole gradient or batch
PART_LIMIT = 4.0  # multiple allowed per tensor, buffer or example; higher, as they are many and may be small
ERROR_MIN = 2.0**-9  # minimum error relative to the norm; one rounding to bf16 can cause twice as much
SAMPLES = 8  # maximum number of error measurements with perturbed rounding
COARSE_SAMPLES = 4
TRIAL_SAMPLES = 2  # one with fused attention and one without
# Beyond these multiples of the tolerance under coarse rounding, a result is invalid rather than inconclusive.
INVALID_WHOLE = 2.0
INVALID_PART = 10.0

Distances = NDArray[np.float64]
"""L2 distances from the float32 result: first overall, then for each part."""


@dataclass(frozen=True, slots=True)
class Measurement:
    """A juror's own results for one step or batch, and callbacks for measuring it again."""

    names: Sequence[str]  # names of the whole and of each part, for messages
    sizes: Distances  # L2 norms of the float32 result
    shares: Distances
    """Each part's minimum error as a fraction of the overall error, since a small part's may be tiny by chance."""
    own: Distances  # the error of the juror's bf16 result
    recompute: Callable[[], Distances]  # recomputes in bf16 and returns the error; may raise OrderAtFault
    half_batch: Callable[[], Distances]  # returns the error of computing half the batch; may raise OrderAtFault


def judge_distances(
    measurement: Measurement, worker_distances: Distances, seed: int
) -> Generator[None, None, StepFinding]:
    """Verify a worker's result by its distances from the float32 result. Yields heartbeats."""
    error = _RoundingError(measurement, seed)
    try:
        while error.samples < SAMPLES and error.excess(worker_distances).max() > 1:
            yield
            error.sample()
        excess = error.excess(worker_distances)
        worst = int(excess.argmax())
        reason = f"{measurement.names[worst]} differs by more than bf16 rounding"
        figures = error.figures(worker_distances, worst)
        if error.hides_everything:
            return StepFinding(
                float(excess[worst]),
                "it is numerically unstable: bf16 rounding errors dominate the result",
                unverifiable=True,
            )
        if excess[worst] <= 1:
            yield
            if error.hides_half_a_batch():
                return StepFinding(
                    float(excess[worst]),
                    "the tolerance is so wide that half of the batch would pass too",
                    unverifiable=True,
                )
            return StepFinding(float(excess[worst]))
        for _ in range(COARSE_SAMPLES):
            yield
            error.sample(coarse=True)
    except OrderAtFault:  # the computation fails under perturbed rounding
        return StepFinding(
            math.inf, "it is numerically unstable: bf16 rounding errors dominate the result", unverifiable=True
        )
    coarse_excess = error.excess_beyond_grey_zone(worker_distances)
    if coarse_excess.max() <= 1:
        return StepFinding(float(excess[worst]), reason, inconclusive=True, figures=figures)
    return StepFinding(
        float(coarse_excess.max()),
        f"{measurement.names[int(coarse_excess.argmax())]} differs by more than bf16 rounding",
        figures=error.figures(worker_distances, int(coarse_excess.argmax())),
    )


def is_verifiable(measurement: Measurement, seed: int, samples: int = TRIAL_SAMPLES) -> Generator[None, None, bool]:
    """Return whether the tolerance distinguishes the full computation from one on half of the batch."""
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
        """Measure the error with perturbed rounding, alternating unfused and fused attention. Raises OrderAtFault."""
        attention = nullcontext() if self.samples % 2 else unfused_attention()
        with attention, Dithered(self._seed + self.samples, coarse=coarse):
            distances = self._measurement.recompute()
        if not np.isfinite(distances).all():
            raise OrderAtFault("is not finite with other rounding")
        self._largest = np.maximum(self._largest, distances)
        self.samples += 1

    def _tolerances(self) -> Distances:
        tolerances: Distances = PART_LIMIT * np.maximum(self._largest, self._measurement.shares * self._largest[0])
        tolerances[0] = WHOLE_LIMIT * self._largest[0]
        return tolerances

    def excess(self, distances: Distances) -> Distances:
        """Return each distance divided by its tolerance. NaN counts as infinite."""
        with np.errstate(divide="ignore", invalid="ignore"):
            ratios = np.where(distances == 0, 0.0, distances / self._tolerances())
        return np.where(np.isnan(ratios), math.inf, ratios)

    def figures(self, distances: Distances, index: int) -> str:
        """Describe one distance and its tolerance. For the overall distance, name the part that differs most."""
        text = distance_text(distances[index], self._tolerances()[index])
        if index or len(distances) == 1:
            return text
        return f"{text}, most of all in {self._measurement.names[1 + int(self.excess(distances)[1:].argmax())]}"

    def excess_beyond_grey_zone(self, distances: Distances) -> Distances:
        """Return each distance divided by the threshold at which a result is invalid.

        A finite difference is ignored where the juror's gradient is zero, because a ReLU or an expert router may have
        taken the other branch for the worker.
        """
        excess = self.excess(distances) / INVALID_PART
        excess[0] *= INVALID_PART / INVALID_WHOLE
        return np.where((self._tolerances() == 0) & np.isfinite(distances), 0.0, excess)

    @property
    def hides_everything(self) -> bool:
        """Whether a result of zero would pass. A worker may have moved to such a state on purpose."""
        return bool(self._tolerances()[0] > self._measurement.sizes[0])

    def hides_half_a_batch(self) -> bool:
        """Return whether a result from half of the batch would pass. Raises OrderAtFault.

        Only the overall distance counts, because a cheater could compute a few revealing parts exactly.
        """
        return bool(self.excess(self._measurement.half_batch())[0] <= 1)


@contextmanager
def unfused_attention() -> Iterator[None]:
    """Compute attention as separate operations within this block, each rounding to bf16."""
    previous_setting = torch.backends.cuda.fp16_bf16_reduction_math_sdp_allowed()  # type: ignore[no-untyped-call]
    torch.backends.cuda.allow_fp16_bf16_reduction_math_sdp(True)  # this CUDA setting also affects the CPU
    try:
        with sdpa_kernel(SDPBackend.MATH):
            yield
    finally:
        torch.backends.cuda.allow_fp16_bf16_reduction_math_sdp(previous_setting)
