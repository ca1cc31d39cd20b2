"""Random operators use the protocol's deterministic RNG, and have the same distributions as PyTorch's."""

from __future__ import annotations

from typing import Any

import pytest
import torch
from torch import Tensor

from cyxnode.executor.program.drawn import RANDOM_OPERATORS
from cyxnode.executor.program.draws import RandomStream

ZEROS = torch.zeros(20_000)
WEIGHTS = torch.tensor([1.0, 2.0, 5.0])


def _drawn(name: str, *args: Any, **kwargs: Any) -> Tensor:
    torch.manual_seed(0)
    before = torch.get_rng_state()
    result = RANDOM_OPERATORS[name](RandomStream("step", 1), *args, **kwargs)
    assert torch.equal(torch.get_rng_state(), before)
    assert isinstance(result, Tensor)
    return result


@pytest.mark.parametrize(
    ("name", "args", "mean", "deviation"),
    [
        ("normal_.default", (ZEROS.clone(), 3.0, 2.0), 3, 2),
        ("normal.Tensor_Tensor", (ZEROS + 3, ZEROS + 2), 3, 2),
        ("normal.float_Tensor", (3.0, ZEROS + 2), 3, 2),
        ("normal.Tensor_float", (ZEROS + 3, 2.0), 3, 2),
        ("uniform_.default", (ZEROS.clone(), 2.0, 4.0), 3, 2 / 12**0.5),
        ("randint.default", (5, [20_000]), 2, 2**0.5),
        ("randint_like.low_dtype", (ZEROS, 1, 6), 3, 2**0.5),
        ("bernoulli_.Tensor", (ZEROS.clone(), ZEROS + 0.2), 0.2, 0.4),
        ("multinomial.default", (WEIGHTS, 20_000, True), 1.5, 0.5**0.5),
        ("multinomial.default", (WEIGHTS.expand(20_000, 3), 1), 1.5, 0.5**0.5),
    ],
)
def test_samples_have_the_expected_mean_and_deviation(name: str, args: Any, mean: float, deviation: float) -> None:
    found = _drawn(name, *args).double()
    assert float(found.mean()) == pytest.approx(mean, abs=0.06)
    assert float(found.std()) == pytest.approx(deviation, abs=0.04)


def test_multinomial_without_replacement_repeats_no_index() -> None:
    chosen = _drawn("multinomial.default", WEIGHTS.expand(100, 3), 3)
    assert torch.equal(chosen.sort(-1).values, torch.arange(3).expand(100, 3))
