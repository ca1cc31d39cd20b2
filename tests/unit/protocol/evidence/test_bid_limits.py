"""The announcement caps the instalment, upload time and judging time of every bid that can win."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from cyxnode.protocol.contract.accounts import Purse
from cyxnode.protocol.contract.money import instalment_slots
from cyxnode.protocol.contract.pools import pool_for
from cyxnode.protocol.envelope.envelope import open_as, seal
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.evidence.ranking import longest_ms, terms_of
from cyxnode.protocol.limits.shared import AMOUNT_MAX
from cyxnode.protocol.limits.trade import BID_MAX_BYTES, PAUSE_REASON_MAX_CHARS
from cyxnode.protocol.messages.fields import COUNT_MAX
from cyxnode.protocol.messages.trade import Bid, QueuePlace, Reason
from cyxnode.scheduler.buyer.auction.bids import BidBook
from cyxnode.scheduler.worker.bidding.quoting import Offer, quote
from cyxnode.simulation.workloads import GPU_WORKLOADS
from support.market.sale_world import announce, situation

JOB = bytes(32)
SLOTS_PER_HOUR = 9_000
RICH = Purse(bytes(32), 10**13, 10**13, 0, 10**13, 0, 0, 0, 1)
GPU = Offer(frozenset({"train"}), 80_000, 1_000_000, "", 5_000_000, 400_000)


def announcement(name, hours):
    workload = GPU_WORKLOADS[name]
    work_mflop = int(3_600 * hours * GPU.mflop_per_s)
    units = work_mflop // workload.step_mflop
    return announce(
        pool=pool_for("bf16", work_mflop, units).id,
        units=units,
        work_mflop=work_mflop,
        state_mb=workload.state_mb,
        data_mb=workload.data_mb + workload.hub_mb,
        judged_mb=workload.examples_mb + workload.hub_mb,
        hub_mb=workload.hub_mb,
        instalment_s=1_800,
        price_limit=10**13,
        cost_limit=10**13,
    )


def is_admitted(job, bid):
    return BidBook(JOB, job, situation(RICH, RICH).config).add(SimpleNamespace(sender=b"w" * 32, message=bid))


@pytest.mark.parametrize("hours", [0.5, 24])
@pytest.mark.parametrize("name", GPU_WORKLOADS)
def test_no_bid_holds_a_job_for_more_than_a_few_hours(name, hours):
    job = announcement(name, hours)
    times_ms = [0, 5_400_000, *(longest_ms(job) >> halvings for halvings in range(14))]
    bids = [Bid(JOB, 1, 0, work_ms, 0, 0, upload_ms) for work_ms in times_ms for upload_ms in times_ms]
    admitted = [terms_of(job, bid, 0) for bid in bids if is_admitted(job, bid)]
    assert max(map(instalment_slots, admitted)) < 4 * SLOTS_PER_HOUR
    assert max(terms.judging_slots for terms in admitted) < 6 * SLOTS_PER_HOUR


@pytest.mark.parametrize(("hours", "mbit"), [(0.5, 10), (0.5, 20), (8, 16), (72, 20), (72, 1_000)])
def test_an_honest_8b_job_sells_on_a_home_line(hours, mbit):
    job = announcement("lora-8b", hours)
    offer = replace(GPU, mflop_per_s=1_500_000, uplink_bytes_per_s=125_000 * mbit, uses_hub=True)
    bid = quote(JOB, job, offer, situation(RICH, RICH))
    assert isinstance(bid, Bid) and is_admitted(job, bid)


def test_a_small_state_allows_only_a_short_upload_and_the_worker_says_so():
    job = announce(state_mb=2, work_mflop=10**7, price_limit=10**12, cost_limit=10**12)
    assert [is_admitted(job, Bid(JOB, 1, 0, 10**7, 0, 0, ms)) for ms in (1_220_000, 1_220_001)] == [True, False]
    decline = quote(JOB, job, replace(GPU, uplink_bytes_per_s=50_000), situation(RICH, RICH))
    assert decline.reason == Reason.SLOW_UPLINK and "the limit is 1220 s" in decline.hint


def test_the_largest_bid_fits_into_an_award() -> None:
    place = QueuePlace(COUNT_MAX, 2**53, "\N{VIDEO GAME}" * PAUSE_REASON_MAX_CHARS)
    bid = Bid(bytes(32), AMOUNT_MAX, COUNT_MAX, 2**53, AMOUNT_MAX, AMOUNT_MAX, 2**53, place, COUNT_MAX)
    envelope = seal(KeyPair(bytes(32)), bytes(32), bid)
    assert open_as(envelope, bytes(32), Bid, max_bytes=BID_MAX_BYTES).message == bid
