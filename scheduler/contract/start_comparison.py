"""Compares the result of a training job with the weights from which it started."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Literal

from ...protocol.loss_curve import metric_text

VALIDATION_TOLERANCE = 1e-4  # Equal weights may differ by this share of their loss between two machines.
BATCH_TOLERANCE = 0.25  # Batches differ from each other, so only a far higher training loss counts.
BATCHES_MIN = 3
BATCHES_MAX = 50


@dataclass(frozen=True, slots=True)
class StartComparison:
    """The loss before training and that of the result. Workers report them, and jurors do not verify them."""

    initial_loss: float
    result_loss: float
    is_worse: bool
    basis: Literal["validation", "training"] = "validation"

    @staticmethod
    def of_validation(initial_loss: float, result_loss: float) -> StartComparison:
        is_as_good = result_loss <= initial_loss + VALIDATION_TOLERANCE * abs(initial_loss)
        return StartComparison(initial_loss, result_loss, not is_as_good)

    @property
    def fix(self) -> str:
        """The advice in `warning`, or an empty string."""
        advice = "and add a validation set to be sure" if self.basis == "training" else "or train for fewer steps"
        return f"lower the learning rate, {advice}" if self.is_worse else ""

    @property
    def warning(self) -> str:
        """The message for a result that is worse than the start, or an empty string."""
        if not self.is_worse:
            return ""
        if self.basis == "training":
            return (
                f"the result is probably worse than the start: the training loss rose from "
                f"{metric_text(self.initial_loss)} to {metric_text(self.result_loss)} (fix: {self.fix})"
            )
        return (
            f"the result is worse than the start: its validation loss is {metric_text(self.result_loss)}, "
            f"and was {metric_text(self.initial_loss)} at step 0 (fix: {self.fix})"
        )


def comparison_json(comparison: StartComparison | None) -> dict[str, object]:
    if comparison is None:
        return {"worse_than_start": None, "start_comparison": None}
    return {"worse_than_start": comparison.is_worse, "start_comparison": asdict(comparison)}


def has_risen(first_loss: float, losses: Sequence[float]) -> bool:
    """Return whether each of the last batches had a far higher loss than the first one."""
    count = min(len(losses) // 2, BATCHES_MAX)
    return count >= BATCHES_MIN and min(losses[-count:]) > first_loss + BATCH_TOLERANCE * abs(first_loss)
