"""Buyers with slow uplinks: real services and real sizes, with modelled bandwidth in virtual time."""

from __future__ import annotations

from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.protocol.limits.trade import SLOW_UPLOADS_MAX
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.simulation.world.world import BALANCE, STAKE, Peer, World, open_world
from support.market.data_world import noise
from support.market.node_world import MACHINE, PLAN, add_nodes, sample_request

MB = 10**6
MBIT = 125_000


def job_with(data_mb: int, seed: int = 1) -> JobRequest:
    order, blobs = simulated_order(100, data=noise(data_mb * MB, seed))
    return JobRequest.of_flat(order, blobs, work_mflop=25_000, state_bytes=300)


async def buyer_at(world: World, mbit: float, name: str = "buyer") -> Peer:
    buyer = world.new_peer(name, micro_cyx=BALANCE)
    world.network.uplinks[buyer.node_id] = int(mbit * MBIT)
    await world.open_requester(buyer, lambda update: None)
    await trio.sleep(5)
    return buyer


@pytest.mark.slow
async def test_a_job_with_50_mb_is_uploaded_once_at_2_mbit_and_verified(autojump_clock):
    async with open_world(PLAN) as world:
        nodes = await add_nodes(world, 4)
        buyer = await buyer_at(world, 2)
        sent_bytes = Counter[bytes]()
        world.network.traffic = lambda kind, sender, receiver, topic, data: sent_bytes.update(
            {receiver: len(data)} if sender == buyer.node_id else {}
        )
        world.network.uplinks |= {node.party.me: 20 * MBIT for node in nodes}
        start_s = trio.current_time()
        result = await buyer.service.submit(job_with(50))
        assert result.phase is JobPhase.SETTLED, result.reason
        assert 200 < trio.current_time() - start_s < 280  # the jurors then get it from the worker
        assert sum(node.party.counts["verdicts/valid"] for node in nodes) >= 2
        to_worker, *to_others = sorted(sent_bytes.values(), reverse=True)
        assert 50 * MB < to_worker < 51 * MB and sum(to_others) < MB


async def test_a_buyer_below_the_minimum_upload_speed_gets_that_reason(autojump_clock):
    async with open_world(PLAN) as world:
        await add_nodes(world, 4)
        result = await (await buyer_at(world, 0.3)).service.submit(job_with(5))
        assert result.phase is JobPhase.UNSOLD
        assert "the worker could not download your data: your upload is below 0.8 Mbit/s" in result.reason


@asynccontextmanager
async def one_seller():
    """A world in which only the first of four nodes bids."""
    async with open_world(PLAN) as world:
        (seller,) = await add_nodes(world, 1)
        for number in range(3):
            juror = world.new_peer(f"juror{number}", MACHINE, micro_cyx=STAKE)
            juror.settings = replace(juror.settings, provider=False)
            await world.start(juror)
        yield world, seller


@pytest.mark.slow
async def test_a_slow_upload_holds_the_slot_no_longer_than_a_fast_one_may(autojump_clock):
    async with one_seller() as (world, seller):
        slow = await buyer_at(world, 1, "slow")
        quick = await buyer_at(world, 100, "quick")
        outcomes = []

        async def order(buyer, job):
            outcomes.append((buyer.name, (await buyer.service.submit(job)).phase))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(order, slow, job_with(8))  # takes 64 s, of which 13 are at 1 MB/s
            await trio.sleep(5)
            assert seller.leaser.active_leases
            await trio.sleep(12)
            assert not seller.leaser.active_leases
            await order(quick, sample_request())
        assert outcomes == [("quick", JobPhase.SETTLED), ("slow", JobPhase.SETTLED)]


@pytest.mark.slow
async def test_a_job_whose_slot_was_sold_during_the_upload_runs_afterwards(autojump_clock):
    async with one_seller() as (world, seller):
        slow = await buyer_at(world, 1, "slow")
        other = await buyer_at(world, 100, "other")
        async with trio.open_nursery() as nursery:

            async def take_the_slot():
                await trio.sleep(55)
                await other.service.submit(sample_request(600))

            nursery.start_soon(take_the_slot)
            result = await slow.service.submit(job_with(8))
        assert result.phase is JobPhase.SETTLED, result.reason
        assert any(announcement.revision for announcement in seller.bidder.announces.values())


@pytest.mark.slow
async def test_a_worker_waits_for_only_a_few_slow_uploads(autojump_clock):
    async with one_seller() as (world, _):
        buyers = [await buyer_at(world, 1, f"slow{number}") for number in range(SLOW_UPLOADS_MAX + 1)]
        async with trio.open_nursery() as nursery:
            for number, buyer in enumerate(buyers[:-1]):
                nursery.start_soon(buyer.service.submit, job_with(10, number))
                await trio.sleep(18)
            result = await buyers[-1].service.submit(job_with(10, 9))
            assert "it already waits for 2 slow uploads" in result.reason
            nursery.cancel_scope.cancel()
