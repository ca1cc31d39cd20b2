"""One damaged record does not keep a provider from starting, or from resuming its other jobs."""

import pytest

from cyxnode.scheduler.contract.records import HOLDS_INPUTS, PREFIX
from cyxnode.scheduler.worker.training import drawn_states
from support.market.group_world import open_group, until
from support.market.node_world import sample_request

OTHER_JOB = bytes(range(32))


@pytest.mark.parametrize("prefix", [PREFIX, drawn_states.PREFIX], ids=["contract", "checkpoint"])
async def test_a_damaged_record_of_another_job_is_passed_over(autojump_clock, prefix):
    async with open_group() as (group, worker):
        job = await group.detach(sample_request(1_000))
        await job.reach(100)
        group.world.kill(worker)
        worker.journal.put(prefix + OTHER_JOB, b"\xc1")
        worker.journal.put(HOLDS_INPUTS + OTHER_JOB, b"1")
        await group.world.start(worker)
        await job.assert_ends_by_itself()


async def test_a_job_whose_own_record_is_damaged_is_closed(autojump_clock):
    async with open_group() as (group, worker):
        job = await group.detach(sample_request(1_000))
        await job.reach(100)
        group.world.kill(worker)
        worker.journal.put(PREFIX + job.id, b"\xc1")
        await group.world.start(worker)
        await until(lambda: job.contract.closed)
