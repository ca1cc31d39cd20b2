"""Terms follow from announcement and bid alone, and leave each party what it was promised."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec import structs

from cyxnode.protocol.contract import money
from cyxnode.protocol.contract.draw import SIGNERS_MAX
from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.protocol.contract.pricing import JobSize, max_judging_s, min_fee, price_with_fees
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.evidence.ranking import terms_of
from cyxnode.protocol.limits import trade as limits
from cyxnode.protocol.messages.trade import Announce, Bid
from cyxnode.protocol.pool_ids import model_pool, pool_id
from support.network.sample_messages import MESSAGES

ANNOUNCE, BID = (one for one in MESSAGES if isinstance(one, Announce | Bid))
SIZE = JobSize(kind="train", pool=FLOAT32, units=1_000, work_mflop=0, state_mb=0, judged_mb=0)
BASE_FEE = 25_000
MB_FEE = 1_000
HOUR_MS = 3_600_000
examples = settings(max_examples=150, deadline=None, derandomize=True)


def numbers(bits):
    return st.integers(1, bits).flatmap(lambda most: st.integers(1, 2**most))


@st.composite
def offers(draw):
    announce = structs.replace(
        ANNOUNCE, kind=draw(st.sampled_from(["train", "predict", "infer"])), units=draw(numbers(20)),
        pool=draw(st.sampled_from([*PROGRAM_POOLS, bytes(32)])), work_mflop=draw(numbers(40)), tokens=draw(numbers(20)),
        state_mb=draw(numbers(12)), judged_mb=draw(numbers(14)), hub_mb=draw(numbers(14)),
    )  # fmt: skip
    return announce, structs.replace(BID, price=draw(numbers(40)), work_ms=draw(numbers(33)), upload_ms=0)


TERMS = offers().map(lambda offer: terms_of(*offer, 0))


def worker_gets(terms, paid_units, units):
    return money.worker_pay(money.claim_price(terms, paid_units, units), SIGNERS_MAX * terms.fee)


@examples
@given(numbers(40), numbers(30), st.integers(1, limits.INSTALMENTS_MAX))
def test_the_price_is_the_lowest_that_leaves_the_worker_90_percent(work_price, fee, instalments):
    price = price_with_fees(work_price, fee, instalments)
    fees = instalments * SIGNERS_MAX * fee
    assert money.worker_pay(price, fees) >= 9 * work_price // 10
    assert price == work_price or 99 * (price - 1) - 100 * fees < 90 * work_price


@examples
@given(TERMS)
def test_all_instalments_together_leave_the_worker_90_percent(terms):
    starts = range(0, terms.units, terms.instalment)
    pay = sum(worker_gets(terms, start, min(terms.instalment, terms.units - start)) for start in starts)
    assert len(starts) <= limits.INSTALMENTS_MAX
    # A short last instalment pays whole fees, while 9 % of the others can exceed theirs.
    assert pay >= 9 * terms.work_price // 10 - len(starts) - (
        SIGNERS_MAX * terms.fee if terms.units % terms.instalment else 0
    )


@examples
@given(offers().filter(lambda offer: offer[0].kind != "infer"))
def test_a_juror_computes_the_fee_that_was_signed(offer):
    terms = terms_of(*offer, 0)
    assert min_fee(terms) == terms.fee


@pytest.mark.slow
@examples
@given(offers().filter(lambda offer: offer[0].kind == "infer"))
def test_a_juror_computes_the_fee_that_was_signed_for_inference(offer):
    terms = terms_of(structs.replace(offer[0], pool=model_pool(bytes(32))), offer[1], 0)
    assert min_fee(terms) == terms.fee


@examples
@given(TERMS, st.data())
def test_a_claim_of_the_break_even_units_never_loses_money(terms, data):
    units = money.break_even_units(terms)
    assert 1 <= units <= terms.instalment
    assert worker_gets(terms, data.draw(st.integers(0, terms.units - units)), units) >= 0


@examples
@given(TERMS, st.data())
def test_a_claim_that_ends_a_job_early_pays_its_jurors(terms, data):
    units = data.draw(st.integers(0, terms.instalment))
    charged = money.closing_charge(terms, 0, units)
    assert max(1, units) <= charged <= terms.instalment and worker_gets(terms, 0, charged) >= 0
    assert money.closing_charge(terms, 0, terms.instalment) == terms.instalment


@pytest.mark.parametrize("changes", [{"min_jury": 0}, {"kind": "converse"}])
def test_without_a_jury_there_is_no_fee(changes):
    terms = terms_of(structs.replace(ANNOUNCE, **changes), BID, 0)
    assert (terms.fee, terms.min_jury, terms.price) == (0, 0, BID.price)
    assert (terms.instalment == 0) == ("kind" in changes)


def test_an_instalment_is_half_an_hour_unless_judging_takes_longer():
    assert [SIZE.instalments(minutes * 60_000, 0, 1_800) for minutes in (1, 44, 45, 300)] == [1, 1, 2, 10]
    assert SIZE.instalments(5 * HOUR_MS, HOUR_MS, 1_800) == 5
    assert replace(SIZE, units=3).instalments(5 * HOUR_MS, 0, 1_800) == 3
    assert replace(SIZE, kind="infer").instalments(5 * HOUR_MS, 0, 1_800) == 1


@pytest.mark.parametrize(
    ("changes", "instalments", "paid_mb"),
    [
        ({}, 1, 0),
        ({"state_mb": 10, "judged_mb": 5}, 1, 135),
        ({"state_mb": 10}, 2, 150),  # with the first and the last state
        ({"state_mb": 134}, 1, 3 * 134),  # slices
        ({"state_mb": 134, "kind": "predict"}, 2, 134),
        ({"judged_mb": 16_010, "hub_mb": 16_000}, 1, 2_010),
        ({"judged_mb": 8, "hub_mb": 10**6}, 1, 1),
    ],
)
def test_a_juror_is_paid_for_what_it_fetches(changes, instalments, paid_mb):
    assert replace(SIZE, **changes).fee(0, instalments) == BASE_FEE + MB_FEE * paid_mb


@pytest.mark.parametrize("unit_s", [0.001, 1, 3_600])
def test_judging_costs_less_than_it_pays_however_long_a_step_is(unit_s):
    fee = replace(SIZE, work_mflop=round(SIZE.units * unit_s * limits.REFERENCE_MFLOP_PER_S)).fee(0, 1)
    assert fee > limits.STEPS_CHECKED * unit_s * limits.REFERENCE_MICRO_PER_S
    assert max_judging_s(fee) > 10 * limits.UNITS_COMPUTED * unit_s, "slower machines get through, too"


def test_the_fee_covers_at_most_all_units_and_is_discounted_for_inference():
    size = replace(SIZE, units=2, work_mflop=1_500 * limits.REFERENCE_MFLOP_PER_S)
    on_cpu = 30_000_000
    assert size.fee(0, 1) == BASE_FEE + on_cpu
    assert replace(size, kind="infer", pool=model_pool(bytes(32))).fee(0, 1) == BASE_FEE + on_cpu // 15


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
def test_a_fee_follows_the_price_of_the_job(pool, price, for_steps):
    size = replace(SIZE, pool=pool_id(pool), work_mflop=10**9)  # 4,000 CYX on a CPU core
    assert size.fee(price * 10**6, 1) == BASE_FEE + for_steps * 10**6


def test_a_juror_computes_for_as_long_as_the_fee_pays_at_its_own_rate():
    assert [max_judging_s(4 * 10**6, rate) for rate in (0, 20_000, 400_000)] == [2_600, 2_600, 700]
