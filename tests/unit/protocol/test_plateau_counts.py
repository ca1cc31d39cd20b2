"""Jurors accept every count for `patience` that the scheduled evaluations can give, and no other."""

from itertools import combinations, product

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.protocol.early_stopping import Plateau, after_evaluation

ORDER, _ = simulated_order(1_000)


@pytest.mark.parametrize("by_epoch", [False, True])
@pytest.mark.parametrize(("interval", "steps"), [(1, 5), (7, 35), (7, 29), (100, 401), (100, 499)])
def test_any_losses_give_an_accepted_count_also_with_dropped_and_repeated_evaluations(by_epoch, interval, steps):
    order = replace(ORDER, steps=steps, **({"epochs": 5} if by_epoch else {"eval_steps": interval}))
    scheduled = range(interval, steps + 1, interval)
    for losses in product((None, 1, 2), repeat=len(scheduled)):
        plateaus = [UNSET]
        for step, loss in zip(scheduled, losses, strict=True):
            for _ in range(2 if loss else 0):
                plateaus.append(after_evaluation(plateaus[-1], step, loss))
        assert all(order.can_count(before, after) for before, after in combinations(plateaus, 2))


@pytest.mark.parametrize("schedule", [{"eval_steps": 100}, {"epochs": 10}])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (UNSET, Plateau(1, 1, 0, 8)),
        (UNSET, Plateau(0, 0, 0, 0)),
        (UNSET, Plateau(150, 100, 0, 0)),
        (UNSET, Plateau(801, 100, 0, 1)),
        (UNSET, Plateau(300, 100, 0, 3)),
        (Plateau(500, 400, 0, 1), Plateau(700, 400, 0, 4)),
        (Plateau(900, 100, 0, 8), Plateau(200, 100, 0, 8)),
        (Plateau(500, 500, 0, 0), UNSET),
    ],
)
def test_a_count_that_no_losses_give_is_refused(schedule, before, after):
    assert not replace(ORDER, **schedule).can_count(before, after)
