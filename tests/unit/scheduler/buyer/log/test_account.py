"""A job's costs over all its contracts, and the allowance that remains under its limits."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.contract.accounts import Contract, Terms
from cyxnode.protocol.contract.pricing import price_with_fees
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.scheduler.buyer.log.account import JobAccount, Limits, highest_price
from cyxnode.scheduler.buyer.log.costs import ContractRecord, JurorFees, write_contract
from cyxnode.scheduler.buyer.log.job_log import begin_job_log, read_job_log
from cyxnode.scheduler.buyer.log.settlement import count_juror_fees, settlement
from cyxnode.scheduler.contract.events import Bound, Named, Paid

TERMS = Terms(
    number=1, pool=FLOAT32, spec_hash=bytes(32), price=1_060, fee=50, units=10, instalment=5, memory_mb=1, min_jury=3,
    judging_slots=100, last_slot=0, work_price=1_000, work_slots=100, judged_mflop=1, fetch_mb=1,
)  # fmt: skip
STARTED = Contract(job=b"j" * 32, requester=b"r" * 32, worker=b"w" * 32, terms=TERMS, started_slot=100)
HALF = replace(STARTED, paid_units=5, spent=530)
WHOLE = replace(STARTED, paid_units=10, spent=1_060)


def record(contract, status="open", **more):
    return ContractRecord(job=contract.job, status=status, number=1, price=1_000, fee=50, contract=contract, **more)


def ended(contract):
    closed = replace(contract, closed=True)
    return record(closed, "ended", settlement=settlement(closed))


@pytest.mark.parametrize(
    ("last", "ending", "price", "fees", "returned"),
    [(STARTED, "refunded", 0, 0, 1_060), (HALF, "paid", 500, 30, 530), (WHOLE, "paid", 1_000, 60, 0)],
)
def test_a_closed_contract_is_split_into_price_fees_and_refund(last, ending, price, fees, returned):
    money = JobAccount((ended(last),)).money
    assert (money.prices_micro_cyx, money.juror_fees_micro_cyx, money.bonds_lost_micro_cyx) == (price, fees, 0)
    assert (money.cost_micro_cyx, money.returned_micro_cyx, money.locked_micro_cyx) == (price + fees, returned, 0)
    assert money.contracts[0].status == ending


def test_an_open_contract_costs_what_it_has_paid_and_locks_the_rest():
    money = JobAccount((record(HALF),)).money
    assert (money.cost_micro_cyx, money.locked_micro_cyx, money.at_most_micro_cyx) == (530, 530, 1_060)


def test_an_unknown_ending_makes_the_cost_unknown_within_bounds():
    money = JobAccount((ended(WHOLE), record(HALF, "unknown"), record(STARTED))).money
    assert (money.cost_micro_cyx, money.at_least_micro_cyx, money.at_most_micro_cyx) == (None, 1_590, 3_180)
    assert str(money) == "an unknown amount, 0.001590 to 0.003180 CYX, and 0.001060 CYX still locked"


@given(st.integers(0, 10**12), st.integers(0, 10**9), st.integers(1, 100))
def test_highest_price_is_the_maximum_within_max_cost(max_cost, fee, instalments):
    price = highest_price(max_cost, fee, instalments)
    assert price_with_fees(price + 1, fee, instalments) > max_cost
    assert price == 0 or price_with_fees(price, fee, instalments) <= max_cost


@pytest.mark.parametrize(
    ("earlier", "limits", "price", "limit"),
    [
        (record(STARTED), Limits(1_200), 200, "budget"),
        (record(HALF, "unknown"), Limits(1_200), 200, "budget"),
        (ended(STARTED), Limits(1_200), 1_200, "budget"),
        (ended(HALF), Limits(1_200), 700, "budget"),
        (ended(WHOLE), Limits(900), 0, "budget"),
        (record(STARTED), Limits(9_000, 2_060), 877, "max_cost"),
        (ended(HALF), Limits(9_000, 1_530), 877, "max_cost"),
        (ended(HALF), Limits(9_000, 700), 0, "max_cost"),
    ],
)
def test_the_next_contract_gets_the_remainder_of_the_tighter_limit(earlier, limits, price, limit):
    allowance = JobAccount((earlier,)).allowance(limits, 50)
    assert (allowance.price, allowance.limit) == (price, limit)


def test_a_replaced_worker_of_an_earlier_release_is_not_counted_as_free():
    journal = MemoryJournal()
    job_log = begin_job_log(journal)
    for job in (b"1" * 32, b"2" * 32):
        for event in (Named(genesis=job, program=job, job=job), Bound(worker=job, price=1_000, deadline_ms=0)):
            job_log.write(0, event)
            job_log.add(0, event)
    job_log.write(0, Paid("paid", 1_060))
    money = read_job_log(journal, job_log.number).account.money
    assert (money.cost_micro_cyx, money.at_least_micro_cyx) == (None, 1_060)
    write_contract(journal, job_log.number, ended(replace(STARTED, job=b"1" * 32)))
    assert read_job_log(journal, job_log.number).cost == 1_060


def test_a_conversation_costs_what_its_buyer_signed_before_the_worker_has_collected():
    money = JobAccount((record(STARTED, signed_units=2),)).money
    assert (money.cost_micro_cyx, money.prices_micro_cyx, money.juror_fees_micro_cyx) == (212, 212, 0)
    assert (money.locked_micro_cyx, money.at_least_micro_cyx, money.at_most_micro_cyx) == (848, 0, 212)


def test_jurors_fees_are_unknown_after_a_payment_that_the_buyer_missed():
    first = replace(HALF, claims=1, signers=(b"a" * 32, b"b" * 32))
    second = replace(WHOLE, claims=2, signers=(b"a" * 32,))
    for earlier_fees, expected in ((count_juror_fees(JurorFees(), first), (910, 150)), (JurorFees(), (None, None))):
        money = JobAccount((record(second, juror_fees=count_juror_fees(earlier_fees, second)),)).money
        assert (money.prices_micro_cyx, money.juror_fees_micro_cyx) == expected
        assert (money.cost_micro_cyx, money.bids_micro_cyx) == (1_060, 1_000)
