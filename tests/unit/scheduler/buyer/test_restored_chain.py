"""Buyers and nodes drop what a restored chain does not know, and work again."""

import pytest
import structlog
import trio

from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.scheduler.buyer.request import JobRequest
from cyxnode.simulation.world.world import STAKE
from support.chain.chain_backups import back_up
from support.market.laptop_world import MACHINE, open_laptop

pytestmark = pytest.mark.slow


def request(steps):
    return JobRequest.of_flat(*simulated_order(steps, data=b"rows"), work_mflop=250 * steps, state_bytes=300)


@pytest.mark.parametrize("loss", ["contract", "latest claims"])
async def test_a_job_ends_with_the_reason_and_the_next_one_works(autojump_clock, loss):
    async with open_laptop(1, min_jurors=0) as laptop:
        restore = back_up(laptop.world.cluster)
        laptop.submit(request(3_000))
        await laptop.reaches("checkpoint")
        if loss == "latest claims":
            restore = back_up(laptop.world.cluster)
        await laptop.reaches("checkpoint", 2)
        with structlog.testing.capture_logs() as logs:
            restore()
            result = await laptop.result()
            await trio.sleep(30)
        assert f"restored from a backup of 1970-01-01 00:00 UTC, which lacks this job's {loss}" in result.reason
        assert sum("later contracts are dropped" in line["event"] for line in logs) == 2
        assert len(laptop.saved) == 1
        assert not laptop.worker().node.worker.runs
        assert await laptop.contracts() == ()
        if loss == "contract":
            assert not result.money.cost_micro_cyx
        laptop.submit(request(100))
        assert (await laptop.result()).receipt is not None


async def test_a_node_that_staked_after_the_backup_stakes_again(autojump_clock):
    async with open_laptop(1, min_jurors=0) as laptop:
        world = laptop.world
        peer = world.new_peer("late", MACHINE, micro_cyx=STAKE)
        ledger = world.ledger(peer.key)
        restore = back_up(world.cluster)
        await world.start(peer)
        await trio.sleep(5)
        restore()
        assert (await ledger.purse(peer.node_id)).stake == 0
        await peer.node.party.ledger.genesis()  # `on_one_chain` polls this in a real process.
        await trio.sleep(10)
        assert (await ledger.purse(peer.node_id)).stake == STAKE
