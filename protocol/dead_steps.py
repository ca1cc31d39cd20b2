"""Dead steps are not paid. A step is dead when so little of the model has a gradient that computing it is nearly free.

An entry of a gradient is *active* if it exceeds a thousandth of its tensor's root mean square. Each step is compared
with the *reference*: the number of active entries in the job's first step. Entries that have no gradient in either,
such as unused rows of an embedding, count for neither. The worker states the reference in the job's first claim, and
the buyer copies it into the orders that continue the job. With a reference of 0 no step is dead. Nor is a step
whose batches have no labels: the buyer's data decides that, and not the worker.
"""

from __future__ import annotations

from .errors import OrderAtFault

ACTIVE_SHARE_OF_RMS = 1e-3
WORKER_FLOOR = 1 / 8  # a worker stops before a step with less than this fraction of the reference
JUROR_FLOOR = 1 / 10  # jurors reject a step with less than this fraction of the reference
ROUNDING_MARGIN = JUROR_FLOOR / WORKER_FLOOR  # the factor by which the counts of two honest machines may differ


def dead_step(step: int, active: int, reference: int) -> OrderAtFault | None:
    """Return the error that the buyer gets if the worker must stop before this step, or None."""
    if active >= WORKER_FLOOR * reference:
        return None
    return OrderAtFault(
        f"step {step} has a gradient for {active / reference:.1%} as many weights as the first step, so the model "
        "hardly learns: lower the learning rate, or continue from this result with stop_on_dead_gradient=False"
    )
