"""The sum over a job's contracts, what its limits leave, and endings without the chain's history."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.contract.accounts import Contract, State, Terms, Waits
from cyxnode.protocol.contract.money import bond, laid
from cyxnode.protocol.contract.pools import ProgramPool
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.scheduler.chronicle.account import Account, Limits, highest_price, worst_cost
from cyxnode.scheduler.chronicle.chronicle import begin_chronicle, read_chronicle
from cyxnode.scheduler.chronicle.costs import ContractRecord, write_contract
from cyxnode.scheduler.chronicle.facts import Bound, Named, Paid
from cyxnode.scheduler.chronicle.settlement import certain_ending, deduced_ending, settlement

TERMS = Terms(1, FLOAT32, bytes(32), price=1_000, fee=50, units=10, memory_mb=1, slots=100, last_slot=0)
JURORS = tuple(bytes([number]) * 32 for number in range(10, 18))
WORKING = Contract(
    job=b"j" * 32, requester=b"r" * 32, worker=b"w" * 32, terms=TERMS, state=State.WORKING, since=100, units=0,
    fault=False, digest=bytes(32), draw=0, noted_slot=0, roll_length=0, seed=bytes(32), step=0, bond=0, jury=(),
    right=(), decided=(),
)  # fmt: skip
CLAIMED = replace(WORKING, state=State.CLAIMED, units=10, draw=1, seed=b"s" * 32)
CARRIED = replace(CLAIMED, state=State.CARRIED, right=JURORS[:3])
OBJECTED = replace(CARRIED, bond=bond(TERMS), decided=JURORS[3:])
WAITS, TREASURY = Waits(), b"t" * 32


def record(seen, status="open", **more):
    return ContractRecord(job=seen.job, status=status, number=1, price=1_000, fee=50, seen=seen, **more)


def ended(last):
    return record(last, "ended", settlement=settlement(last, TREASURY))


@pytest.mark.parametrize(
    ("last", "price", "fees", "lost", "returned"),
    [
        (WORKING, 0, 0, 0, 1_250),
        (replace(CARRIED, state=State.PAID), 1_000, 60, 0, 190),
        (replace(CARRIED, state=State.PAID, units=5), 500, 105, 0, 645),
        (replace(CLAIMED, state=State.INCONCLUSIVE, decided=JURORS[:3]), 0, 150, 0, 1_100),
        (replace(OBJECTED, state=State.UPHELD), 1_000, 60, 450, 190),
        (replace(OBJECTED, state=State.DISMISSED), 1_000, 310, 0, 390),
        (replace(OBJECTED, state=State.FALSE), 0, 0, 0, 1_700),
        (replace(CLAIMED, state=State.WITHDRAWN, bond=750), 0, 0, 0, 1_250),  # that bond is the worker's
    ],
    ids=lambda value: value.state.name if isinstance(value, Contract) else "",
)
def test_each_ending_is_split_into_its_parts(last, price, fees, lost, returned):
    money = Account((ended(last),)).money
    assert (money.prices_micro_cyx, money.juror_fees_micro_cyx, money.bonds_lost_micro_cyx) == (price, fees, lost)
    assert (money.cost_micro_cyx, money.returned_micro_cyx) == (price + fees + lost, returned)
    assert money.cost_micro_cyx <= worst_cost(TERMS.price, TERMS.fee)


def test_an_unknown_ending_makes_the_cost_unknown_within_bounds():
    money = Account((ended(replace(CARRIED, state=State.PAID)), record(WORKING, "unknown"), record(WORKING))).money
    assert (money.cost_micro_cyx, money.at_least_micro_cyx, money.at_most_micro_cyx) == (None, 1_060, 4_460)
    assert str(money) == "an unknown amount, 0.001060 to 0.004460 CYX, and 0.001250 CYX still locked"


@given(st.integers(0, 10**12), st.integers(0, 10**9))
def test_the_highest_price_is_the_last_that_fits(max_cost, fee):
    price = highest_price(max_cost, fee)
    assert worst_cost(price + 1, fee) > max_cost and (price == 0 or worst_cost(price, fee) <= max_cost)
    terms = replace(TERMS, price=price, fee=fee)
    assert worst_cost(price, fee) == laid(terms) + bond(terms)


@pytest.mark.parametrize(
    ("earlier", "limits", "now", "after_refunds"),
    [
        (record(WORKING), Limits(1_200), 200, 1_200),
        (record(WORKING, "unknown"), Limits(1_200), 200, 200),
        (record(replace(CLAIMED, units=4)), Limits(1_200), 800, 1_200),
        (record(replace(CLAIMED, units=4), accepted=True), Limits(1_200), 800, 800),
        (ended(WORKING), Limits(1_200), 1_200, 1_200),
        (ended(replace(CARRIED, state=State.PAID)), Limits(1_200), 200, 200),
        (record(WORKING), Limits(9_000, 2_800), 500, 1_917),
        (ended(replace(CLAIMED, state=State.INCONCLUSIVE, decided=JURORS[:3])), Limits(9_000, 1_250), 500, 500),
    ],
)
def test_what_the_limits_leave_for_the_next_contract(earlier, limits, now, after_refunds):
    allowance = Account((earlier,)).allowance(limits, 50)
    assert (allowance.now, allowance.after_refunds) == (now, after_refunds)


def test_without_history_only_endings_that_must_be_are_deduced():
    soon, late = WAITS.verdict - 1, WAITS.verdict
    bf16 = replace(WORKING, terms=replace(TERMS, pool=ProgramPool("bf16").id))
    assert settlement(deduced_ending(record(WORKING), soon, WAITS), TREASURY).cost == 0
    assert settlement(deduced_ending(record(CARRIED), 10 * late, WAITS), TREASURY).cost == 1_060
    assert deduced_ending(record(WORKING), late, WAITS) is None
    assert deduced_ending(record(bf16), soon, WAITS) is None
    assert deduced_ending(record(WORKING, conversation=True), soon, WAITS) is None
    assert deduced_ending(record(CARRIED, objected=True), soon, WAITS) is None
    signed = record(CLAIMED, accepted=True)
    assert settlement(certain_ending(signed, WAITS.redraw - 1, WAITS), TREASURY).cost == 1_060
    assert certain_ending(signed, WAITS.redraw, WAITS) is None, "another jury may have been paid"


def test_a_replaced_worker_of_an_earlier_release_is_not_counted_as_free():
    journal = MemoryJournal()
    told = begin_chronicle(journal)
    for job in (b"1" * 32, b"2" * 32):
        for fact in (Named(genesis=job, program=job, job=job), Bound(worker=job, price=1_000, deadline_ms=0)):
            told.write(0, fact)
            told.add(0, fact)
    told.write(0, Paid("paid", 1_060))
    money = read_chronicle(journal, told.number).account.money
    assert (money.cost_micro_cyx, money.at_least_micro_cyx) == (None, 1_060)
    write_contract(journal, told.number, ended(replace(WORKING, job=b"1" * 32)))
    assert read_chronicle(journal, told.number).cost == 1_060
