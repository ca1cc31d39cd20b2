"""How a node bids on or declines an announcement, and how it checks the result of a trial."""

from __future__ import annotations

from dataclasses import replace

import pytest
from msgspec.structs import replace as altered

from contract_model.chain import CONFIG, CYX
from cyxnode.protocol.contract.accounts import JurorRegistry, Purse, Registration
from cyxnode.protocol.contract.money import largest_deposit
from cyxnode.protocol.contract.pricing import min_fee
from cyxnode.protocol.evidence.ranking import fetch_ms, min_upload_bytes_per_s, slow_upload_ms, terms_of, trial_ms
from cyxnode.protocol.limits.trade import JUROR_COST_MICRO_PER_MB
from cyxnode.protocol.messages.trade import Bid, NoBid, Reason
from cyxnode.protocol.ports.compute import TrialResult
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from cyxnode.scheduler.worker.bidding.jurors import JurorCount, count_jurors
from cyxnode.scheduler.worker.bidding.quoting import (
    Offer,
    objection,
    overstated,
    quote,
    too_slow,
)
from support.market.sale_world import announce, situation
from support.network.sample_messages import OFFERED

JOB = JobId(bytes(32))
OFFER = Offer(frozenset({"train"}), 8_000, 50_000, "eu", 1_000, 10_000)


def purse(owner: bytes, amount: int) -> Purse:
    free = MicroCyx(amount)
    return Purse(NodeId(owner * 32), free, free, MicroCyx(0), free, MicroCyx(7), MicroCyx(3), 0, 1)


NOW = situation(purse(b"b", 100 * CYX), purse(b"w", 100 * CYX))
BID = Bid(job=JOB, price=CYX, starts_in_ms=0, work_ms=100_000, done=7, failed=3)
TERMS = terms_of(announce(), BID, 0)
DEPOSIT = largest_deposit(TERMS, CONFIG)


def test_a_bid_follows_from_rate_and_speed_and_includes_the_track_record() -> None:
    response = quote(JOB, announce(), OFFER, NOW)
    assert response == BID


def test_an_unverified_job_uploads_only_its_result() -> None:
    slow = replace(OFFER, uplink_bytes_per_s=2_500_000)
    bids = [quote(JOB, announce(state_mb=30, min_jury=least), slow, NOW) for least in (1, 0)]
    assert [bid.upload_ms for bid in bids] == [636_000, 12_000]


def test_a_cooldown_does_not_apply_to_jobs_without_a_jury() -> None:
    assert isinstance(quote(JOB, announce(min_jury=0), OFFER, replace(NOW, cooldown_s=9)), Bid)


def test_a_busy_decline_states_a_long_remaining_time() -> None:
    for free_in_s in (0, 61):
        decline = quote(JOB, announce(), OFFER, replace(NOW, busy=True, free_in_s=free_in_s))
        assert isinstance(decline, NoBid) and (decline.reason, decline.wait_s) == (Reason.BUSY, free_in_s)


def test_inference_is_priced_at_the_models_token_price() -> None:
    """The duration does not matter. A conversation is priced by its units, not by the announced tokens."""
    offer = replace(OFFER, kinds=frozenset({"infer", "converse"}), model=altered(OFFERED, price=CYX))
    for fields in (
        {"kind": "infer", "tokens": 40_000, "pool": OFFERED.job_pool},
        {"kind": "converse", "units": 40_000, "tokens": 1},
    ):
        response = quote(JOB, announce(**fields, price_limit=10 * CYX), offer, NOW)
        assert isinstance(response, Bid) and response.price == 10 * CYX


