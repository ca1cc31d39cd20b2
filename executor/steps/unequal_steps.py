"""Prices the steps of a token stream, in which one long example makes a few steps far more expensive.

All steps are paid alike, and jurors draw them uniformly, so the mean cost pays worker and jurors fairly. But the pool
and a juror's time limit follow from that price too, and must suffice for the most expensive step.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from ...protocol.limits.trade import LARGE_UNIT_MFLOP, LONG_STEP_MFLOP, LONG_STEP_UNITS

_STANDARD_POOL_STEP_MAX_MFLOP = 8 * LARGE_UNIT_MFLOP  # A CPU would time out during a longer step.
_TIMED_COST_MAX = 4  # times the mean


def priced_mflop(costs: NDArray[np.float64]) -> float:
    """Return the work that each step counts for: the mean, unless the most expensive step needs more."""
    largest = float(costs.max())
    for_time_limit = (largest - LONG_STEP_MFLOP) / LONG_STEP_UNITS
    for_pool = LARGE_UNIT_MFLOP + 1 if largest > _STANDARD_POOL_STEP_MAX_MFLOP else 0
    return max(float(costs.mean()), for_time_limit, for_pool)


def step_to_time(costs: NDArray[np.float64]) -> int:
    """Return the most expensive step that a trial has time for. The buyer waits only for a few mean steps."""
    return int(np.where(costs <= _TIMED_COST_MAX * costs.mean(), costs, 0).argmax())
