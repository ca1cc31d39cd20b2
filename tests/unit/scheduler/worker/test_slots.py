"""Several jobs at once under one key: slots, stake and disk are never promised twice."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import pytest
import trio

from cyxnode.protocol.slots import DeviceSlot
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.worker.bidding.leases import Lease, Leases
from cyxnode.simulation.world.compute import WorldCompute
from cyxnode.simulation.world.world import BALANCE, STAKE
from support.market.laptop_world import MACHINE, PRICE_PER_STEP, Laptop, open_laptop
from support.market.node_world import sample_request

pytestmark = pytest.mark.slow
STEPS = 200


@dataclass
class SeveralSlots(WorldCompute):
    """`changes` has an entry for each slot. `used` are the slots of all sessions so far."""

    changes: list = field(default_factory=list)
    used: list = field(default_factory=list)

    @property
    def slots(self):
        return tuple(
            replace(super(SeveralSlots, self).slots[0], name=f"s{at}", **one) for at, one in enumerate(self.changes)
        )

    def work(self, order):
        self.used += order.placement.slots
        return super().work(order)


@asynccontextmanager
async def one_seller(changes, buyers=3, **settings):
    """Yield one selling node and its buyers. Three more nodes only verify."""
    async with open_laptop(0) as first:
        world = first.world
        for number in range(4):
            world.peers.append(peer := world.new_peer(f"node{number}", MACHINE, micro_cyx=STAKE))
            peer.settings = replace(peer.settings, provider=number == 3, **(settings if number == 3 else {}))
            if number == 3:
                peer.compute = SeveralSlots(unit_s=peer.compute.unit_s, hardware=peer.compute.hardware, changes=changes)
            await world.start(peer)
        await trio.sleep(5)
        yield peer.node, [Laptop(world, world.new_peer(f"buyer{at}", micro_cyx=BALANCE)) for at in range(buyers)]


async def peak_concurrency(node, laptops, request=sample_request(STEPS)):  # noqa: B008
    """Return the peak number of concurrent jobs. Two buyers submit together, and a third once a contract has
    started.
    """
    peak = 0
    late = laptops[2:]
    until_s = trio.current_time() + 120
    for laptop in laptops[:2]:
        laptop.submit(request)
    while node.leaser.busy or not all(one.done.is_set() for one in laptops):
        await trio.sleep(0.5)
        assert trio.current_time() < until_s, [(one.outcome, one.stages[-2:]) for one in laptops]
        assert all(len(slot.jobs) <= 1 for slot in node.offers.slot_status())
        peak = max(peak, sum(lease.announce is not None for lease in node.leaser.active_leases.values()))
        if peak and late:
            late.pop().submit(request)
    assert [one.outcome.reason for one in laptops if one.outcome.phase is not JobPhase.SETTLED] == []
    return peak


async def test_three_jobs_share_two_slots_and_all_are_paid_to_one_key(autojump_clock):
    async with one_seller([{}, {}]) as (node, laptops):
        assert await peak_concurrency(node, laptops) == 2
        purse = await node.party.ledger.purse(node.party.me)
        assert purse.done == sum(one.outcome.money.cost_micro_cyx for one in laptops)
        assert purse.balance + purse.stake - STAKE >= 3 * STEPS * PRICE_PER_STEP * 9 // 10


async def test_jobs_that_are_awarded_at_the_same_moment_take_turns_on_one_slot(autojump_clock):
    async with one_seller([{}], buyers=4) as (node, laptops):
        for laptop in laptops:
            laptop.submit(sample_request(20))
        for laptop in laptops:
            await laptop.done.wait()
        assert [laptop.outcome.phase for laptop in laptops] == [JobPhase.SETTLED] * 4
        assert node.compute.used == ["s0"] * 4


async def test_a_stake_for_one_contract_makes_the_next_wait_and_the_node_says_why(autojump_clock, capsys):
    async with one_seller([{}, {}], stake=101_000_000) as (node, laptops):
        assert await peak_concurrency(node, laptops) == 1
        assert node.compute.used == ["s0"] * 3, "an award that had to wait was left before its trial"
        assert "a slot is free, but stake is the limit: 0." in capsys.readouterr().out


async def test_disk_space_is_reserved_at_the_award(autojump_clock):
    async with one_seller([{}, {}]) as (node, laptops):
        node.data.store.room = lambda: 40_000_000  # each job reserves more than half
        assert await peak_concurrency(node, laptops) == 1


async def test_a_job_gets_the_fastest_working_slot_that_it_fits(autojump_clock):
    def slot(times, **more):
        return {"fingerprint": bytes([times]), "mflop_per_s": {"float32": times * MACHINE.mflop_per_s}, **more}

    changes = [slot(1), slot(4, failure="fell off the bus"), slot(3, ram_mb=1), slot(2)]
    async with one_seller(changes, buyers=1) as (node, laptops):
        await peak_concurrency(node, laptops, sample_request(STEPS // 2).with_size(memory_mb=100))
        assert node.compute.used == ["s3"]
        assert [slot.paused for slot in node.offers.slot_status()] == ["", "fell off the bus", "", ""]


def test_a_session_and_its_lease_move_to_a_slot_with_the_same_fingerprint():
    def slot(name, fingerprint, **more):
        return DeviceSlot("cuda", (), 1, 1, name=name, fingerprint=fingerprint, **more)

    slots = [slot("a", b"new"), slot("b", b"old"), slot("c", b"old"), slot("d", b"old", failure="gone")]
    leases = Leases({b"other": Lease(("b",)), b"moved": Lease(("d",))})
    assert leases.place(b"moved", slots, b"old", 1).slots == leases.by_job[b"moved"].slots == ("c",)
    assert leases.place(b"replayed", slots, b"old", 1).slots == ("b",), "although only another model is free"
    assert leases.place(b"replayed", slots, b"unknown", 1).slots == ("a",)
