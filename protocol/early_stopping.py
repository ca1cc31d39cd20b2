"""The rule of `patience`: training ends after that many evaluations in a row without a lower validation loss.

The worker applies it after each scheduled evaluation, and compares the losses in millionths. Its whole state is a
`Plateau`. The worker stores that for a restart, each claim carries it, and the order for the remaining steps begins
with it, so any worker stops at the same step. For example, with a patience of 2:

    step       100  200  300  400
    loss       0.9  0.7  0.8  0.7
    stale        0    0    1    2   so the training ends after step 400, and its best step is 200

Jurors do not see the validation set, so a worker can lie about the losses. A claim that ends early may therefore be
rounded up only as far as its jurors' fees, which bounds what stopping too early can earn.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .limits.compute import METRIC_MICRO_MAX, STEPS_MAX
from .limits.shared import MICRO
from .loss_curve import metric_text

Step = Annotated[int, Meta(ge=0, le=STEPS_MAX)]
MISCOUNTED = "the worker's claim counts evaluations that were not scheduled"


class Plateau(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The lowest validation loss so far, and how many evaluations have followed it."""

    step: Step  # of the latest evaluation that is counted
    best_step: Step
    best_loss_micro: Annotated[int, Meta(ge=-METRIC_MICRO_MAX, le=METRIC_MICRO_MAX)]
    stale_count: Step

    def __str__(self) -> str:
        evaluations = f"{self.stale_count} evaluation{'s' * (self.stale_count != 1)}"
        best = f"the best was {metric_text(self.best_loss_micro / MICRO)}, at step {self.best_step:,}"
        return f"validation loss did not improve for {evaluations}: {best}"


def after_evaluation(plateau: Plateau | UnsetType, step: int, loss_micro: int) -> Plateau:
    """Return the plateau with one more evaluation. One that a restarted worker repeats is not counted again."""
    if plateau is not UNSET and step <= plateau.step:
        return plateau
    if plateau is UNSET or loss_micro < plateau.best_loss_micro:
        return Plateau(step, step, loss_micro, 0)
    return Plateau(step, plateau.best_step, plateau.best_loss_micro, plateau.stale_count + 1)


def stops_after(patience: int | UnsetType, plateau: Plateau | UnsetType, step: int) -> bool:
    """Return whether a training job ends after `step`."""
    return patience is not UNSET and plateau is not UNSET and plateau.step == step and plateau.stale_count >= patience


def stopping_step(patience: int, losses_micro: Mapping[int, int]) -> int | None:
    """Return the step after which a job with these validation losses, by step, ends. None if it goes on."""
    plateau: Plateau | UnsetType = UNSET
    for step in sorted(losses_micro):
        plateau = after_evaluation(plateau, step, losses_micro[step])
        if stops_after(patience, plateau, step):
            return step
    return None
