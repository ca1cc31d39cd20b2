"""An award can be audited from its envelope alone, and one that could not start a contract is rejected."""

from __future__ import annotations

import msgspec
import pytest

from cyxnode.protocol.contract.statements import award_message, job_id
from cyxnode.protocol.envelope.envelope import open_as, seal
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.evidence.ranking import audit, counts, terms_of
from cyxnode.protocol.messages.trade import Announce, Award, Bid
from cyxnode.protocol.pool_ids import pool_id

GENESIS = b"G" * 32
PROGRAM = b"P" * 32
BUYER, *SELLERS = (KeyPair(bytes([number]) * 32) for number in range(1, 5))
JOB = job_id(BUYER.node_id, 3)
ANNOUNCE = Announce(
    number=3, repetition=0, sent_at_ms=0, kind="train", pool=pool_id("float32"), spec_hash=bytes(32), units=10,
    work_mflop=1, data_mb=1, state_mb=1, judged_mb=1, memory_mb=1, region="", device="", price_limit=100,
    cost_limit=10**6, juror_memory_mb=1, min_jury=3, instalment_s=1_800, judging_slots=4_500,
    worth_micro_per_s=0, addresses=("x",),
)  # fmt: skip
BIDS = tuple(
    seal(key, GENESIS, Bid(job=JOB, price=price, starts_in_ms=0, work_ms=1_000, done=0, failed=0))
    for key, price in zip(SELLERS, (30, 10, 20), strict=True)
)


def award(winner: int, turn: int) -> Award:
    """Return the award for the seller with index `winner`."""
    worker = SELLERS[winner].node_id
    terms = terms_of(ANNOUNCE, open_as(BIDS[winner], GENESIS, Bid).message, 500)
    signature = BUYER.sign(award_message(GENESIS, PROGRAM, BUYER.node_id, worker, terms))
    return Award(
        job=JOB, announce=seal(BUYER, GENESIS, ANNOUNCE), worker=worker, turn=turn,
        last_slot=terms.last_slot, signature=signature, bids=BIDS,
    )  # fmt: skip


def test_ranking_winner_and_terms_follow_from_the_envelope() -> None:
    award_audit = audit(seal(BUYER, GENESIS, award(1, 0)), GENESIS, PROGRAM)
    assert [bid.message.price for bid in award_audit.ranking] == [10, 20, 30]
    assert (award_audit.worker, award_audit.place, award_audit.fault, award_audit.bid.price) == (
        SELLERS[1].node_id,
        0,
        "",
        10,
    )
    assert award_audit.terms == terms_of(ANNOUNCE, award_audit.bid, 500)


@pytest.mark.parametrize("slot_ms", [200, 250, 400])
def test_deadlines_last_equally_long_at_any_slot_time(slot_ms) -> None:
    announce = msgspec.structs.replace(ANNOUNCE, slot_ms=slot_ms if slot_ms < 400 else msgspec.UNSET)
    terms = terms_of(announce, open_as(BIDS[0], GENESIS, Bid).message, 0)
    usual = terms_of(ANNOUNCE, open_as(BIDS[0], GENESIS, Bid).message, 0)
    assert (terms.judging_slots - 4_500) * slot_ms == pytest.approx(2 * 200, abs=slot_ms - 1)
    assert terms.last_slot * slot_ms == pytest.approx(usual.last_slot * 400, abs=400)
    assert (b"slot_ms" in seal(BUYER, GENESIS, announce)) == (slot_ms < 400)


def test_a_bid_counts_only_if_its_price_with_the_fees_is_within_the_cost_limit() -> None:
    bid = open_as(BIDS[0], GENESIS, Bid).message
    price = terms_of(ANNOUNCE, bid, 0).price
    limited = (msgspec.structs.replace(ANNOUNCE, cost_limit=limit) for limit in (price, price - 1))
    assert [counts(announce, bid) for announce in limited] == [True, False]


def test_an_audit_reports_a_misstated_rank() -> None:
    assert audit(seal(BUYER, GENESIS, award(2, 1)), GENESIS, PROGRAM).fault == ""
    assert "has rank 2, but the award states rank 1" in audit(seal(BUYER, GENESIS, award(2, 0)), GENESIS, PROGRAM).fault


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"last_slot": 9_999}, "signature"),
        ({"signature": bytes(64)}, "signature"),
        ({"job": bytes(32)}, "a different job"),
        ({"worker": bytes(32)}, "has no bid in it"),
        ({"bids": BIDS[:1]}, "has no bid in it"),
        ({"announce": seal(SELLERS[0], GENESIS, ANNOUNCE)}, "a different job"),
        ({"announce": seal(BUYER, GENESIS, msgspec.structs.replace(ANNOUNCE, min_jury=1))}, "signature"),
        ({"bids": (*BIDS, b"junk")}, "Envelope"),
    ],
)
def test_an_invalid_award_is_rejected(changes: dict[str, object], why: str) -> None:
    changed = msgspec.structs.replace(award(1, 0), **changes)
    with pytest.raises(RemoteError, match=why):
        audit(seal(BUYER, GENESIS, changed), GENESIS, PROGRAM)


def test_an_award_of_another_chain_or_program_is_rejected() -> None:
    raw = seal(BUYER, GENESIS, award(1, 0))
    for genesis, program in ((b"H" * 32, PROGRAM), (GENESIS, b"Q" * 32)):
        with pytest.raises(RemoteError, match="signature"):
            audit(raw, genesis, program)
