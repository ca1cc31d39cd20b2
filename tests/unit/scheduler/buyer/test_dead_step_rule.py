"""Dead steps end a job where strangers' money is at stake, and elsewhere only if its user asks for that."""

from dataclasses import replace

import pytest
import trio
from msgspec import UNSET

from cyxnode.protocol.dead_steps import dead_steps_warning
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.group_world import open_group
from support.market.laptop_world import open_laptop
from support.market.node_world import MACHINE, PLAN, add_nodes, sample_request


async def reference_of(service, request):
    return (await service.priced(request)).request.order.reference_entries


async def test_a_group_allows_dead_steps_unless_the_user_forbids_them(autojump_clock):
    async with open_group(MACHINE, MACHINE) as (group, *_), group.command() as (service, _):
        assert await reference_of(service, sample_request()) == 0
        assert await reference_of(service, replace(sample_request(), stops_on_dead_step=True)) is UNSET


@pytest.mark.parametrize(("no_jury", "reference"), [(False, UNSET), (True, 0)])
async def test_a_market_allows_dead_steps_only_without_a_jury(autojump_clock, no_jury, reference):
    async with open_world(PLAN) as world:
        await add_nodes(world, 5)
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        buyer.service.juries.network_min = 0
        await trio.sleep(5)
        assert await reference_of(buyer.service, sample_request().with_terms(no_jury=no_jury)) == reference


@pytest.mark.slow
async def test_a_warning_reaches_the_buyer_and_the_job_goes_on(autojump_clock):
    warning = dead_steps_warning(20, 10, 2.3)
    async with open_laptop(2, private=True) as laptop:
        laptop.submit(sample_request(300))
        await laptop.reaches("started")
        await trio.sleep(5)
        (run,) = laptop.worker().node.worker.runs.values()
        run.progress.report_fault(warning)
        await laptop.reaches("trouble")
        assert laptop.stage_details("trouble")[0].endswith(warning)
        await laptop.reaches("completed")
