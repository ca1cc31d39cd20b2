"""The result of checking one step or batch against a tolerance."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StepFinding:
    """The outcome of one check.

    `excess` is the largest error divided by its tolerance. Above 1 the step is invalid, and `reason` says why.
    """

    excess: float
    reason: str = ""
    unverifiable: bool = False  # the step is numerically unstable, so it cannot be verified
    inconclusive: bool = False  # in the grey zone just beyond a bf16 limit

    @property
    def invalid(self) -> bool:
        return not self.unverifiable and not self.inconclusive and self.excess > 1
