"""Bidders that start a contract and close it at once: they cost a buyer seconds, and never end its job."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from msgspec.structs import replace as altered

from cyxnode.protocol.contract.instructions import Close
from cyxnode.protocol.messages.trade import Reason
from cyxnode.scheduler.buyer.auction.effects import Unsold
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.log.job_log import read_job_logs
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.simulation.plan import A100
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.node_world import MACHINE, PLAN, add_nodes, sample_request

pytestmark = pytest.mark.slow


async def add_quitters(world, count):
    """Add nodes that underbid everybody and close each contract immediately, but verify honestly."""
    nodes = await add_nodes(world, count, replace(MACHINE, rate=1))
    for node in nodes:

        async def quit_at_once(contract, order, session, node=node):
            await node.party.ledger.submit(Close(contract.job))

        node.awards.engage = quit_at_once
    return nodes


async def add_buyer(world):
    buyer = world.new_peer("buyer", micro_cyx=BALANCE)
    stages = []
    await world.open_requester(buyer, lambda update: stages.append(update) if isinstance(update, Stage) else None)
    return buyer.service


def endings(result):
    return [one.status for one in result.money.contracts]


async def test_each_quitter_gets_one_turn_and_is_ignored_for_the_next_job(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 2)
        await add_quitters(world, 3)
        service = await add_buyer(world)
        first, second = [await service.submit(sample_request(20).with_terms(budget=100_000)) for _ in range(2)]
        assert (first.phase, endings(first)) == (JobPhase.SETTLED, ["refunded"] * 3 + ["paid"])
        assert endings(second) == ["paid"]
        ledger = service.party.ledger
        spent = BALANCE - (await ledger.purse(service.party.me)).balance
        assert spent == 2 * second.money.cost_micro_cyx and await ledger.contracts(service.party.me) == ()


async def test_after_one_quitter_a_proven_worker_beats_cheaper_new_keys(autojump_clock):
    async with open_world(PLAN) as world:
        (proven,) = await add_nodes(world, 1)
        await add_quitters(world, 4)
        service = await add_buyer(world)
        job = sample_request(20).with_terms(budget=100_000)
        await service.submit(job.with_terms(sellers=Sellers(only=frozenset({proven.party.me}))))
        assert endings(await service.submit(job)) == ["refunded", "paid"]


async def test_a_minority_of_quitters_does_not_lower_the_default_budget(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 3)
        await add_quitters(world, 2)
        result = await (await add_buyer(world)).submit(sample_request(20))
        assert result.phase is JobPhase.SETTLED, result.reason


async def test_a_job_that_only_a_quitter_bids_for_ends_after_its_second_turn(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 3)
        await add_quitters(world, 1)
        result = await (await add_buyer(world)).submit(sample_request(20).with_terms(budget=100))
        assert (result.phase, endings(result)) == (JobPhase.UNSOLD, ["refunded"] * 2)
        assert result.reason.startswith("the worker closed the contract; no other worker accepts the job")


async def add_fake_gpu(world, monkeypatch):
    """Add a CPU node that advertises a fast, almost free GPU, but bids its real price."""
    (liar,) = await add_nodes(world, 1)
    honest = liar.offers.capability
    fake = {"device": "cuda", "mflop_per_s": 10**7, "rate_micro_per_s": 1}
    monkeypatch.setattr(liar.presence, "offer", lambda *when: altered(honest(*when), **fake))
    await liar.presence.announce_capability()
    return liar


@pytest.mark.parametrize("away", ["", "paused"])
async def test_one_fake_gpu_does_not_keep_the_default_budget_below_honest_bids(autojump_clock, monkeypatch, away):
    async with open_world(PLAN) as world:
        world.min_jurors = 0
        await add_nodes(world, 1)
        (await add_fake_gpu(world, monkeypatch)).offers.away = away
        service = await add_buyer(world)
        await trio.sleep(3)
        assert (await service.priced(sample_request(20))).price_limit == 1
        result = await service.submit(sample_request(20))
        assert result.phase is JobPhase.SETTLED, result.reason
        assert next(read_job_logs(service.party.journal, 1)).limits.budget == 75_000


@pytest.mark.parametrize(
    ("cheap", "dear", "reason", "rises"),
    [
        (A100, MACHINE, Reason.PRICE, True),
        (A100, MACHINE, Reason.BUSY, False),  # a real GPU is worth waiting for
        (MACHINE, replace(MACHINE, rate=10**7), Reason.SLOW, False),  # the dear one is the liar
    ],
)
async def test_the_default_budget_rises_only_to_plausible_prices(autojump_clock, cheap, dear, reason, rises):
    async with open_world(PLAN) as world:
        (first,) = await add_nodes(world, 1, cheap)
        (second,) = await add_nodes(world, 1, dear)
        service = await add_buyer(world)
        await trio.sleep(3)
        job = sample_request(2_000).with_size(work_mflop=5_000 * 86_400)
        quote = await service.priced(job)
        unsold = Unsold("", {first.party.me: reason, second.party.me: Reason.PRICE})
        assert (service.repriced(quote, unsold) is not None) == rises
        assert service.repriced(await service.priced(job.with_terms(budget=quote.price_limit)), unsold) is None
