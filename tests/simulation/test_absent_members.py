"""A group's worker keeps computing without the chain or its jurors, and a cancellation keeps what it has computed."""

import pytest
import trio

from cyxnode.client.requester.checkpoint import computed_checkpoint
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.evidence.verification import VERIFIED
from cyxnode.scheduler.buyer.log.phases import JobPhase
from support.market.group_world import STEP_S, WEAK_MACHINE, open_group, until
from support.market.node_world import MACHINE, sample_request

pytestmark = pytest.mark.slow

SHORT_JOB = sample_request(800).with_terms(instalment_s=10)
LONG_JOB = sample_request(8_000).with_terms(instalment_s=10)
with_and_without_jury = pytest.mark.parametrize("jurors", [(), (WEAK_MACHINE,)], ids=["no jury", "jury"])


@with_and_without_jury
async def test_all_instalments_are_computed_while_the_chain_is_off(autojump_clock, jurors):
    async with open_group(MACHINE, *jurors) as (group, *_):
        job = await group.detach(SHORT_JOB)
        group.world.stop_founder()
        await job.reach(800)
        await until(lambda: "chain" in job.entry.reason, 60)
        assert job.contract.paid_units == 0
        await group.world.start_founder()
        result = await job.assert_ends_by_itself()
        assert (result.verification.verdict == VERIFIED) == bool(jurors)


async def test_a_queued_job_starts_while_the_chain_is_off(autojump_clock):
    async with open_group() as (group, _):
        running = await group.detach(SHORT_JOB)
        queued = await group.detach(sample_request(200))
        assert queued.entry.state == "queued"
        group.world.stop_founder()
        await queued.reach(200)
        await group.world.start_founder()
        await running.assert_ends_by_itself()
        await queued.assert_ends_by_itself()


async def test_training_goes_on_if_the_chain_stops_during_a_verification(autojump_clock):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, *_):
        job = await group.detach(SHORT_JOB)
        await until(lambda: job.contract.claim is not None)
        group.world.stop_founder()
        await job.reach(800)
        await trio.sleep(200)  # longer than the jurors' time
        await group.world.start_founder()
        assert (await job.assert_ends_by_itself()).verification.verdict == VERIFIED


async def test_a_claim_without_a_jury_needs_no_device(autojump_clock):
    async with open_group() as (group, pc):
        job = await group.detach(SHORT_JOB)
        group.world.stop_founder()
        await job.reach(800)
        await until(lambda: not pc.compute.sessions)
        loads = pc.compute.device.loads
        await group.world.start_founder()
        await job.assert_ends_by_itself()
        assert pc.compute.device.loads == loads


async def test_a_new_job_waits_for_the_chain(autojump_clock):
    async def wake_founder():
        await trio.sleep(100)
        await group.world.start_founder()

    async with open_group() as (group, _), group.command() as (service, run):
        group.world.stop_founder()
        group.world.nursery.start_soon(wake_founder)
        result = await run.run(await service.priced(sample_request(100).with_terms(waits_for_provider=True)))
        assert result.phase is JobPhase.SETTLED


async def test_computed_weights_are_served_while_the_chain_is_off(autojump_clock):
    async with open_group() as (group, _):
        job = await group.detach(SHORT_JOB)
        async with group.command() as (service, _):
            group.world.stop_founder()
            await job.reach(800)
            await trio.sleep(5)
            records = service.purchases.records
            work = await computed_checkpoint(records.data, job.id, records.of(job.id))
            assert (bytes(work.result), work.is_paid) == (job.weights_at(800), False)


async def cancel_without_juror(group, juror):
    """Cancel a job of which three instalments wait, and return it with the step that it had reached."""
    job = await group.detach(LONG_JOB)
    await group.shut_down(juror)
    await job.reach(3 * job.contract.terms.instalment)
    step = job.checkpoint_step
    with trio.fail_after(60), pytest.raises(CyxError, match="job accept"):
        await job.result(cancel=True)
    return job, step


async def assert_ends_near(job, step):
    """Check that a cancelled job is paid for `step` and for at most ten more seconds, and delivers those weights."""
    await until(lambda: job.contract.closed)
    assert step <= job.contract.paid_units <= step + 10 / STEP_S
    assert (await job.result()).result == job.weights_at(job.contract.paid_units)


async def test_a_cancellation_without_jurors_offers_to_accept_the_work(autojump_clock):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, _, juror):
        job, step = await cancel_without_juror(group, juror)
        async with group.command() as (service, _):
            await service.decisions.accept(job.log)
        await assert_ends_near(job, step)


@pytest.mark.parametrize("restarts", [False, True], ids=["worker stays", "worker restarts"])
async def test_a_cancelled_backlog_is_paid_when_the_juror_returns(autojump_clock, restarts):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, worker, juror):
        job, step = await cancel_without_juror(group, juror)
        if restarts:
            await group.world.crash(worker, 5)
        await trio.sleep(70)  # longer than a notice
        await group.world.start(juror)
        await assert_ends_near(job, step)
        assert not job.contract.notice_slot


async def test_a_job_is_cancelled_while_the_chain_is_off(autojump_clock):
    async with open_group() as (group, pc):
        job = await group.detach(LONG_JOB)
        async with group.command() as (_, run), trio.open_nursery() as nursery:
            nursery.start_soon(run.resume, job.log)
            await trio.sleep(2)
            group.world.stop_founder()
            await job.reach(600)
            nursery.start_soon(run.cancel)
            await until(lambda: not pc.compute.sessions, 30)
            nursery.cancel_scope.cancel()
        await trio.sleep(30)
        await group.world.start_founder()
        await assert_ends_near(job, 600)


async def test_a_cancellation_of_a_dead_workers_job_ends_with_the_notice_period(autojump_clock):
    async with open_group() as (group, pc):
        job = await group.detach(sample_request(20_000))
        await job.reach(600)
        group.world.kill(pc)
        cancelled_s = trio.current_time()
        await job.result(cancel=True)
        assert job.contract.closed and job.log.phase is JobPhase.CANCELLED
        assert 60 <= trio.current_time() - cancelled_s < 120  # The simulated notice period lasts 60 s.


async def test_the_running_job_of_a_removed_buyer_is_cancelled(autojump_clock):
    async with open_group() as (group, pc):
        job = await group.detach(sample_request(20_000))
        await until(lambda: job.entry.state == "running")
        group.world.founder.remove(group.buyer.home)
        await until(lambda: job.contract.closed and not pc.compute.sessions, 120)
