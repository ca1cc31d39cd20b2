"""The limits under which a job's trial and its steps are computed. The defaults are those of a market."""

from __future__ import annotations

from dataclasses import dataclass

from ....protocol.limits.deal import RETRY_DELAYS_S
from ....protocol.limits.verification import PERTURBED_RUNS_MAX


@dataclass(frozen=True, slots=True)
class ComputeLimits:
    retry_delays_s: tuple[float, ...] = RETRY_DELAYS_S  # The waits after consecutive failures. The last is repeated.
    limits_speed: bool = True  # Whether a job must keep the speed of its bid, and end each step within a time limit.
    perturbed_runs_max: int = PERTURBED_RUNS_MAX  # How often a trial tests whether rounding decides the first step.
