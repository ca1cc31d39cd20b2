"""Bidders that start a contract and close it at once: they cost a buyer seconds, and never end its job."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cyxnode.protocol.contract.instructions import Close
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.simulation.world.world import BALANCE, open_world
from node_world import MACHINE, PLAN, add_nodes, wish

pytestmark = pytest.mark.slow


async def add_quitters(world, count):
    """They underbid everybody, and judge as others do."""
    nodes = await add_nodes(world, count, replace(MACHINE, rate=1))
    for node in nodes:

        async def quit_at_once(contract, order, session, node=node):
            await node.party.ledger.submit(Close(contract.job))

        node.awards.engage = quit_at_once
    return nodes


async def add_buyer(world):
    buyer, stages = world.new_peer("buyer", micro_cyx=BALANCE), []
    await world.open_requester(buyer, lambda news: stages.append(news) if isinstance(news, Stage) else None)
    return buyer.service


def endings(result):
    return [one.status for one in result.money.contracts]


async def test_each_quitter_gets_one_turn_and_is_ignored_for_the_next_job(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 2)
        await add_quitters(world, 3)
        service = await add_buyer(world)
        first, second = [await service.submit(wish(20).with_terms(budget=100_000)) for _ in range(2)]
        assert (first.phase, endings(first)) == (JobPhase.SETTLED, ["refunded"] * 3 + ["paid"])
        assert endings(second) == ["paid"]
        ledger = service.party.ledger
        spent = BALANCE - (await ledger.purse(service.party.me)).balance
        assert spent == 2 * second.money.cost_micro_cyx and await ledger.contracts(service.party.me) == ()


async def test_after_one_quitter_a_paid_record_goes_before_cheaper_new_keys(autojump_clock):
    async with open_world(PLAN) as world:
        (proven,) = await add_nodes(world, 1)
        await add_quitters(world, 4)
        service, job = await add_buyer(world), wish(20).with_terms(budget=100_000)
        await service.submit(job.with_terms(sellers=Sellers(only=frozenset({proven.party.me}))))
        assert endings(await service.submit(job)) == ["refunded", "paid"]


async def test_a_minority_of_quitters_does_not_lower_the_default_budget(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 3)
        await add_quitters(world, 2)
        result = await (await add_buyer(world)).submit(wish(20))
        assert result.phase is JobPhase.SETTLED, result.reason


async def test_a_job_that_only_a_quitter_bids_for_ends_after_its_second_turn(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 3)
        await add_quitters(world, 1)
        result = await (await add_buyer(world)).submit(wish(20).with_terms(budget=100))
        assert (result.phase, endings(result)) == (JobPhase.UNSOLD, ["refunded"] * 2)
        assert result.reason.startswith("the worker closed the contract; no other worker accepts the job")
