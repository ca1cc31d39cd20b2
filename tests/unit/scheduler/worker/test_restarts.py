"""Crashes and shutdowns cost time, but neither the result nor a deposit. Virtual time."""

import random

import pytest
import trio

from cyxnode.executor.inprocess.simulated import SimulatedCompute
from cyxnode.protocol.contract.instructions import Claim, Judge
from cyxnode.protocol.errors import ChainUnreachable
from support.market.deal_world import PAY, PRICE, deposit_of, is_seated, open_deals

SOAK = [pytest.mark.long, pytest.mark.soak]


async def about_to_send(world, kind, count=1):
    """Wait until the worker tries to send its `count`th instruction of this kind, and make that attempt fail."""
    attempt = trio.Event()
    ledger = world["worker"].ledger
    before = ledger.before

    def refuse(instructions):
        if len(world.sent(kind)) == count - 1 and any(isinstance(one, kind) for one in instructions):
            attempt.set()
            raise ChainUnreachable("the RPC server is away")

    ledger.before = refuse
    await attempt.wait()
    ledger.before = before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("phase", "number"),
    [("computed", 1), ("approved", 3)]
    + [(phase, 2) for phase in ("computing", "computed", "claimed", "seated", "shown", "approved")],
)
async def test_a_worker_continues_from_every_phase(autojump_clock, phase, number):
    async with open_deals(juror=lambda: SimulatedCompute(judge_s=8)) as world:
        deal = await world.start(instalments=3)
        if phase == "computing":
            await deal.until(lambda now: now.claims == number - 1)
            await trio.sleep(6)
        elif phase in ("computed", "approved"):
            await about_to_send(world, Claim if phase == "computed" else Judge, number)
        else:
            await deal.until(lambda now: now.claims == number and (phase == "claimed" or is_seated(now)))
            await trio.sleep(7 * (phase == "shown"))
        world.kill("worker")
        await world.restart("worker", after_s=20)
        await deal.outcome(within_s=120)
        assert deal.saved == [deal.weights()] and deal.contract.claims == 3 and world.gains("worker") == (PAY,)
        assert len(world["worker"].reached("worked")) == 3, "no finished instalment is computed again"


async def test_approvals_on_disk_are_submitted_although_their_jurors_have_gone(autojump_clock):
    async with open_deals() as world:
        deal = await world.start()
        await about_to_send(world, Judge)
        world.kill("worker", *world.jurors)
        await world.restart("worker")
        await deal.outcome(within_s=60)
        assert world.gains("worker") == (PAY,)


async def test_a_worker_that_died_before_its_first_record_gets_the_order_from_its_buyer(autojump_clock):
    async with open_deals() as world:
        deal = await world.start(work=False)
        world.kill("worker")
        await world.restart("worker")
        await deal.outcome()
        assert deal.saved == [deal.weights()]


async def gain_with_a_night_off(name, after_s, *, clean):
    async with open_deals(juror=lambda: SimulatedCompute(judge_s=20)) as world:
        deal = await world.start(instalments=2, judging_slots=500)
        await trio.sleep(after_s)
        if clean:
            await world[name].node.leave()
        world.kill(name)
        await deal.closed()
        return world.gains("worker")[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "after_s", "clean", "cut"),
    [("worker", 5, 0, 0), ("worker", 20, PAY // 2, -deposit_of(PRICE // 2)), ("juror0", 5, PAY, PAY)],
    ids=["computing worker", "worker with an open claim", "one of three jurors"],
)
async def test_a_clean_shutdown_costs_no_more_than_a_power_cut(autojump_clock, name, after_s, clean, cut):
    assert await gain_with_a_night_off(name, after_s, clean=True) == clean
    assert await gain_with_a_night_off(name, after_s, clean=False) == cut


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=SOAK) for seed in range(2, 60))])
async def test_short_crashes_of_anybody_cost_nothing(autojump_clock, seed):
    rng = random.Random(seed)

    async def crash(name):
        for _ in range(3):
            await trio.sleep(rng.uniform(0, 25))
            world.kill(name)
            await world.restart(name, after_s=rng.uniform(0.1, 40))

    async with open_deals(4) as world:
        deal = await world.start(instalments=3)
        async with trio.open_nursery() as nursery:
            for name in world.machines:
                nursery.start_soon(crash, name)
        await deal.outcome()
        assert deal.saved[-1] == deal.weights() and world.gains("buyer", "worker") == (-PRICE, PAY)
