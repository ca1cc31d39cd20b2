"""Whether jurors would accept what a GPU computes, and it what they compute: each judges the other's steps.

The limits of judging were measured on CPUs. A GPU that rounds more coarsely finds out here, where it costs no deposit.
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
    """One model, trained on one device and judged on another."""

    model: str
    precision: Precision
    worker: str
    juror: str
    excess: float  # the largest distance in any step, in units of its limit
    problem: str  # empty if every step was accepted


def compare_with_cpu(
    device: torch.device, precision: Precision, models: Iterable[str] = USUAL_MODELS
) -> Iterator[Comparison]:
    """For each of these fixed models, in both directions."""
    for name in models:
        checked = check_order(*fixed_order(name, precision))
        for worker, juror in ((device, CPU), (CPU, device)):
            yield Comparison(name, precision, worker.type, juror.type, *judge_steps(checked, worker, juror))


def judge_steps(
    checked: CheckedOrder, worker: torch.device, juror: torch.device, count: int = STEPS
) -> tuple[float, str]:
    """Over the first `count` steps: the largest excess, and the reason against the first step that has one."""
    working = Computation(checked, worker)
    judging = Computation(checked, juror)

    def with_sides(state: State, step: int) -> Generator[None, None, Computation]:
        yield
        return judging.taking(working.sides(state, step))

    state = working.first
    worst = 0.0
    for step in range(count):
        shown = working.gradient(state, step)
        after = {**shown, **working.update(state, shown, step)}
        shown_before, shown_after = ({name: one.to(juror) for name, one in each.items()} for each in (state, after))
        gradient = attempt_gradient(judging, shown_before, step)
        sides = partial(with_sides, state, step)
        finding = result_of(judge_step(judging, step, shown_before, shown_after, gradient, step, sides))
        state = after
        worst = max(worst, finding.excess)
        if finding.unclear or finding.excess > 1:
            return worst, f"step {step}: {finding.reason}"
    return worst, ""
