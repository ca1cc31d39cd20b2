"""A node learns its throughput from jobs, and unusual jobs distort it only briefly."""

from __future__ import annotations

from dataclasses import replace

from contract_model.chain import CONFIG, CYX
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.evidence.ranking import audit
from cyxnode.protocol.limits.trade import SPEED_CORRECTION_MAX, SPEED_CORRECTION_TTL_S
from cyxnode.protocol.messages.trade import Bid
from cyxnode.protocol.ports.compute import TrialResult
from cyxnode.scheduler.buyer.auction.effects import Sold
from cyxnode.scheduler.worker.bidding.throughput import Throughput
from support.harness.clocks import ManualClock
from support.market.sale_world import UNITS, WORK_MFLOP, announce, sale, world


def attempt(mflop_per_s: int) -> TrialResult:
    """Return the trial result of a machine with this throughput."""
    return TrialResult(1_000 * WORK_MFLOP // UNITS // mflop_per_s, 1, WORK_MFLOP, "")


async def test_bids_converge_on_the_real_throughput_after_an_overestimate(autojump_clock: object) -> None:
    """The machine is half as fast as measured, so its first bid is half of the right price."""
    async with world() as market:
        seller = await market.seller()
        sales = await market.buyer()
        offer = seller.bidder.offer
        seller.compute.attempt = attempt(500)
        seller.leaser.throughput.measured(1_000)
        seller.bidder.offer = lambda *arguments: replace(
            offer(*arguments), mflop_per_s=seller.leaser.throughput.mflop_per_s
        )
        bids = list[Bid]()
        for number in range(1, 7):
            outcome = await sale(sales, announce(number))[0].run()
            assert isinstance(outcome, Sold)
            bids.append(audit(outcome.award, CONFIG.genesis, bytes(32)).bid)
        assert (bids[0].work_ms, bids[0].price) == (100_000, CYX)
        assert 190_000 < bids[-1].work_ms <= 200_000 and bids[-1].price == 10 * bids[-1].work_ms


def test_observed_work_updates_the_throughput_and_survives_a_restart() -> None:
    clock = ManualClock()
    journal = MemoryJournal()
    throughput = Throughput(journal, clock, 1_000)
    throughput.observe_job(announce(), UNITS // 4, 100_000)  # 25,000 MFLOP in 100 s
    assert throughput.mflop_per_s == Throughput(journal, clock, 5_000).mflop_per_s == (1_000 + 250) // 2


def test_slow_orders_lower_the_throughput_only_to_a_floor_and_temporarily() -> None:
    """The estimate falls to a quarter at most, and for one hour."""
    clock = ManualClock()
    throughput = Throughput(MemoryJournal(), clock, 1_000)
    for _ in range(50):
        throughput.observe_job(announce(), 1, attempt(1).unit_ms, WORK_MFLOP)
    assert 1_000 // SPEED_CORRECTION_MAX <= throughput.mflop_per_s < 300
    clock.now_ms += round(1_000 * SPEED_CORRECTION_TTL_S)
    assert throughput.mflop_per_s == 1_000


def test_inference_and_very_short_work_do_not_change_the_throughput() -> None:
    throughput = Throughput(MemoryJournal(), ManualClock(), 1_000)
    throughput.observe_job(announce(kind="infer"), 1, attempt(1).unit_ms)
    throughput.observe_job(announce(), 1, 1)
    throughput.observe_job(announce(kind="infer"), 1, 1)
    throughput.observe_job(announce(), 0, 1)
    assert throughput.mflop_per_s == 1_000


def test_throughput_uses_the_trials_work_and_ignores_suspended_jobs() -> None:
    throughput = Throughput(MemoryJournal(), ManualClock(), 1_000)
    unit_ms = attempt(2_000).unit_ms
    throughput.observe_job(announce(), 1, unit_ms, WORK_MFLOP // 2)
    for sleep_ms in (0, 8 * 3_600_000):
        throughput.observe_job(announce(), UNITS, UNITS * unit_ms + sleep_ms)
        assert throughput.mflop_per_s == 1_000
