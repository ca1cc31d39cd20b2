"""A step that takes a maximum has as little rounding error as any other, so it can be verified."""

import math

import pytest
import torch
from torch.nn import functional

from cyxnode.executor.judging.perturbation import Noise, PerturbedOperands

GROUPS = torch.arange(8).remainder(2)[:, None].expand(8, 6)
SELECTIONS = {
    "amax": lambda x: x.amax(1),
    "amin": lambda x: x.amin(1),
    "aminmax": lambda x: torch.stack(x.aminmax(dim=1)),
    "max": torch.max,
    "min": torch.min,
    "median": torch.median,
    "max of a dimension": lambda x: x.max(1).values,
    "quantile": lambda x: x.quantile(0.3, 1),
    "maximum norm": lambda x: torch.linalg.vector_norm(x, math.inf, 1),
    "matrix norm": lambda x: torch.linalg.norm(x, 1),
    "normalize": lambda x: functional.normalize(x, math.inf),
    "scatter": lambda x: torch.zeros(2, 6).scatter_reduce(0, GROUPS, x, "amax", include_self=False),
    "scatter in place": lambda x: torch.zeros(2, 6).scatter_reduce_(0, GROUPS, x, "amin"),
    "pairwise distance": lambda x: functional.pairwise_distance(x[:4], x[4:], math.inf),
}


@pytest.mark.parametrize("name", SELECTIONS)
def test_perturbation_keeps_the_gradient_of_a_selection(name):
    weight = torch.randn(8, 6, requires_grad=True)

    def gradient():
        return torch.autograd.grad(SELECTIONS[name](weight.tanh()).square().sum(), weight)[0]

    expected = gradient()
    for seed in range(8):
        with PerturbedOperands(Noise(seed)):
            perturbed = gradient()
        torch.testing.assert_close(perturbed, expected, rtol=1e-3, atol=1e-4)
