"""A buyer that looks for a paid result does not count the time for which the founder's PC is off."""

import pytest
import trio

from cyxnode.scheduler.buyer.log.phases import JobPhase
from support.market.group_world import WEAK_MACHINE, open_group, until
from support.market.node_world import MACHINE, sample_request


@pytest.mark.parametrize("outage_s", [90, 210])
async def test_the_worker_has_the_whole_search_time_after_the_chain_is_back(autojump_clock, outage_s):
    """A worker delivers only once it has seen the payment, so it may need a while after the chain's return."""

    async def switch_off_and_on():
        await trio.sleep(20)
        group.world.stop_founder()
        await trio.sleep(outage_s)
        await group.world.start_founder()
        await trio.sleep(60)
        await group.world.start(pc)

    async with open_group(MACHINE, WEAK_MACHINE) as (group, pc, _), trio.open_nursery() as nursery:
        job = await group.detach(sample_request(100).with_terms(no_jury=True))
        await until(lambda: job.contract.closed)
        group.world.kill(pc)
        nursery.start_soon(switch_off_and_on)
        result = await job.result()
        assert (result.phase, result.result) == (JobPhase.SETTLED, job.weights_at(100))
