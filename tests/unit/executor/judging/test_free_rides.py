"""A cheat might forge one step to a state in which any gradient passes, and then compute nothing more."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import numpy as np
import pytest
import torch

from cyxnode.executor.judging.juror import Verdict, judge_claim
from cyxnode.executor.judging.port import State
from cyxnode.executor.program.edges import Edges, Sides
from cyxnode.executor.steps.computation import Computation, StepGradient
from cyxnode.executor.steps.order import CheckedOrder
from support.training.judged_orders import claim_of, drive, judged_order, shown_by, train
from support.training.training_orders import CPU

JUMP = 20
MUTED = msgspec.msgpack.encode([(np.arange(2_048, dtype="<u4").tobytes(), bytes(4 * 2_048))] * 2)
"""All numbers of both layers fell below zero, it says."""


class Muting(Computation):
    """Makes one unit of each layer so negative that all other activations appear to be near zero."""

    def attempt(self, state: Any, step: int, edges: Edges | None = None) -> StepGradient:
        return super().attempt(state, step, Sides(MUTED).applying_hook() if step > JUMP else edges)

    def sides(self, state: State, step: int, *, cautious: bool = False) -> bytes:
        return MUTED

    def update(self, state: Any, gradient: Any, step: int, *, inplace: bool = False) -> State:
        after = dict(super().update(state, gradient, step, inplace=inplace))
        for name in ("w.1.bias", "w.4.bias") if step == JUMP else ():
            after[name] = after[name].clone()
            after[name][0] = -1e8
        return after


class Hiding(Computation):
    """Inflates the optimizer state until it hides any gradient, and then reveals the same gradient for every step."""

    def attempt(self, state: Any, step: int, edges: Edges | None = None) -> StepGradient:
        return super().attempt(state, step, edges) if step <= JUMP else super().attempt(self.first, JUMP)

    def update(self, state: Any, gradient: Any, step: int, *, inplace: bool = False) -> State:
        after = super().update(state, gradient, step, inplace=inplace)
        sizes = {"m": 1e15, "v": 1e30} if step == JUMP else {}
        return {name: torch.full_like(one, sizes[name[0]]) if name[0] in sizes else one for name, one in after.items()}


@pytest.mark.slow
@pytest.mark.parametrize("drawn", [(3, 12, 50, 60), (9, 40, 55, 61)])
@pytest.mark.parametrize("make", [Muting, Hiding])
def test_a_jump_to_a_state_that_hides_gradients_is_rejected(
    make: Callable[[CheckedOrder, torch.device], Computation], drawn: tuple[int, ...]
) -> None:
    checked = judged_order("mlp", "adamw", 64)
    worker = make(checked, CPU)
    trainer, outcome = train(worker, stops=False)
    juror = judge_claim(Computation(checked, CPU), claim_of(worker, outcome), drawn, seed=1)
    assert drive(juror, shown_by(trainer)).verdict is Verdict.FALSE
