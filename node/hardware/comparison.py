"""Checks that a GPU and the CPU accept each other's training steps as jurors.

The verification tolerances were measured on CPUs. If a GPU rounds more coarsely, this check reveals it before the node
loses a deposit.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

import torch

from ...executor.device.description import CPU
from ...executor.judging.rule import attempt_gradient, judge_step
from ...executor.steps.computation import Computation
from ...executor.steps.model import State
from ...executor.steps.order import CheckedOrder, check_order
from ...protocol.units import Precision
from .driving import result_of
from .models import STEPS, USUAL_MODELS, fixed_order


@dataclass(frozen=True, slots=True)
class Comparison:
    """The outcome of training one model on the device `worker` and verifying it on the device `juror`."""

    model: str
    precision: Precision
    worker: str
    juror: str
    excess: float
    """The largest error in any step, as a multiple of its tolerance."""
    problem: str  # empty if every step was accepted


def compare_with_cpu(
    device: torch.device, precision: Precision, models: Iterable[str] = USUAL_MODELS
) -> Iterator[Comparison]:
    """Yield two comparisons for each built-in model: the device verified by the CPU, and the reverse."""
    for name in models:
        order = check_order(*fixed_order(name, precision))
        for worker, juror in ((device, CPU), (CPU, device)):
            yield Comparison(name, precision, worker.type, juror.type, *judge_steps(order, worker, juror))


def judge_steps(
    order: CheckedOrder, worker: torch.device, juror: torch.device, count: int = STEPS
) -> tuple[float, str]:
    """Compute up to `count` steps on `worker`, and verify each on `juror`.

    Returns the largest error as a multiple of its tolerance, and why a step was not accepted, or an empty string. It
    stops at the first such step.
    """
    worker_compute = Computation(order, worker)
    juror_compute = Computation(order, juror)

    def with_activation_masks(state: State, step: int) -> Generator[None, None, Computation]:
        yield
        return juror_compute.with_masks(worker_compute.sides(state, step))

    state = worker_compute.first
    max_excess = 0.0
    for step in range(count):
        worker_gradient = worker_compute.gradient(state, step)
        next_state = {**worker_gradient, **worker_compute.update(state, worker_gradient, step)}
        juror_state = {name: tensor.to(juror) for name, tensor in state.items()}
        juror_next_state = {name: tensor.to(juror) for name, tensor in next_state.items()}
        gradient = attempt_gradient(juror_compute, juror_state, step)
        apply_masks = partial(with_activation_masks, state, step)
        finding = result_of(judge_step(juror_compute, step, juror_state, juror_next_state, gradient, step, apply_masks))
        state = next_state
        max_excess = max(max_excess, finding.excess)
        if finding.unverifiable or finding.excess > 1:
            return max_excess, f"step {step}: {finding.reason}"
    return max_excess, ""
