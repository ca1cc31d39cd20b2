"""Each contract invariant detects a transaction that a faulty program could have executed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cyxnode.protocol.contract.accounts import Config, Contract, OpenClaim, Terms, Waits
from cyxnode.simulation import promises
from cyxnode.simulation.promises import ContractChange, NoticeWatch, breaches

BUYER, WORKER, TREASURY, A, B, C = (bytes([number]) * 32 for number in range(6))
CONFIG = Config(bytes(32), TREASURY, bytes(32), 0, Waits(notice=10, judging=100))
TERMS = Terms(
    number=1, pool=bytes(32), spec_hash=bytes(32), price=12_000, fee=10, units=40, instalment=10, memory_mb=1,
    min_jury=3, judging_slots=100, last_slot=0, work_price=12_000, work_slots=1, judged_mflop=1, fetch_mb=1,
)  # fmt: skip
CLAIM = OpenClaim(number=1, units=10, digest=b"claim", slot=5, roll_length=4, seed=b"seed", jury=(A, B, C))
CLAIMED = Contract(job=bytes(32), requester=BUYER, worker=WORKER, terms=TERMS, started_slot=0, claims=1, claim=CLAIM)
APPROVED = replace(CLAIMED, claim=None, paid_units=10, spent=3_000, result=b"claim", signers=(A, B))
PAID = ContractChange(CONFIG, 9, CLAIMED, APPROVED, {BUYER: -3_000, WORKER: 2_700, A: 10, B: 10, TREASURY: 280})
FAILED = replace(PAID, new=replace(CLAIMED, claim=None, closed=True), gains={WORKER: -1_040, TREASURY: 1_040})


def gaining(change: ContractChange, key: bytes, amount: int) -> ContractChange:
    return replace(change, gains={**change.gains, key: change.gains.get(key, 0) + amount})


@pytest.mark.parametrize(
    ("change", "broken"),
    [
        (PAID, None),
        (FAILED, None),
        (replace(PAID, computed_units=20), None),
        (replace(PAID, new=replace(APPROVED, signers=()), gains={BUYER: -3_000, WORKER: 2_700}, is_signed=True), None),
        (gaining(FAILED, WORKER, -1), promises.WORKER_PROMISE),
        (gaining(PAID, WORKER, -41), promises.WORKER_PROMISE),
        (replace(PAID, computed_units=21), promises.WORKER_PROMISE),
        (gaining(PAID, BUYER, -1), promises.PAYMENT_PROMISE),
        (gaining(FAILED, BUYER, -1), promises.PAYMENT_PROMISE),
        (replace(gaining(PAID, B, -10), new=replace(APPROVED, signers=(A,))), promises.PAYMENT_PROMISE),
        (replace(gaining(PAID, B, -10), new=replace(APPROVED, signers=(A, WORKER))), promises.PAYMENT_PROMISE),
        (replace(PAID, new=replace(APPROVED, result=b"another")), promises.PAYMENT_PROMISE),
        (gaining(PAID, C, -1), promises.JUROR_PROMISE),
        (gaining(FAILED, A, 1), promises.JUROR_PROMISE),
        (gaining(FAILED, BUYER, 1), promises.JUROR_PROMISE),
        (gaining(FAILED, TREASURY, -1), promises.JUROR_PROMISE),
    ],
)
def test_a_transaction_violates_exactly_the_expected_invariant(change, broken):
    assert {number for number, _ in breaches(change)} == ({broken} if broken else set())


def test_a_third_instalment_after_the_notice_is_found():
    watch = NoticeWatch()
    change = replace(PAID, old=replace(CLAIMED, notice_slot=6), new=replace(APPROVED, notice_slot=6, paid_slot=9))
    assert [len(list(watch.breaches(change))) for _ in range(3)] == [0, 0, 1]


def test_claims_that_keep_a_buyer_from_closing_are_found():
    watch = NoticeWatch()
    old = replace(CLAIMED, notice_slot=6)
    breach_counts = []
    for slot in (100, 199, 298):  # each replaces the last one just in time
        new = replace(old, claim=replace(CLAIM, number=slot, slot=slot))
        breach_counts.append(len(list(watch.breaches(replace(FAILED, slot=slot, old=old, new=new)))))
        old = new
    assert breach_counts == [0, 0, 1]