@pytest.mark.parametrize(
    ("reason", "job_fields", "offer", "now"),
    [
        (Reason.DRAINING, {}, {"away": "this node is shutting down"}, {}),
        (Reason.IGNORED_BUYER, {}, {}, {"ignored_s": 9}),
        (Reason.REFUSED_CLAIM, {}, {}, {"cooldown_s": 9}),
        (Reason.BUSY, {}, {}, {"busy": True}),
        (Reason.JOB_KIND, {"kind": "infer"}, {}, {}),
        (Reason.REGION, {"region": "us"}, {}, {}),
        (Reason.DEVICE, {"device": "cuda"}, {}, {}),
        (Reason.MEMORY, {"memory_mb": 8_001}, {}, {}),
        (Reason.DISK, {"state_mb": 25_000}, {}, {}),
        (Reason.DISK, {"kind": "infer", "data_mb": 0, "state_mb": 0}, {"kinds": {"infer"}, "disk_mb": 0}, {}),
        (Reason.FEE, {"judging_slots": CONFIG.waits.judging - 1}, {}, {}),
        (Reason.JOB_TOO_LONG, {}, {"mflop_per_s": 499}, {}),
        (Reason.PRICE, {"price_limit": CYX - 1}, {}, {}),
        (Reason.JUROR_FEES, {"cost_limit": TERMS.price - 1}, {}, {}),
        (Reason.PURSE, {}, {}, {"buyer": purse(b"b", TERMS.price - 1)}),
        (Reason.STAKE, {}, {}, {"own": purse(b"w", DEPOSIT - 1)}),
        (Reason.STAKE, {}, {}, {"own": None}),
        (Reason.ROLL, {}, {}, {"count_jurors": lambda _: JurorCount(registered=30, lasting=30, live=19)}),
        (Reason.ROLL, {}, {}, {"count_jurors": lambda _: JurorCount(registered=40, lasting=40, live=20)}),
        (Reason.ROLL, {}, {}, {"count_jurors": lambda _: JurorCount(registered=20, lasting=2, live=20)}),
    ],
)
def test_each_obstacle_gives_its_decline_reason_and_a_hint(
    reason: Reason, job_fields: dict[str, object], offer: dict[str, object], now: dict[str, object]
) -> None:
    response = quote(JOB, announce(**job_fields), replace(OFFER, **offer), replace(NOW, **now))  # type: ignore[arg-type]
    assert isinstance(response, NoBid) and (response.reason, bool(response.hint)) == (reason, True)


def test_a_job_exactly_at_the_limits_gets_a_bid() -> None:
    exact = replace(NOW, buyer=purse(b"b", TERMS.price), own=purse(b"w", DEPOSIT))
    assert isinstance(
        quote(JOB, announce(price_limit=CYX, cost_limit=TERMS.price, memory_mb=8_000, region="eu"), OFFER, exact), Bid
    )


def test_an_unverified_job_needs_neither_jurors_nor_stake() -> None:
    alone = situation(NOW.buyer, purse(b"w", 0), jurors=0)
    assert isinstance(quote(JOB, announce(min_jury=0), OFFER, replace(alone, judges_least=0)), Bid)
    assert quote(JOB, announce(min_jury=0), OFFER, replace(alone, judges_least=1)).reason == Reason.ROLL


def test_the_juror_count_distinguishes_eligible_lasting_and_live_nodes() -> None:
    places = {
        b"live": (0, 900, 100), b"dead": (0, 900, 100), b"expiring": (0, 9, 100), b"full disk": (0, 900, 100),
        b"small": (0, 900, 99), b"later": (7, 900, 100), b"expired": (0, 4, 100), b"party": (0, 900, 200),
    }  # fmt: skip
    roll = JurorRegistry(
        b"", tuple(Registration(NodeId(key), *rest) for key, rest in [*places.items(), (b"live", (0, 900, 100))])
    )

    def is_live(node: NodeId, disk_mb: int) -> bool:
        return node != b"dead" and (node != b"full disk" or not disk_mb)

    assert count_jurors(roll, 5, TERMS, is_live, NodeId(b"party")) == JurorCount(registered=4, lasting=3, live=2)


@pytest.mark.parametrize("rate", [1, 10_000, 10**6])
@pytest.mark.parametrize("mflop_per_s", [1_000, 10**6])
def test_the_fee_suits_worker_and_jurors_at_any_rate(rate: int, mflop_per_s: int) -> None:
    announcement = announce(price_limit=10**10, cost_limit=10**10)
    rich = purse(b"r", 10**10)
    bid = quote(
        JOB, announcement, replace(OFFER, rate_micro_per_s=rate, mflop_per_s=mflop_per_s), situation(rich, rich)
    )
    assert isinstance(bid, Bid)
    terms = terms_of(announcement, bid, 0)
    assert terms.fee == min_fee(terms) > 0
    assert overstated(announcement, terms, TrialResult(1, 1_000_000, 100_000, "", memory_bytes=10**8)) == ""


