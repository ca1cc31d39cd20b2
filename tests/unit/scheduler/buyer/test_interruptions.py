"""Buyers and workers that sleep, restart or leave: a job is bought once, and runs to its end."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from msgspec.structs import replace as altered

from cyxnode.executor.inprocess.hash_chain import states
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.limits.deal import UNFETCHED_KEPT_MS
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.bookkeeper import Bookkeeper
from cyxnode.scheduler.buyer.log.blocker import JobPaused
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.purchase.awake import AwakeClock
from cyxnode.scheduler.buyer.purchase.checkpoints import ResultUnavailable
from cyxnode.scheduler.contract.records import PREFIX
from cyxnode.simulation.workloads import CPU_WORKLOADS, workload_request
from cyxnode.simulation.world.clock import VirtualClock
from support.market.laptop_world import MACHINE, PRICE_PER_STEP, open_laptop
from support.market.node_world import sample_request

pytestmark = [pytest.mark.slow]
SHORT = 600  # steps, which take 30 s
MEDIUM = 1_200  # steps, which make two instalments
LONG = 1_800  # steps, which make three instalments


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


async def assert_bought_once(laptop, steps):
    """Assert complete weights, a receipt that covers all steps, and that no unit was paid twice."""
    result = await laptop.result()
    assert (result.phase, result.reason) == (JobPhase.SETTLED, "")
    assert result.result == weights(steps, steps) == laptop.saved[-1]
    assert verify_receipt(result.receipt) and len(result.receipt["verified_by"]) >= 2
    assert result.receipt["total"]["units"] == {"paid": steps, "all": steps}
    assert all(stage["chained"] and stage["verified_by"] for stage in result.receipt["stages"])
    assert await laptop.accounts() == (), "all rents have come back"
    assert result.money.cost_micro_cyx == await laptop.spent()
    assert result.money.bids_micro_cyx == pytest.approx(steps * PRICE_PER_STEP, rel=0.03)
    return result


def weights(steps, done):
    return 8 * states(encode_order(sample_request(steps).order), done)[-1]


async def detach(laptop, request):
    laptop.submit(request, detach=True)
    assert (await laptop.result()).phase is JobPhase.RUNNING
    (contract,) = await laptop.contracts()
    assert not contract.paid_units


async def test_a_detached_job_is_one_contract_that_runs_to_its_end_and_frees_its_worker(autojump_clock):
    async with open_laptop() as laptop:
        await detach(laptop, sample_request(LONG))
        await trio.sleep(LONG / 20 + 30)
        (contract,) = await laptop.accounts()
        worker = laptop.worker()
        assert (contract.closed, contract.paid_units, contract.claims) == (True, LONG, 3)
        assert not worker.compute.sessions and not worker.node.leaser.busy and not worker.compute.checkpoints
        laptop.resume()
        result = await assert_bought_once(laptop, LONG)
        assert sum(result.receipt["paid"].values()) - result.receipt["paid"]["returned"] == await laptop.spent()


async def test_jurors_serve_the_result_of_a_worker_that_is_gone(autojump_clock):
    async with open_laptop() as laptop:
        await detach(laptop, sample_request(LONG))
        await laptop.settled()
        await trio.sleep(5)
        laptop.world.kill(laptop.worker())
        laptop.resume()
        await assert_bought_once(laptop, LONG)


async def test_a_detached_bf16_job_is_fetched_after_its_payment(autojump_clock):
    async with open_laptop(machine=replace(MACHINE, bf16_mflop_per_s=5_000, disk_mb=20_000)) as laptop:
        small = altered(CPU_WORKLOADS["smollm2-lora"], hub_mb=0)
        await trio.sleep(5)
        await detach(laptop, workload_request(small, 5))
        await laptop.settled()
        laptop.resume()
        result = await laptop.result()
        assert result.result and verify_receipt(result.receipt) and result.receipt["precision"] == "bf16"


@pytest.mark.parametrize(
    ("moment", "away_s"),
    [
        ("started", 5), ("checkpoint", 5), long("claimed", 100), long("awarded", 1), long("awarded", 250),
        long("named", 5), long("carried", 5),
    ],
)  # fmt: skip
@pytest.mark.long
async def test_a_killed_buyer_resumes_its_job(autojump_clock, moment, away_s):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(MEDIUM))
        await laptop.reaches(moment)
        await laptop.kill()
        await trio.sleep(away_s)
        laptop.resume()
        await assert_bought_once(laptop, MEDIUM)


@pytest.mark.parametrize(
    ("moment", "asleep_s"), [("started", 200), long("announced", 100), long("awarded", 300), long("claimed", 150)]
)
@pytest.mark.long
async def test_a_suspended_buyer_gives_its_worker_no_notice(autojump_clock, moment, asleep_s):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(MEDIUM))
        await laptop.reaches(moment)
        await laptop.sleep(asleep_s)
        await assert_bought_once(laptop, MEDIUM)
        assert not laptop.stage_details("notice")


@pytest.mark.long
async def test_a_disconnected_buyer_gives_its_worker_no_notice(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(4_800))
        await laptop.reaches("started")
        laptop.world.network.stall(laptop.peer.node_id, 220)
        await assert_bought_once(laptop, 4_800)
        assert not laptop.stage_details("notice")


async def test_a_wall_clock_jump_resets_the_time_awake(autojump_clock):
    class Lid:
        closed_ms = 0

        def unix_ms(self):
            return VirtualClock().unix_ms() + self.closed_ms

    awake = AwakeClock(lid := Lid())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(awake.run)
        await trio.sleep(100)
        assert awake.awake_s == 100
        lid.closed_ms = 60_000
        assert awake.awake_s == 0
        nursery.cancel_scope.cancel()


async def test_a_restarted_worker_resumes_from_its_checkpoint_under_the_same_contract(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(SHORT))
        await laptop.reaches("started")
        await trio.sleep(20)
        laptop.world.kill(worker := laptop.worker())
        await trio.sleep(40)
        await laptop.world.start(worker)
        await assert_bought_once(laptop, SHORT)
        assert len(laptop.job_log.jobs) == 1 and worker.compute.worked_s < 35


@pytest.mark.parametrize(("moment", "steps"), [("", LONG), ("notice", MEDIUM), ("left", MEDIUM), ("going on", MEDIUM)])
@pytest.mark.long
async def test_a_dead_workers_job_is_resold_from_its_last_paid_checkpoint_after_the_close(
    autojump_clock, moment, steps
):
    """If `moment` names a stage, the buyer is also killed at that stage."""
    async with open_laptop(5) as laptop:
        laptop.submit(sample_request(steps).with_terms(replace_after_s=30))
        await laptop.reaches("checkpoint")
        laptop.world.kill(laptop.worker())
        if moment:
            await laptop.reaches(moment)
            await laptop.kill()
            laptop.resume()
        await laptop.reaches("named", 2)
        assert await laptop.contracts() == ()
        result = await assert_bought_once(laptop, steps)
        assert [stage["units"]["paid"] for stage in result.receipt["stages"]] == [600, steps - 600]


async def test_a_worker_that_returns_after_notice_is_paid_and_no_step_is_paid_twice(autojump_clock):
    async with open_laptop(5) as laptop:
        laptop.submit(sample_request(LONG).with_terms(replace_after_s=30))
        await laptop.reaches("started")
        await trio.sleep(25)
        first = await laptop.suspend_worker(70)
        assert laptop.stage_details("notice") and len(laptop.stage_details("named")) == 1
        result = await assert_bought_once(laptop, LONG)
        assert base58(first.node_id) == result.receipt["stages"][0]["worker"] and len(result.receipt["stages"]) == 2


@pytest.mark.long
async def test_a_detached_job_whose_worker_died_is_refunded_and_bought_within_its_budget(autojump_clock):
    async with open_laptop(5) as laptop:
        await detach(laptop, sample_request(SHORT).with_terms(budget=3_200_000, replace_after_s=30))
        laptop.world.kill(laptop.worker())
        laptop.resume()
        await assert_bought_once(laptop, SHORT)
        assert laptop.stage_details("left") == ["the worker timed out: no message for 30 s"]


async def test_an_expired_result_has_its_rent_reclaimed_and_is_not_bought_again(autojump_clock):
    async with open_laptop() as laptop:
        await detach(laptop, sample_request(SHORT))
        await laptop.settled()
        bookkeeper = Bookkeeper(laptop.world.ledger(laptop.peer.key), laptop.peer.journal, laptop.peer.clock)
        laptop.world.cluster.slot += UNFETCHED_KEPT_MS // laptop.world.cluster.slot_ms
        await trio.sleep(5)
        await bookkeeper.settle_abandoned()
        assert await laptop.accounts() == ()
        laptop.resume()
        result = await laptop.result()
        assert result.phase is JobPhase.FAILED and "no longer hold it" in result.reason
        assert result.money.cost_micro_cyx == await laptop.spent() > 0 and len(laptop.stage_details("named")) == 1


async def test_steps_that_a_worker_handed_over_are_not_bought_again(autojump_clock):
    async with open_laptop() as laptop:
        await detach(laptop, sample_request(LONG))
        await trio.sleep(40)
        laptop.worker().node.worker.hand_over("its owner plays")
        await laptop.settled()
        laptop.resume()
        await assert_bought_once(laptop, LONG)


async def test_unsold_remaining_work_leaves_the_job_open_until_it_is_cancelled(autojump_clock, monkeypatch):
    monkeypatch.setattr("cyxnode.protocol.limits.job.RESALE_TIMEOUT_S", 60.0)
    async with open_laptop() as laptop:
        laptop.submit(sample_request(LONG))
        await laptop.reaches("claimed")
        for peer in laptop.world.peers:
            peer.node.offers.away = "its owner plays"
            peer.node.worker.hand_over("its owner plays")
            await peer.node.worker.wait_until_idle()
        paused = await laptop.result()
        assert isinstance(paused, JobPaused) and "of 1800 units are done and paid" in str(paused)
        assert not laptop.job_log.ended
        laptop.resume(cancel=True)
        result = await laptop.result()
        done = result.receipt["units"]["paid"]
        assert result.phase is JobPhase.CANCELLED and result.reason.startswith(f"{done} of 1800 units are done")
        assert result.result == weights(LONG, done) and verify_receipt(result.receipt)


@pytest.mark.parametrize("detached", [False, True])
async def test_a_cancelled_job_delivers_and_costs_what_was_done(autojump_clock, detached):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(LONG), detach=detached)
        await laptop.reaches("started")
        await trio.sleep(40)
        if detached:
            laptop.resume(cancel=True)
        else:
            await laptop.run.cancel()
        result = await laptop.result()
        done = result.receipt["units"]["paid"]
        assert result.phase is JobPhase.CANCELLED and 780 <= done < 1_000 and verify_receipt(result.receipt)
        assert result.result == weights(LONG, done) and await laptop.accounts() == ()
        assert (
            result.money.cost_micro_cyx == await laptop.spent() and result.money.bids_micro_cyx == done * PRICE_PER_STEP
        )


@pytest.mark.parametrize("holder_is_offline", [False, long(True)])
async def test_a_result_that_nobody_delivers_is_reported_and_not_bought_again(autojump_clock, holder_is_offline):
    async with open_laptop() as laptop:
        await detach(laptop, sample_request(200))
        await laptop.settled()
        await trio.sleep(5)
        for peer in laptop.world.peers:
            peer.journal.put(PREFIX + laptop.job_log.job, b"")
        if holder_is_offline:
            laptop.world.kill(laptop.worker())
            laptop.resume()
            assert isinstance(await laptop.result(), ResultUnavailable) and not laptop.job_log.ended
            laptop.peer.clock = VirtualClock(UNFETCHED_KEPT_MS + 3_600_000)
        laptop.resume()
        result = await laptop.result()
        assert (
            result.phase is JobPhase.FAILED and ("a year" if holder_is_offline else "no longer hold") in result.reason
        )
        assert len(laptop.job_log.jobs) == 1 and result.money.cost_micro_cyx == await laptop.spent()


async def test_a_silent_worker_that_nobody_could_replace_is_waited_for(autojump_clock):
    async with open_laptop() as laptop:
        only = Sellers(only=frozenset({laptop.world.peers[0].node_id}))
        laptop.submit(sample_request(SHORT).with_terms(replace_after_s=30, sellers=only))
        await laptop.reaches("started")
        await laptop.suspend_worker(70)  # with its 30 s of work, less than the 120 s after which a worker is late
        await assert_bought_once(laptop, SHORT)
        assert len(laptop.stage_details("started")) == 1
        assert "no other worker could take the job" in laptop.stage_details("waiting for worker")[0]


async def test_a_job_that_is_cancelled_after_its_worker_died_keeps_its_last_checkpoint(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(LONG))
        await laptop.reaches("checkpoint")
        laptop.world.kill(laptop.worker())
        await laptop.run.cancel()
        result = await laptop.result()
        assert (result.phase, result.result) == (JobPhase.CANCELLED, weights(LONG, 600)) and verify_receipt(
            result.receipt
        )
        assert await laptop.accounts() == () and result.money.cost_micro_cyx == await laptop.spent()
        assert result.money.bids_micro_cyx == 600 * PRICE_PER_STEP
