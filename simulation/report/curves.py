"""Means over seeds and their 95 % confidence intervals, from Student's t-distribution."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import cache
from statistics import fmean, stdev

CONFIDENCE = 0.95
BISECTION_STEPS = 50
SHARE_METRICS = ("sold_share", "utilisation")  # Shown in percent.


def mean_with_interval(values: Sequence[float]) -> dict[str, float | None]:
    """Return the number of values, their mean, and the ends of its confidence interval, which needs two values."""
    mean = fmean(values) if values else None
    if mean is None or len(values) == 1:
        return {"seeds": len(values), "mean": mean, "low": None, "high": None}
    margin = t_critical(len(values) - 1) * stdev(values) / math.sqrt(len(values))
    return {
        "seeds": len(values),
        "mean": round(mean, 6),
        "low": round(mean - margin, 6),
        "high": round(mean + margin, 6),
    }


@cache
def t_critical(degrees: int) -> float:
    """Return the t with P(|T| < t) = CONFIDENCE, for these degrees of freedom.

    With t = sqrt(degrees) * tan(angle), the density is proportional to cos(angle) ** (degrees - 1).
    """
    low = 0.0
    high = math.pi / 2
    target = CONFIDENCE * _cosine_integral(degrees - 1, high)
    for _ in range(BISECTION_STEPS):
        middle = (low + high) / 2
        if _cosine_integral(degrees - 1, middle) < target:
            low = middle
        else:
            high = middle
    return math.sqrt(degrees) * math.tan(low)


def _cosine_integral(power: int, angle: float) -> float:
    """Integrate cos ** power from 0 to `angle`, by the reduction formula."""
    integral = math.sin(angle) if power % 2 else angle
    for exponent in range(2 + power % 2, power + 1, 2):
        integral = (math.cos(angle) ** (exponent - 1) * math.sin(angle) + (exponent - 1) * integral) / exponent
    return integral
