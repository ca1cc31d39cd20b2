"""The optimizers step as torch's do, at the rates and with the decay that an order names."""

from __future__ import annotations

from typing import Any, get_args

import pytest
import torch

from cyxnode.executor.optimizers.registry import OPTIMIZERS
from cyxnode.executor.steps.optimizer import ORDER_FIELDS, OptimizerSchedule
from cyxnode.protocol.order import OptimizerName
from support.training.training_orders import make_order


def recipe(**changes: Any) -> OptimizerSchedule:
    return OptimizerSchedule(make_order(**{"epochs": 5, "learning_rate": 0.01, "weight_decay": 0.1} | changes)[0], "w")


def test_an_order_can_name_every_optimizer_and_gives_it_all_its_settings() -> None:
    assert tuple(OPTIMIZERS) == get_args(OptimizerName)
    assert all(kind.ranges.keys() - ORDER_FIELDS.keys() == kind.implied.keys() for kind in OPTIMIZERS.values())


@pytest.mark.slow  # torch.optim imports the compiler
@pytest.mark.parametrize("name", ["adamw", "adam", "sgd"])
def test_updates_match_torch_optim(name: str) -> None:
    torch.manual_seed(3)
    start = torch.randn(500)
    rate = 0.01
    decay = 0.1
    theirs = torch.nn.Parameter(start.clone())
    kinds = {"adamw": torch.optim.AdamW, "adam": torch.optim.Adam, "sgd": torch.optim.SGD}
    momentum = {"momentum": 0.9} if name == "sgd" else {}
    reference = kinds[name]([theirs], lr=rate, weight_decay=decay, **momentum)  # type: ignore[operator]
    moments = [torch.zeros(500)]
    squares = [] if name == "sgd" else [torch.zeros(500)]
    ours = recipe(optimizer=name)
    for step in range(20):
        theirs.grad = torch.randn(500)
        ours.at(step).update([start], moments, squares, [theirs.grad])
        reference.step()
    assert torch.allclose(start, theirs.detach(), rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize(
    ("schedule", "middle", "last"), [("constant", 0.01, 0.01), ("linear", 0.005, 0.0003125), ("cosine", 0.005, 2.4e-5)]
)
def test_the_learning_rate_warms_up_and_follows_its_schedule(schedule: str, middle: float, last: float) -> None:
    ours = recipe(schedule=schedule, warmup=8)
    rates = [ours.at(step).rate for step in range(40)]
    assert rates[:3] == [0.00125, 0.0025, 0.00375]
    assert rates[24] == pytest.approx(middle)
    assert rates[39] == pytest.approx(last, rel=0.01)
