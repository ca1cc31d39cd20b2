"""What a rule says about one step or batch."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StepFinding:
    """`excess` is the largest measure in units of its limit: above 1 the step is false, and `reason` says by what."""

    excess: float
    reason: str = ""
    unclear: bool = False  # rounding decides about this step: nobody can judge it
    inconclusive: bool = False  # in the grey zone just beyond a bf16 limit

    @property
    def false(self) -> bool:
        return not self.unclear and not self.inconclusive and self.excess > 1
