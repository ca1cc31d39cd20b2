"""In which pools a node sells and judges, and what that leaves of its stake."""

from dataclasses import replace

import pytest
import trio

from cyxnode.ledger.local.faucet import fund_purse
from cyxnode.protocol.contract.instructions import Stake
from cyxnode.protocol.contract.pools import PROGRAM_POOLS
from cyxnode.scheduler.juror.registration import affordable
from cyxnode.simulation.plan import A100
from cyxnode.simulation.world.world import open_world
from deal_world import HOUR, open_deals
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
        (A100, 600, 4, ({"float32", "bf16-large"}, 400)),  # a higher stake covers its deposits first
        (A100, 740, 4, ({"float32", "bf16", "float32-large", "bf16-large"}, 340)),
    ],
)
async def test_a_node_sells_in_all_its_pools_and_judges_where_stake_stays_free(
    machine, stake, sells, judges, autojump_clock
):
    async with open_world(PLAN) as world:
        peer = await started(world, machine, stake)
        assert (len(peer.node.bidder.pools), await registered(world, peer)) == (sells, judges)


async def test_a_node_joins_and_leaves_a_large_pool_by_its_measurement(autojump_clock):
    async with open_world(PLAN) as world:
        peer = await started(world, MACHINE, 300)
        for mflop_per_s, pools in (300_000, {"float32", "float32-large"}), (5_000, {"float32"}):
            peer.node.bidder.pace.measured(mflop_per_s)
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


async def test_stake_that_is_added_to_a_running_node_pays_for_a_missing_registration(autojump_clock):
    async with open_world(PLAN) as world:
        peer = await started(world, CPU, 200)
        assert list(peer.node.registrar.unaffordable.values()) == ["bf16"]
        fund_purse(world.cluster, peer.node_id, 100 * CYX, 0)
        await trio.sleep(70)
        assert await registered(world, peer) == ({"float32"}, 100), "a fixed stake does not grow by itself"
        await world.ledger(peer.key).submit(Stake(100 * CYX))
        await trio.sleep(70)
        assert await registered(world, peer) == ({"float32", "bf16"}, 100) and not peer.node.registrar.unaffordable


def test_no_stake_buys_more_registrations_than_the_program_has_room_for():
    pools = [bytes([number]) for number in range(12)]
    assert affordable(pools, {pools[11]}, 1, 100) == [pools[0], pools[11], *pools[1:6]]


def is_registered(world, name):
    places = [one for roll in world.chain.program.rolls.values() for one in roll if one.key == world[name].me]
    return places[0].until > world.chain.now()


@pytest.mark.parametrize("lacking", ["disk", "memory"])
async def test_a_node_leaves_its_pools_while_it_cannot_judge(autojump_clock, monkeypatch, lacking):
    async with open_deals(1) as world:
        with monkeypatch.context() as patch:
            if lacking == "disk":
                patch.setattr(world["juror0"].store._inventory, "_quota", 10**6)
            else:
                patch.setattr(world["juror0"].compute, "memory_mb", 0)
            await trio.sleep(40)
            assert not is_registered(world, "juror0")
        await trio.sleep(40)
        assert is_registered(world, "juror0")


async def test_a_registration_is_renewed_only_while_its_node_runs(autojump_clock):
    async with open_deals(2) as world:
        world.kill("juror1")
        await trio.sleep(2 * HOUR)
        assert [is_registered(world, name) for name in world.jurors] == [True, False]
        assert len(world.chain.sent) == 2 + 4, "every half hour"


@pytest.mark.parametrize(("jurors", "stays"), [(4, True), (5, False)])
async def test_a_node_that_shuts_down_leaves_only_a_pool_that_can_do_without_it(autojump_clock, jurors, stays):
    async with open_deals(jurors) as world:
        await world["juror0"].node.leave()
        assert is_registered(world, "juror0") == stays
