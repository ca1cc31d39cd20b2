"""On a market, dead steps are not paid. A dead step has so few gradient entries that computing it is nearly free.

An entry of a gradient is *active* if it exceeds a thousandth of its tensor's root mean square. Each step is compared
with the *reference*, a number of active entries. The buyer states it in the order (see `gradient_reference.py` in
`prepare/jobs`), or leaves it to the job's first step. In that case the worker states it in the job's first claim, and
the buyer copies it into the orders that continue the job. A step whose batches have no labels is never dead: the
buyer's data decides that, and not the worker.

With a reference of 0 no step is dead, and the worker only warns its buyer of a long run of such steps. Buyers order
that in a group and without a jury, where the rule would protect nobody's money.
"""

from __future__ import annotations

from .errors import OrderAtFault

ACTIVE_SHARE_OF_RMS = 1e-3
WORKER_FLOOR = 1 / 8  # a worker stops before a step with less than this fraction of the reference
JUROR_FLOOR = 1 / 10  # jurors reject a step with less than this fraction of the reference
ROUNDING_MARGIN = JUROR_FLOOR / WORKER_FLOOR  # the factor by which the counts of two honest machines may differ
WARNING_STEPS = 10  # A worker warns of this many dead steps in a row. Fewer may just be easy batches.
WARNING_TEXT = "steps in a row have had almost no gradient"
_FITTED_LOSS_MAX = 1e-6
_CONTINUE = "continue from this result with stop_on_dead_gradient=False"


class DeadStep(OrderAtFault):
    """The next step is dead, although its loss shows that the model does not fit its batch."""


def is_dead(active: int, reference: int) -> bool:
    """Return whether a worker must stop before a step with `active` gradient entries."""
    return active < WORKER_FLOOR * reference


def dead_step(step: int, active: int, reference: int, loss: float | None = None) -> OrderAtFault | None:
    """Return the error that the buyer gets if the worker must stop before this step, or None."""
    if not is_dead(active, reference):
        return None
    if _is_fitted(loss):
        return OrderAtFault(
            f"step {step} has a loss of 0, since the model already fits its batch, and a step without a gradient ends "
            f"this job: keep this result, or {_CONTINUE}"
        )
    return DeadStep(
        f"step {step} has a gradient for {active / reference:.1%} as many weights as the job had at first, so the "
        f"model hardly learns: lower the learning rate, or {_CONTINUE}"
    )


def sparse_batch(step: int) -> OrderAtFault:
    """Return the error for a dead step that the untrained weights would have given too."""
    return OrderAtFault(
        f"the batch of step {step} uses under an eighth as many weights as the first one, whatever the model has "
        f"learnt, and such a step ends this job: shuffle the data, use larger batches, or {_CONTINUE}"
    )


def dead_steps_warning(step: int, count: int, loss: float) -> str:
    """Return the warning for a job that goes on after `count` dead steps in a row, which end with `step`."""
    if _is_fitted(loss):
        cause = "since the model already fits their batches (fix: train for fewer steps, or on more data)"
    else:
        cause = "so the model hardly learns (fix: lower the learning rate)"
    return f"up to step {step}, {count} {WARNING_TEXT}, {cause}"


def _is_fitted(loss: float | None) -> bool:
    return loss is not None and abs(loss) < _FITTED_LOSS_MAX
