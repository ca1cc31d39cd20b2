"""The least fee covers what a juror spends, however large the states and however long the steps."""

from __future__ import annotations

import pytest

from cyxnode.protocol.contract.money import fee_least, judging_most_s
from cyxnode.protocol.contract.statements import pool_id
from cyxnode.protocol.limits.trade import REFERENCE_MFLOP_PER_S, REFERENCE_MICRO_PER_S, STEPS_CHECKED, UNITS_COMPUTED

HOUR = 3_600


def test_a_juror_is_paid_for_what_it_fetches() -> None:
    assert (fee_least(0, 0, 0, 1), fee_least(10, 0, 0, 1), fee_least(10, 5, 0, 1)) == (50_000, 310_000, 320_000)


@pytest.mark.parametrize("unit_s", [0.001, 1, HOUR])
def test_looking_costs_less_than_it_pays_however_long_a_step_is(unit_s: float) -> None:
    """By the size of the states alone, four steps of an hour were to be judged for 0.05 CYX."""
    units = 1_000
    fee = fee_least(0, 0, round(units * unit_s * REFERENCE_MFLOP_PER_S), units)
    assert fee > STEPS_CHECKED * unit_s * REFERENCE_MICRO_PER_S
    assert judging_most_s(fee) > 10 * UNITS_COMPUTED * unit_s, "slower machines get through, too"


def test_nobody_computes_more_units_than_there_are_and_answers_are_only_read() -> None:
    work = 1_000 * REFERENCE_MFLOP_PER_S
    assert fee_least(0, 0, work, 2) == 50_000 + 1_000 * REFERENCE_MICRO_PER_S
    assert fee_least(0, 0, work, 2, "infer") == 50_000 + -(-1_000 * REFERENCE_MICRO_PER_S // 15)


def test_a_large_state_is_paid_as_slices_and_hub_weights_at_an_eighth() -> None:
    assert fee_least(134, 0, 0, 1) == 50_000 + 3 * 134 * 2_000
    assert fee_least(134, 0, 0, 1, "predict") == 50_000 + 134 * 2_000
    assert fee_least(0, 16_010, 0, 1, hub_mb=16_000) == 50_000 + (10 + 2_000) * 2_000
    assert fee_least(0, 8, 0, 1, hub_mb=10**6) == 50_000 + 2_000, "no more comes from a hub than is fetched"


@pytest.mark.parametrize(
    ("pool", "price", "for_steps"),
    [
        ("float32-large", 1_000, 8),  # eight of 1,000 steps, at the job's own price
        ("bf16-large", 1_000, 40),
        ("float32", 8_000, 64),
        ("bf16", 8_000, 128),
        ("float32", 1, 32),  # a GPU's price, and CPU jurors
        ("float32", 10**6, 128),  # no price raises it beyond four times a CPU's
    ],
)
def test_a_fee_follows_the_price_of_the_job(pool: str, price: int, for_steps: int) -> None:
    work_mflop = 10**9  # 4,000 CYX on a CPU core
    assert fee_least(0, 0, work_mflop, 1_000, pool=pool_id(pool), price=price * 10**6) == 50_000 + for_steps * 10**6


def test_a_juror_computes_for_as_long_as_the_fee_pays_at_its_own_rate() -> None:
    assert [judging_most_s(4 * 10**6, rate) for rate in (0, 20_000, 400_000)] == [2_600, 2_600, 700]
