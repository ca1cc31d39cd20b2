"""A node learns how fast its machine is, and nobody can tell it anything else for long."""

from __future__ import annotations

from dataclasses import dataclass, replace

from contract_model.chain import CONFIG, CYX
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.evidence.ranking import audit
from cyxnode.protocol.limits.trade import SPEED_CORRECTION_MAX, SPEED_CORRECTION_TTL_S
from cyxnode.protocol.messages.trade import Bid
from cyxnode.protocol.ports.compute import TrialResult
from cyxnode.scheduler.buyer.auction.auction import Sold
from cyxnode.scheduler.worker.bidding.throughput import Throughput
from support.market.sale_world import UNITS, WORK_MFLOP, announce, sale, world


@dataclass
class Clock:
    """Moved by hand."""

    now_ms: int = 0

    def unix_ms(self) -> int:
        return self.now_ms

    def monotonic_ms(self) -> int:
        return self.now_ms


def attempt(mflop_per_s: int) -> TrialResult:
    """A first unit as a machine of this speed does it."""
    return TrialResult(1_000 * WORK_MFLOP // UNITS // mflop_per_s, 1, WORK_MFLOP, "")


async def test_a_machine_that_thought_too_well_of_itself_bids_what_it_can_keep(autojump_clock: object) -> None:
    """It is half as fast, and each job is paid as it was bid: the first one at half of its worth."""
    async with world() as made:
        seller, buying = await made.seller(), await made.buyer()
        offer, seller.compute.attempt = seller.bidder.offer, attempt(500)
        seller.bidder.throughput.measured(1_000)
        seller.bidder.offer = lambda *asked: replace(offer(*asked), mflop_per_s=seller.bidder.throughput.mflop_per_s)
        bids = list[Bid]()
        for number in range(1, 7):
            sold = await sale(buying, announce(number))[0].run()
            assert isinstance(sold, Sold)
            bids.append(audit(sold.award, CONFIG.genesis, bytes(32)).bid)
        assert (bids[0].work_ms, bids[0].price) == (100_000, CYX)
        assert 190_000 < bids[-1].work_ms <= 200_000 and bids[-1].price == 10 * bids[-1].work_ms


def test_the_whole_work_counts_too_and_a_restart_forgets_nothing() -> None:
    clock, journal = Clock(), MemoryJournal()
    pace = Throughput(journal, clock, 1_000)
    pace.observe_job(announce(), UNITS // 4, 100_000)  # 25,000 MFLOP in 100 s
    assert pace.mflop_per_s == Throughput(journal, clock, 5_000).mflop_per_s == (1_000 + 250) // 2


def test_odd_orders_price_nobody_out_for_good() -> None:
    """However slow they are: to a quarter at most, and for an hour."""
    clock = Clock()
    pace = Throughput(MemoryJournal(), clock, 1_000)
    for _ in range(50):
        pace.observe_job(announce(), 1, attempt(1).unit_ms, WORK_MFLOP)
    assert 1_000 // SPEED_CORRECTION_MAX <= pace.mflop_per_s < 300
    clock.now_ms += round(1_000 * SPEED_CORRECTION_TTL_S)
    assert pace.mflop_per_s == 1_000


def test_what_is_no_training_or_too_short_says_nothing() -> None:
    pace = Throughput(MemoryJournal(), Clock(), 1_000)
    pace.observe_job(announce(kind="infer"), 1, attempt(1).unit_ms)
    pace.observe_job(announce(), 1, 1)
    pace.observe_job(announce(kind="infer"), 1, 1)
    pace.observe_job(announce(), 0, 1)
    assert pace.mflop_per_s == 1_000


def test_a_job_counts_with_the_work_of_its_trial_and_not_if_it_has_slept() -> None:
    throughput = Throughput(MemoryJournal(), Clock(), 1_000)
    unit_ms = attempt(2_000).unit_ms
    throughput.observe_job(announce(), 1, unit_ms, WORK_MFLOP // 2)
    for sleep_ms in (0, 8 * 3_600_000):
        throughput.observe_job(announce(), UNITS, UNITS * unit_ms + sleep_ms)
        assert throughput.mflop_per_s == 1_000
