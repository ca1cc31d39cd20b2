"""A worker's backward pass equals PyTorch's, and does not import SymPy."""

import sys

import pytest
import torch

from cyxnode.executor.program.backward import backward
from cyxnode.executor.training.work import TrainingWork
from support.training.training_orders import CPU, posted, result_of


def test_the_gradients_are_those_of_autograd_also_for_an_unused_input():
    inputs = [torch.arange(3.0, requires_grad=True), torch.ones(2, requires_grad=True)]
    scale = torch.tensor(0.3)
    expected = torch.autograd.grad(inputs[0].sin().sum(), inputs, scale, materialize_grads=True)
    torch.testing.assert_close(backward(inputs[0].sin().sum(), inputs, scale), expected, rtol=0, atol=0)
    with pytest.raises(RuntimeError, match="shape"):
        backward(inputs[0].sum(), inputs, torch.ones(1))


def test_a_trial_and_a_training_need_no_symbolic_shapes(monkeypatch):
    order = posted()
    monkeypatch.setitem(sys.modules, "torch.fx.experimental.symbolic_shapes", None)
    work = TrainingWork(order, CPU, 1 << 24)
    assert not result_of(work.attempt()).objection
    assert result_of(work.work(2)).units == 2
