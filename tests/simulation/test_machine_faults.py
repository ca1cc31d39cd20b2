"""A fault of a group's machine pauses a job, which then ends without its buyer."""

from itertools import groupby

import pytest
import trio

from cyxnode.executor.inprocess.device import SharedMemory
from cyxnode.protocol.evidence.verification import VERIFIED
from cyxnode.protocol.ports.compute import ComputeMode
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.simulation.world.devices import inject_fault
from cyxnode.simulation.world.owners import pause_node, resume_node
from support.market.group_world import STEP_S, WEAK_MACHINE, open_group, until
from support.market.node_world import MACHINE, sample_request

pytestmark = pytest.mark.slow

TUNED, NO_GRAPHS, PLAIN = ComputeMode


def modes_tried(pc):
    return [mode for mode, _ in groupby(pc.compute.modes)]


async def test_a_killed_process_continues_from_its_checkpoint_every_time(autojump_clock):
    async with open_group() as (group, pc):
        job = await group.detach(sample_request(800))
        for step in (100, 300, 500, 600, 700):
            await job.reach(step)
            pc.compute.device.kill_processes()
        await job.assert_ends_by_itself()
        assert pc.compute.worked_s < 900 * STEP_S
        assert modes_tried(pc) == [TUNED]


async def test_a_device_error_discards_the_checkpoints_that_it_may_have_damaged(autojump_clock):
    async with open_group() as (group, pc):
        job = await group.detach(sample_request(400))
        await job.reach(300)
        pc.compute.device.fail_once()
        await job.assert_ends_by_itself()
        assert modes_tried(pc) == [TUNED, NO_GRAPHS]


@pytest.mark.parametrize("modes", [[TUNED, NO_GRAPHS], [TUNED, NO_GRAPHS, PLAIN]], ids=["graphs", "kernels"])
async def test_each_retry_uses_a_simpler_compute_mode_until_one_works(autojump_clock, modes):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, pc, _):
        pc.compute.device.fail_below(modes[-1])
        job = await group.detach(sample_request(400).with_terms(instalment_s=10))
        assert (await job.assert_ends_by_itself()).verification.verdict == VERIFIED
        assert modes_tried(pc) == modes


async def test_after_a_restart_each_instalment_is_replayed_in_its_own_mode(autojump_clock):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, pc, juror):
        device = pc.compute.device
        job = await group.detach(sample_request(600).with_terms(instalment_s=10))
        await group.shut_down(juror)
        await job.reach(250)
        device.fail_below(PLAIN)
        device.fail_once()
        await job.reach(450)
        assert (job.contract.paid_units, modes_tried(pc)) == (0, [TUNED, NO_GRAPHS, PLAIN])
        device.fail_below(TUNED)
        await group.world.crash(pc, 5)
        await group.world.start(juror)
        assert (await job.assert_ends_by_itself()).verification.verdict == VERIFIED


async def test_unclaimed_work_is_computed_again_if_its_mode_no_longer_works(autojump_clock):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, pc, juror):
        job = await group.detach(sample_request(400).with_terms(instalment_s=10))
        await group.shut_down(juror)
        await job.reach(250)
        pc.compute.device.fail_below(PLAIN)
        pc.compute.device.fail_once()
        await job.reach(400)
        await group.world.start(juror)
        assert (await job.assert_ends_by_itself()).verification.verdict == VERIFIED


async def test_three_failures_in_the_plain_mode_close_the_contract(autojump_clock):
    async with open_group() as (group, pc):
        job = await group.detach(sample_request(600).with_terms(instalment_s=10))
        await until(lambda: job.contract.paid_units and pc.compute.sessions)
        pc.compute.device.failing_modes = frozenset(ComputeMode)
        pc.compute.device.fail_once()
        await until(lambda: job.contract.closed)
        assert pc.compute.modes[-4:] == [NO_GRAPHS, PLAIN, PLAIN, PLAIN]
        assert job.contract.paid_units == 200


@pytest.mark.parametrize("has_begun", [True, False], ids=["running", "queued"])
@pytest.mark.parametrize(("fault", "resource"), [("full disk", "disk"), ("held memory", "memory")])
async def test_a_lack_of_disk_or_memory_pauses_the_job_with_a_reason_and_stops_bids(
    autojump_clock, fault, resource, has_begun
):
    async with open_group() as (group, pc):
        if not has_begun:
            pause_node(group.world, pc)
        job = await group.detach(sample_request(400))
        await job.reach(200 if has_begun else 0)
        group.world.nursery.start_soon(inject_fault, group.world, pc, fault, 150)
        await trio.sleep(0.1)
        resume_node(group.world, pc)
        if resource == "memory":
            pc.compute.device.kill_processes()  # A running process keeps the memory that it has.
        await until(lambda: resource in job.entry.reason, 60)
        if has_begun:
            async with group.command() as (service, run):
                assert (await run.run(service.quoted(sample_request(10)), detach=True)).phase is JobPhase.UNSOLD
        await job.assert_ends_by_itself()
        assert pc.compute.worked_s < 500 * STEP_S
        assert modes_tried(pc) == [TUNED]
        await group.detach(sample_request(11))


@pytest.mark.parametrize("role", ["worker", "juror"])
@pytest.mark.parametrize("fault", ["killed process", "device error", "full disk"])
async def test_a_fault_during_a_verification_does_not_fail_the_claim(autojump_clock, fault, role):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, worker, juror):
        job = await group.detach(sample_request(400).with_terms(instalment_s=10))
        await until(lambda: job.contract.claim is not None)
        if role == "juror" and fault != "full disk":
            await until(lambda: juror.compute.judged)
        await inject_fault(group.world, worker if role == "worker" else juror, fault, 60)
        assert (await job.assert_ends_by_itself()).verification.verdict == VERIFIED


@pytest.mark.parametrize("load_s", [10, 40])
async def test_a_worker_and_its_juror_take_turns_on_one_device(autojump_clock, load_s):
    async with open_group(MACHINE, WEAK_MACHINE) as (group, worker, juror):
        memory = SharedMemory(1_500)  # The job needs 1,024 MB.
        for peer in (worker, juror):
            peer.compute.device.memory = memory
            peer.compute.device.load_s = load_s
        job = await group.detach(sample_request(1_000).with_terms(min_jurors=1))
        assert (await job.assert_ends_by_itself()).verification.verdict == VERIFIED
        assert worker.compute.device.loads <= 2


async def test_a_juror_whose_disk_is_full_for_ten_minutes_verifies_the_claim_afterwards(autojump_clock):
    """The worker asks again many times meanwhile, which must not use up the juror's tries for that claim."""
    async with open_group(MACHINE, WEAK_MACHINE) as (group, _, juror):
        job = await group.detach(sample_request(400))
        await until(lambda: juror.node.juror.verifications)
        await inject_fault(group.world, juror, "full disk", 600)
        result = await job.assert_ends_by_itself()
        assert result.verification.verdict == VERIFIED
        assert job.contract.claims == 1
