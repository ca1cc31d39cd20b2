"""Which jurors a worker summons, and whose approvals it submits."""

import pytest

from cyxnode.executor.inprocess.simulated import SimulatedCompute, fixed_verdict
from cyxnode.protocol.limits.deal import JUROR_BACKOFF_S, JUROR_SILENT_S
from cyxnode.protocol.ports.compute import ClaimStatus
from cyxnode.scheduler.worker.claims.quorum import QuorumTracker
from support.market.deal_world import FEE, PAY, open_deals

JURY = tuple("abcdefg")


def test_a_majority_is_asked_and_another_juror_for_each_that_refuses_or_is_silent():
    tracker = QuorumTracker(JURY, slow_s=900)
    assert tracker.summon(0) == JURY[:4] and tracker.summon(1) == ()
    tracker.record_answer("a", "refused", 2)
    assert tracker.summon(2) == ("e",)
    for juror in "bce":
        tracker.record_keepalive(juror, JUROR_SILENT_S)
    assert tracker.summon(JUROR_SILENT_S) == ("f",) and not tracker.is_refused()
    for juror in "bce":
        tracker.record_answer(juror, "refused", 11)
    assert tracker.is_refused()


def test_keepalives_do_not_postpone_summoning_another_juror_for_ever():
    tracker = QuorumTracker(JURY[:3], slow_s=900, paid_s=50)
    tracker.summon(0)
    tracker.record_answer("a", "approved", 1)
    for now_s, summoned in (49, ()), (50, ("c",)):
        tracker.record_keepalive("b", now_s)
        assert tracker.summon(now_s) == summoned


def test_a_juror_without_a_verdict_is_retried_with_backoff():
    tracker = QuorumTracker(("a",), slow_s=900)
    asked_at = []
    for now_s in range(200):
        for juror in tracker.summon(now_s):
            tracker.record_answer(juror, None, now_s)
            asked_at.append(now_s / JUROR_BACKOFF_S[0])
    assert asked_at == [0, 1, 3, 7]


@pytest.mark.slow
@pytest.mark.parametrize(("lazy", "fees"), [(3, 0), (5, 2)])
async def test_lazy_jurors_are_paid_only_if_the_majority_needs_them(autojump_clock, lazy, fees):
    """Lazy jurors approve immediately, without verifying."""
    computes = {f"juror{number}": SimulatedCompute(says=fixed_verdict(ClaimStatus.VALID)) for number in range(lazy)}
    async with open_deals(7, **computes) as world:
        await (await world.start(instalments=2)).outcome(within_s=120)
        assert any(compute.judged for compute in computes.values())
        assert sum(world.gains(*computes)) == 2 * fees * FEE and world.gains("worker") == (PAY,)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["refuses", "never ends", "is absent"])
async def test_three_bad_jurors_of_seven_keep_nobody_from_being_paid(autojump_clock, how):
    async with open_deals(7) as world:
        deal = await world.start()
        bad = world.names((await deal.until(lambda now: now.claim and now.claim.jury)).claim.jury)[:3]
        for name in bad:
            world[name].compute.says = fixed_verdict(ClaimStatus.INVALID) if how == "refuses" else None
            world[name].compute.judge_s = 10**6
        world.kill(*bad if how == "is absent" else ())
        await deal.outcome(within_s=60)
        assert world.gains("worker", *bad) == (PAY, 0, 0, 0)
