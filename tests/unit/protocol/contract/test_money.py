"""The shares of a claim, its deposit, and what a notice allows."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cyxnode.protocol.contract import money
from cyxnode.protocol.contract.accounts import Config, OpenClaim, Waits
from fuzz.sample_receipt import awarded

TERMS = replace(awarded().contract.terms, price=1_000, fee=10, units=7, instalment=2, judging_slots=5_000)
CONTRACT = replace(awarded().contract, terms=TERMS)
CLAIM = OpenClaim(number=1, units=2, digest=bytes(32), slot=900, roll_length=1, jury=(bytes(32),))
CONFIG = Config(mint=bytes(32), treasury=b"treasury", genesis=bytes(32), place_stake=1, waits=Waits())


@pytest.mark.parametrize(
    ("fee", "worker", "treasury"), [(0, 900, 100), (10, 900, 70), (30, 900, 10), (100, 690, 10), (400, -210, 10)]
)
def test_the_worker_pays_the_fees_that_nine_percent_do_not_cover(fee, worker, treasury):
    paid = money.payments(1_000, fee, b"worker", [b"a", b"b", b"c"], b"treasury")
    assert dict(paid) == {b"worker": worker, b"a": fee, b"b": fee, b"c": fee, b"treasury": treasury}


@settings(max_examples=50, deadline=None, derandomize=True)
@given(st.integers(0, 10**12), st.lists(st.integers(1, 999), min_size=1, max_size=9))
def test_claims_cost_the_whole_price_however_the_units_are_split(price, claims):
    terms = replace(TERMS, price=price, units=sum(claims), instalment=max(claims))
    prices = [money.claim_price(terms, sum(claims[:index]), units) for index, units in enumerate(claims)]
    assert sum(prices) == price
    assert max(money.deposit(terms, one, CONFIG) for one in prices) <= money.largest_deposit(terms, CONFIG)


def test_a_deposit_is_four_fees_and_a_third_of_the_price_where_jurors_judge():
    assert money.deposit(TERMS, 300, CONFIG) == 140
    assert money.deposit(replace(TERMS, min_jury=0), 300, CONFIG) == 0
    assert money.largest_deposit(replace(TERMS, instalment=0), CONFIG) == 0


@pytest.mark.parametrize(
    ("changes", "allowed"),
    [
        ({}, True),
        ({"closed": True}, False),
        ({"paid_units": 7}, False),
        ({"terms": replace(TERMS, instalment=0)}, False),
        ({"notice_slot": 800}, True),
        ({"notice_slot": 800, "late_claims": 1}, False),
        ({"notice_slot": 800, "late_claims": 1, "claim": CLAIM}, True),
        ({"notice_slot": 800, "late_claims": 2, "claim": CLAIM}, False),
        ({"claim": replace(CLAIM, jury=())}, False),
    ],
)
def test_a_notice_leaves_one_claim_that_may_be_repeated_once(changes, allowed):
    assert money.may_claim(replace(CONTRACT, **changes)) is allowed


@pytest.mark.parametrize(
    ("changes", "slot"),
    [
        ({"claim": CLAIM}, None),
        ({"notice_slot": 800, "paid_slot": 700}, 2_300),
        ({"notice_slot": 800, "paid_slot": 1_000}, 2_500),
        ({"notice_slot": 800, "claim": CLAIM}, 5_900),
    ],
)
def test_a_buyer_closes_only_after_notice_and_judging_time(changes, slot):
    assert money.closable_from(replace(CONTRACT, **changes), Waits()) == slot


@pytest.mark.parametrize("divisor", [1, 2, 3, 5])
@pytest.mark.parametrize("fee_cyx", [1, 4, 21])
def test_the_pay_of_short_claims_covers_each_next_deposit(divisor, fee_cyx):
    """The job is a day on a GPU with full juries, and the worker starts with the minimum stake for a bid."""
    terms = replace(TERMS, price=36_000 * 10**6, fee=fee_cyx * 10**6, units=86_400, instalment=1_800)
    config = replace(CONFIG, deposit_divisor=divisor)
    owned = money.min_deposit("train", terms, config)
    assert owned < money.min_deposit("infer", terms, config) == money.largest_deposit(terms, config)
    done = 0
    units = money.first_claim_units(terms, owned, config)
    for _ in range(25):
        price = money.claim_price(terms, done, units)
        assert money.deposit(terms, price, config) <= owned
        owned = owned + money.worker_pay(price, 4 * terms.fee)
        done = done + units
        units = money.next_claim_units(terms, units, config)
    assert units == terms.instalment
