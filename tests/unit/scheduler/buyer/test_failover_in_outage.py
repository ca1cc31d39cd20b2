"""A job that loses its worker while the founder's PC is off waits for the chain, as it does under a contract."""

import pytest
import trio

from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.request import Stage
from support.market.group_world import open_group, until
from support.market.node_world import MACHINE, sample_request


@pytest.mark.parametrize("stage", ["going on", "named"])
async def test_a_failover_outlasts_an_outage_of_the_chain(autojump_clock, stage):
    async with open_group(MACHINE, MACHINE, MACHINE) as (group, *_):
        job = await group.detach(sample_request(2_000))
        await job.reach(100)

        class Events(list):
            def append(self, event):
                if isinstance(event, Stage) and event.name == stage and not self:
                    super().append(event)
                    group.world.stop_founder()

        async def end_outage():
            await until(lambda: group.world.is_chain_off)
            await trio.sleep(100)
            await group.world.start_founder()

        group.events = Events()
        job.worker.node.worker.evict(job.id)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(end_outage)
            result = await job.result()
        assert (result.phase, result.result) == (JobPhase.SETTLED, job.weights_at(2_000))
