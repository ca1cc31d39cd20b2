"""Perturbation analysis must bound the rounding error of an operator."""

from __future__ import annotations

import pytest
import torch
from torch import Tensor
from torch.nn.functional import gelu

from cyxnode.executor.judging.perturbation import measure_rounding
from support.training.training_orders import result_of


@pytest.mark.parametrize("approximate", ["none", "tanh"])
def test_perturbation_covers_cancellation_inside_an_operator(approximate: str) -> None:
    x = torch.linspace(-7, 7, 30_000)

    def computed(x: Tensor) -> dict[str, Tensor]:
        x = x.clone().requires_grad_()
        found = gelu(x, approximate=approximate)
        return {"x": found.detach(), "g": torch.autograd.grad(found.sum(), x)[0]}

    here = computed(x)
    exact = computed(x.double())
    noise = result_of(measure_rounding(lambda: computed(x), here, 1))
    for name, allowed in noise.items():
        beyond = (here[name] - exact[name]).abs() > 2 * allowed + here[name].abs() / 2**22
        assert beyond.sum() < 3, x[beyond]
