"""Tolerances for an optimizer's results.

The optimizer runs in float32 in every precision. Each of its results is a short sum, and may differ from the exact one
by a few roundings of the sum's terms. CUDA's fused kernels also round the betas to float32 before they subtract them
from 1, which changes `1 - 0.999` by a hundred roundings; the tolerances allow for that separately.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from torch import Tensor

ROUNDINGS_MAX = 8  # each is 2^-23 of the sum of the terms' magnitudes; calibrated by benchmarks/step_limits.py
TOLERANCE = ROUNDINGS_MAX * 2.0**-23
SETTING_ERROR = 2.0**-24  # twice the largest error of a setting below 1 that is rounded to float32
UNDERFLOW = 2.0**-126  # the smallest normal float32: a result below it may lose all of its digits


def with_decay(gradient: Tensor, weights: Tensor, decay: float) -> tuple[Tensor, Tensor]:
    """Return the gradient with weight decay added, and the sum of the two terms' magnitudes."""
    if not decay:
        return gradient, gradient.abs()
    return gradient + decay * weights, gradient.abs() + (decay + UNDERFLOW / TOLERANCE) * weights.abs()


def average_error(old: Tensor, new: Tensor, beta: float, value: Tensor, magnitude: Tensor, share: float) -> Tensor:
    """Return the error of `new = beta * old + share * value`, divided by its tolerance.

    The full magnitude of `old` counts as a term, because `lerp` subtracts it.
    """
    tolerance = TOLERANCE * old.abs() + (TOLERANCE * share + SETTING_ERROR) * magnitude + 4 * UNDERFLOW
    return (new - beta * old - share * value).abs_() / tolerance
