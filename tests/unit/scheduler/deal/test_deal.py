"""A contract from its start to its payment, with the real services on both sides and among jurors."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio
from trio.testing import MockClock

from cyxnode.executor.inprocess.simulated import Lies, SimulatedCompute, broken_data, parts_of, states
from cyxnode.p2p.limits.transport import STREAMS_PER_PEER_MAX
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.contract.accounts import Contract, State
from cyxnode.protocol.contract.instructions import Judge
from cyxnode.protocol.contract.money import FEES_LAID
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.limits.deal import CARRIED_WITHIN_S, LEAVING_S, STAGE_S
from cyxnode.protocol.messages.deal import Progress
from cyxnode.protocol.tree import Part
from cyxnode.scheduler.chronicle.facts import CONDEMNED, Paid
from cyxnode.scheduler.purchase.result import Delivered, GoOn
from cyxnode.scheduler.wire.protocols import SHOW
from deal_world import FEE, PRICE, DealWorld, gains, open_deals, saver

PAID = PRICE * 9 // 10
HOUR = 3_600


async def test_work_is_judged_signed_and_paid_within_seconds(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        job, outcome = await world.deal()
        assert isinstance(outcome, Delivered)
        assert world.actors["buyer"].saved == [outcome.result]
        await world.ended(job, within_s=10)
        assert gains(world, "buyer", "worker") == (-PRICE, PAID)
        assert len([one for _, one in world.chain.sent if isinstance(one, Judge)]) == 1
        assert sum(actor.compute.judged for name, actor in world.actors.items()) == 3
        assert [paid.ending for paid in world.heard("worker", Paid)] == ["paid"]


async def test_the_result_is_fetched_as_soon_as_jurors_approve_it(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker", units=100)
        world.begin("worker", contract, order)
        world.follow("buyer", contract, order)
        while world.chain.program.contracts[contract.job].state is State.WORKING:
            await world.chain.changed.wait()
        await trio.sleep(1)
        assert not world.reached("buyer", "fetched")
        await trio.sleep(3)
        assert world.reached("buyer", "fetched")


async def test_the_figures_of_quick_work_wait_for_a_buyer_that_has_not_seen_it_start(autojump_clock: MockClock) -> None:
    async with open_deals(worker=SimulatedCompute(unit_s=0.001)) as world:
        contract, order = world.start("buyer", "worker")
        world.actors["buyer"].buyer.offer(contract.job, order.encoded)
        world.begin("worker", contract, order)
        await trio.sleep(2)
        assert not world.heard("buyer", Progress)
        world.follow("buyer", contract, order)
        await trio.sleep(3)
        assert world.heard("buyer", Progress)[-1].moments[-1].progress_ppm == 1_000_000


# the worker ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("lies", [Lies(frozenset(range(1, 21))), Lies(other_result=True), Lies(jumps=True)])
async def test_rubbish_costs_the_stake(autojump_clock: MockClock, lies: Lies) -> None:
    async with open_deals(worker=SimulatedCompute(lies=lies)) as world:
        job, outcome = await world.deal()
        assert isinstance(outcome, GoOn) and (outcome.leaf, outcome.state) == (0, ""), "nothing of it is used"
        await world.ended(job, within_s=HOUR)
        lost = PRICE + FEES_LAID * FEE
        assert gains(world, "buyer", "worker") == (0, -lost)
        assert world.heard("buyer", Paid)[0].ending == CONDEMNED


async def test_a_hidden_state_costs_the_stake(autojump_clock: MockClock) -> None:
    lies = Lies(frozenset(range(1, 21)), hides=lambda leaf: True)
    async with open_deals(worker=SimulatedCompute(lies=lies)) as world:
        job, outcome = await world.deal()
        assert isinstance(outcome, GoOn)
        await world.ended(job)
        assert gains(world, "buyer")[0] == 0 and gains(world, "worker")[0] < 0
        assert not [one for _, one in world.chain.sent if isinstance(one, Judge)]


async def test_a_worker_that_is_gone_after_its_claim_comes_back_and_is_paid(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker")
        world.begin("worker", contract, order)
        world.actors["buyer"].buyer.follow(contract, saver([]))
        while world.chain.program.contracts[contract.job].state is not State.CLAIMED:
            await world.chain.changed.wait()
        world.kill("worker")
        await trio.sleep(5 * HOUR)
        assert world.chain.program.contracts[contract.job].jury, "a juror seats the jury"
        await world.restart("worker")
        await world.ended(contract.job, within_s=HOUR)
        assert gains(world, "worker") == (PAID,)


async def test_nothing_is_built_on_what_a_dead_worker_has_not_claimed(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker", units=100)
        world.begin("worker", contract, order)
        world.nursery.start_soon(_kill_after, world, "worker", 50.5)
        outcome = await world.actors["buyer"].buyer.follow(contract, saver([])).result_or_rest()
        assert isinstance(outcome, GoOn) and (outcome.leaf, outcome.state, outcome.blamed) == (0, "", True)
        assert trio.current_time() < 300
        await world.ended(contract.job)
        assert gains(world, "buyer", "worker") == (0, 0)


async def test_long_work_is_claimed_judged_and_paid_in_stages(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker", units=5_000, slots=25_000)
        world.begin("worker", contract, order)
        outcome = await world.actors["buyer"].buyer.follow(contract, saver([])).result_or_rest()
        assert isinstance(outcome, GoOn) and not outcome.blamed
        assert 0 <= outcome.leaf - STAGE_S < 10
        last = parts_of(states(order.encoded, outcome.leaf)[-1])
        assert world.blobs[world.id("buyer")].held[outcome.state] == b"".join(last.values())
        await world.ended(contract.job, within_s=60)
        assert gains(world, "worker") == (PRICE * outcome.leaf // 5_000 * 9 // 10,)


async def test_whoever_leaves_rubbish_behind_loses_its_stake_and_nobody_goes_on_there(
    autojump_clock: MockClock,
) -> None:
    async with open_deals(worker=SimulatedCompute(lies=Lies(false_share=0.9))) as world:
        contract, order = world.start("buyer", "worker", units=100)
        world.begin("worker", contract, order)
        world.follow("buyer", contract, order)
        await trio.sleep(30.5)
        world.actors["worker"].worker.works[contract.job].workshop.stop()
        await world.ended(contract.job)
        outcome = world.outcomes[contract.job]
        assert isinstance(outcome, GoOn) and (outcome.leaf, outcome.state, outcome.blamed) == (0, "", True)
        assert gains(world, "worker")[0] < -PRICE


async def _kill_after(world: DealWorld, name: str, seconds: float) -> None:
    await trio.sleep(seconds)
    world.kill(name)


async def test_a_computation_that_dies_is_repeated(autojump_clock: MockClock) -> None:
    async with open_deals(worker=SimulatedCompute(dies_at=5)) as world:
        _, outcome = await world.deal()
        assert isinstance(outcome, Delivered)


async def test_what_was_reached_before_every_computation_dies_is_paid(autojump_clock: MockClock) -> None:
    """An order may be built for that: its buyer would see how the training goes, and pay nothing."""
    async with open_deals(worker=SimulatedCompute(dies_at=95, dies_always=True)) as world:
        contract, order = world.start("buyer", "worker", units=100)
        world.begin("worker", contract, order)
        world.follow("buyer", contract, order)
        await world.ended(contract.job, within_s=HOUR)
        outcome = world.outcomes[contract.job]
        assert isinstance(outcome, GoOn) and outcome.leaf == 84
        assert gains(world, "worker") == (PRICE * 84 // 100 * 9 // 10,)


async def test_whoever_is_told_to_leave_is_paid_for_what_it_has_before_it_goes(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker", units=100)
        world.begin("worker", contract, order)
        world.follow("buyer", contract, order)
        await trio.sleep(30.5)
        left_at = trio.current_time()
        await world.actors["worker"].worker.leave()
        assert trio.current_time() - left_at < LEAVING_S
        world.kill("worker")
        assert contract.job not in world.chain.program.contracts
        assert gains(world, "worker") == (PRICE * 31 // 100 * 9 // 10,)
        await trio.sleep(5)
        outcome = world.outcomes[contract.job]
        assert isinstance(outcome, GoOn) and outcome.leaf == 31


async def test_what_was_claimed_before_a_crash_is_judged_when_the_worker_is_back(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker", units=100)
        world.begin("worker", contract, order)
        world.follow("buyer", contract, order)
        await trio.sleep(30.5)
        world.actors["worker"].worker.works[contract.job].workshop.stop()
        while not world.chain.program.contracts[contract.job].jury:
            await world.chain.changed.wait()
        world.kill("worker")
        await trio.sleep(CARRIED_WITHIN_S / 3)
        await world.restart("worker")
        await world.ended(contract.job, within_s=HOUR)
        outcome = world.outcomes[contract.job]
        assert isinstance(outcome, GoOn) and outcome.leaf == 31
        assert gains(world, "worker") == (PRICE * 31 // 100 * 9 // 10,)


async def test_who_crashes_before_its_first_record_has_the_order_from_its_buyer(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        contract, order = world.start("buyer", "worker")
        back = await world.restart("worker")
        await trio.sleep(30)
        work = back.worker.works[contract.job]
        assert await work.show(0, Part.WEIGHTS) is None
        world.follow("buyer", contract, order)
        await world.ended(contract.job, within_s=HOUR)
        assert gains(world, "worker") == (PAID,)


async def test_an_order_at_fault_is_paid_as_far_as_it_goes(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        job, outcome = await world.deal(train=broken_data(11))
        assert isinstance(outcome, Delivered) and outcome.claim.units == 10
        await world.ended(job)
        assert gains(world, "worker") == (PAID // 2,)


async def test_what_fails_at_once_is_not_tried_without_end(autojump_clock: MockClock) -> None:
    """A chain that refuses a claim each time would otherwise be asked as fast as it answers."""
    tries = 0

    async def fail(contract: Contract) -> None:
        nonlocal tries
        tries += 1
        await trio.lowlevel.checkpoint()

    async with open_deals() as world:
        contract, _ = world.start("buyer", "worker")
        with trio.move_on_after(30):
            await world.actors["worker"].office.follow(contract.job, fail, again_s=0)
    assert 10 < tries <= 31


async def test_strangers_who_say_nothing_keep_no_juror_from_seeing(autojump_clock: MockClock) -> None:
    async with open_deals() as world:
        strangers = [(await world.add(name)).office.party.wire.transport for name in ("stranger", "another")]

        async def hold(stranger: MemoryTransport) -> None:
            while True:
                with suppress(CyxError):
                    await (await stranger.open_stream(world.id("worker"), SHOW)).receive()
                await trio.sleep(0.1)

        for stranger in STREAMS_PER_PEER_MAX * strangers:
            world.nursery.start_soon(hold, stranger)
        await trio.sleep(1)
        with trio.fail_after(HOUR // 10):
            job, _ = await world.deal()
            await world.ended(job)
        assert gains(world, "worker") == (PAID,)
