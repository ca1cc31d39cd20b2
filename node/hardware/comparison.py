"""Checks that a GPU and the CPU accept each other's training steps as jurors.

The verification tolerances were measured on CPUs. If a GPU rounds more coarsely, this check reveals it before the node
loses a deposit.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial

import torch

from ...executor.device.description import CPU
from ...executor.judging.rule import attempt_gradient, judge_gradient
from ...executor.judging.update import check_update
from ...executor.steps.computation import Computation
from ...executor.steps.model import State
from ...executor.steps.order import CheckedOrder, check_order
from ...protocol.units import Precision
from .driving import result_of
from .models import USUAL_MODELS, fixed_order

MARGIN_RESOLUTION = 0.1
"""The share of the limit within which a report of the margin stops measuring. A smaller share is an upper bound."""


@dataclass(frozen=True, slots=True)
class Comparison:
    """The outcome of training one model on the device `worker` and verifying it on the device `juror`."""

    model: str
    precision: Precision
    worker: str
    juror: str
    gradient_share: float = 0.0
    """The largest distance of a gradient or a buffer in any step, as a share of its limit."""
    update_share: float = 0.0
    """The same for the optimizer's update. Its limit is a few roundings, so even the juror's own takes about 0.1."""
    problem: str = ""  # empty if every step was accepted

    @property
    def excess(self) -> float:
        """The largest error in any step, as a multiple of its tolerance."""
        return max(self.gradient_share, self.update_share)


def compare_with_cpu(
    device: torch.device, precision: Precision, models: Iterable[str] = USUAL_MODELS, *, enough: float = 1.0
) -> Iterator[Comparison]:
    """Yield two comparisons for each built-in model: the device verified by the CPU, and the reverse."""
    for name in models:
        order = check_order(*fixed_order(name, precision))
        for worker, juror in ((device, CPU), (CPU, device)):
            yield compare(name, order, worker, juror, order.order.units, enough=enough)


def compare(
    model: str, order: CheckedOrder, worker: torch.device, juror: torch.device, count: int, *, enough: float = 1.0
) -> Comparison:
    """Compute `count` steps on `worker`, and verify each on `juror`, until one is not accepted.

    These are the two checks of `judge_step`. They are kept apart, since the update's share would hide the gradient's.
    """
    worker_compute = Computation(order, worker)
    juror_compute = Computation(order, juror)

    def with_activation_masks(state: State, step: int) -> Generator[None, None, Computation]:
        yield
        return juror_compute.with_masks(worker_compute.sides(state, step))

    state = worker_compute.first
    result = Comparison(model, order.order.precision, worker.type, juror.type)
    for step in range(count):
        worker_gradient = worker_compute.gradient(state, step)
        next_state = {**worker_gradient, **worker_compute.update(state, worker_gradient, step)}
        juror_state = {name: tensor.to(juror) for name, tensor in state.items()}
        juror_next_state = {name: tensor.to(juror) for name, tensor in next_state.items()}
        update = check_update(juror_compute.optimizer(step), juror_state, juror_next_state)
        result = replace(result, update_share=max(result.update_share, update.excess))
        if update.invalid:
            return replace(result, problem=f"step {step}: {update.reason}")
        gradient = attempt_gradient(juror_compute, juror_state, step)
        fetch_masks = partial(with_activation_masks, state, step)
        finding = result_of(
            judge_gradient(
                juror_compute, step, juror_state, juror_next_state, gradient, step, fetch_masks, enough=enough
            )
        )
        result = replace(result, gradient_share=max(result.gradient_share, finding.excess))
        if finding.unverifiable or finding.excess > 1:
            return replace(result, problem=f"step {step}: {finding.reason}")
        state = next_state
    return result
