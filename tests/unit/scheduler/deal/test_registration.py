"""In which pools a node sells and judges, and what that leaves of its stake."""

from dataclasses import replace

import pytest
import trio

from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.scheduler.deal.registration import affordable
from cyxnode.simulation.plan import A100
from cyxnode.simulation.world.world import open_world
from node_world import MACHINE, PLAN

CYX = 10**6
CPU = replace(MACHINE, bf16_mflop_per_s=3_000)


async def started(world, machine, stake):
    peer = world.new_peer("node", machine, micro_cyx=stake * CYX)
    peer.settings = replace(peer.settings, stake=stake * CYX)
    await world.start(peer)
    await trio.sleep(5)
    return peer


async def registered(world, peer):
    """The names of the pools in which it can be drawn, and its free stake in CYX."""
    ledger = world.ledger(peer.key)
    slot, names = await ledger.slot(), set()
    for key, pool in PROGRAM_POOLS.items():
        if any(place.key == peer.node_id and place.until >= slot for place in (await ledger.roll(key)).places):
            names.add(pool.name)
    return names, (await ledger.purse(peer.node_id)).free_stake // CYX


@pytest.mark.parametrize(
    ("machine", "stake", "sells", "judges"),
    [
        (MACHINE, 300, 1, ({"float32"}, 200)),
        (CPU, 300, 2, ({"float32", "bf16"}, 100)),
        (CPU, 200, 2, ({"float32"}, 100)),
        (A100, 300, 4, ({"float32", "bf16-large"}, 100)),
        (A100, 500, 4, ({"float32", "bf16", "float32-large", "bf16-large"}, 100)),
    ],
)
async def test_a_node_sells_in_all_its_pools_and_judges_where_stake_stays_free(
    machine, stake, sells, judges, autojump_clock
):
    async with open_world(PLAN) as world:
        peer = await started(world, machine, stake)
        assert (len(peer.node.shop.pools), await registered(world, peer)) == (sells, judges)


async def test_a_node_joins_and_leaves_a_large_pool_by_its_measurement(autojump_clock):
    async with open_world(PLAN) as world:
        peer = await started(world, MACHINE, 300)
        for mflop_per_s, pools in (300_000, {"float32", "float32-large"}), (5_000, {"float32"}):
            peer.node.shop.pace.measured(mflop_per_s)
            await trio.sleep(5)
            assert await registered(world, peer) == (pools, 100)


async def test_a_registration_that_still_locks_stake_is_counted_after_a_restart(autojump_clock):
    """The node had bf16, and now qualifies for a pool that it would rather have. Taking it would leave no stake."""
    async with open_world(PLAN) as world:
        peer = await started(world, CPU, 300)
        world.kill(peer)
        await trio.sleep(1)
        peer.compute.hardware = replace(peer.compute.hardware, mflop_per_s={"float32": 300_000})
        await world.start(peer)
        await trio.sleep(5)
        assert await registered(world, peer) == ({"float32", "bf16"}, 100)


def test_no_stake_buys_more_registrations_than_the_program_has_room_for():
    pools = [bytes([number]) for number in range(12)]
    assert affordable(pools, {pools[11]}, 1, 100) == [pools[0], pools[11], *pools[1:6]]