@pytest.mark.parametrize(
    ("job_fields", "against"),
    [
        ({"juror_memory_mb": 3_000}, ""),
        ({"juror_memory_mb": 3_001}, "jurors need 2000 MB of memory at most, but 3001 were announced"),
        ({"judged_mb": 1 + TERMS.fee // (2 * JUROR_COST_MICRO_PER_MB)}, ""),
        ({"judged_mb": 2 + TERMS.fee // (2 * JUROR_COST_MICRO_PER_MB)}, "verifying it is worth a fee of"),
        ({"state_mb": 60}, "verifying it is worth a fee of"),
        ({"work_mflop": 1_000_000}, "verifying it is worth a fee of"),
        ({"state_mb": 60, "juror_memory_mb": 64_000, "min_jury": 0}, ""),
    ],
)
def test_a_fee_or_a_juror_memory_above_three_halves_of_the_estimate_is_refused(job_fields, against) -> None:
    announcement = announce(**job_fields)
    problem = overstated(
        announcement, terms_of(announcement, BID, 0), TrialResult(1, 1_000_000, 100_000, "", memory_bytes=2 * 10**9)
    )
    assert problem.startswith(against) and bool(problem) == bool(against)


def test_fetch_and_trial_timeouts_scale_with_the_job_within_bounds() -> None:
    bid = Bid(job=JOB, price=1, starts_in_ms=0, work_ms=100_000, done=0, failed=0)
    assert fetch_ms(announce(data_mb=10), bid) == 15_000
    assert fetch_ms(announce(data_mb=500), bid) == 100_000
    assert fetch_ms(announce(data_mb=68_720), bid) == 6_870_000  # 64 GiB at 10 MB/s
    assert fetch_ms(announce(data_mb=500), Bid(job=JOB, price=1, starts_in_ms=0, work_ms=9, done=0, failed=0)) == 60_000
    forever = Bid(job=JOB, price=1, starts_in_ms=0, work_ms=2**53, done=0, failed=0)
    assert trial_ms(announce(), forever) == 6_000 + 10_000 + 300_000
    assert trial_ms(announce(memory_mb=21_024), forever) == 6_000 + 10_000 + 300_000 + 400_000


def test_an_award_holds_until_its_order_is_fetched_and_tried() -> None:
    quick = Bid(job=JOB, price=1, starts_in_ms=0, work_ms=1_000, done=0, failed=0)
    assert terms_of(announce(), quick, 7).last_slot == 7 + 150
    long = Bid(job=JOB, price=1, starts_in_ms=0, work_ms=400_000, done=0, failed=0)
    large = announce(data_mb=540)
    assert terms_of(large, long, 7).last_slot == 7 + (trial_ms(large, long) + 900_000) // 400 > 3_000


@pytest.mark.parametrize(
    ("sizes", "longer_s", "least"),
    [
        ({"data_mb": 50}, 500, 100_000),
        ({"data_mb": 5_050, "hub_mb": 5_000}, 500, 100_000),
        ({"data_mb": 480}, 900, 500_000),
        ({"data_mb": 16_000}, 16_000, 909_090),
        ({"data_mb": 60_000}, 21_600, 1_000_000),
    ],
)
def test_a_slow_upload_is_bounded_and_must_be_able_to_finish(sizes, longer_s, least) -> None:
    bid = Bid(job=JOB, price=1, starts_in_ms=0, work_ms=1_000, done=0, failed=0)
    assert slow_upload_ms(announce(**sizes)) == 1_000 * longer_s
    assert min_upload_bytes_per_s(announce(**sizes), bid) == least


@pytest.mark.parametrize(
    ("attempt", "against"),
    [
        (TrialResult(9_000, 1_000_000, 150_000, ""), ""),
        (TrialResult(1, 1_000_000, 150_002, ""), "it needs 150002 MFLOP, but 100000 were announced"),
        (TrialResult(1, 1_000_001, 0, ""), "a checkpoint has 1.0 MB, but 1 were announced"),
        (TrialResult(1, 1, 0, "", 1_000_001), "a juror needs 1.0 MB of the data, but 1 were announced"),
        (TrialResult(1, 1, 0, "it fails"), "it fails"),
        (TrialResult(1, 1, 0, "", tokens=9), "it may take 9 tokens, but 0 were announced"),
    ],
)
def test_a_trial_that_exceeds_the_announcement_gives_an_objection(attempt: TrialResult, against: str) -> None:
    assert objection(announce(), attempt) == against


def test_a_trial_over_four_times_slower_than_the_bid_is_too_slow() -> None:
    bid = Bid(job=JOB, price=1, starts_in_ms=0, work_ms=100_000, done=0, failed=0)
    assert too_slow(announce(), bid, TrialResult(4_001, 1, 0, "")) == ""
    assert (
        too_slow(announce(), bid, TrialResult(4_002, 1, 0, ""))
        == "the work would take 400 s on this node, but the bid was for 100 s"
    )


def test_a_count_without_registered_jurors_is_said_in_words():
    assert str(JurorCount(registered=0, lasting=0, live=0)) == "no capable juror is online"


@pytest.mark.parametrize(
    ("registered", "live", "text"),
    [
        (2, 2, "a jury needs 3 providers besides the worker, and 2 are online"),
        (5, 0, "a jury needs 3 providers besides the worker, and none is online"),
        (9, 4, "4 of 9 capable jurors are online, which may be too few for a jury's majority"),
    ],
)
def test_a_shortage_of_jurors_is_counted_once(registered, live, text):
    assert JurorCount(registered=registered, lasting=registered, live=live).shortage_text(3) == text
