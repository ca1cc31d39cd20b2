"""A step can be dropped between any two operations, and the steps before it stand."""

from __future__ import annotations

import pytest
import torch

from cyxnode.executor.program import interruption
from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.interruption import INTERRUPTION
from cyxnode.executor.steps import model
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.trainer import Trainer
from support.training.training_orders import CPU, result_of, small_order


@pytest.mark.parametrize(("owner", "name"), [(GraphRunner, "run"), (model, "backward")], ids=["forward", "backward"])
def test_a_dropped_step_leaves_the_claim_of_the_steps_before_it(monkeypatch, owner, name):
    def trainer():
        return Trainer(Computation(checked, CPU), bytes_max=1 << 24)

    def signalled_in_the_fourth(*arguments, **kwargs):
        if not torch.is_grad_enabled():  # the evaluation before the first step
            return real(*arguments, **kwargs)
        if len(completed) == 3:
            INTERRUPTION.request()
        completed.append(result := real(*arguments, **kwargs))
        return result

    checked = small_order()
    completed = []
    real = getattr(owner, name)
    expected = result_of(trainer().train(3))
    monkeypatch.setattr(interruption, "LONG_STEP_S", 0.0)
    monkeypatch.setattr(INTERRUPTION, "requested", False)
    monkeypatch.setattr(owner, name, signalled_in_the_fourth)
    outcome = result_of(trainer().train())
    assert (len(completed), outcome.units, outcome.fault, outcome.reason) == (3, 3, False, interruption.REASON)
    assert (outcome.root, bytes(outcome.weights)) == (expected.root, bytes(expected.weights))
