"""Claims of protocol version 2, whose leaves cover no gradients, after their worker and jurors are upgraded."""

from contextlib import contextmanager

import pytest
import trio
from msgspec import UNSET

from cyxnode.executor.inprocess.simulated import Lies, SimulatedCompute
from cyxnode.protocol.contract.accounts import State
from cyxnode.protocol.messages.deal import ClaimFile
from cyxnode.scheduler.deal import judgement
from cyxnode.scheduler.workshop import work
from deal_world import PRICE, gains, open_deals


@contextmanager
def old_release(*, jurors_too):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(work, "ClaimFile", lambda **fields: ClaimFile(**fields | {"reference_entries": UNSET}))
        for module in (work, judgement) if jurors_too else (work,):
            patch.setattr(module, "is_outdated", lambda order, claim: False)
        yield


async def upgraded_at(world, state, worker):
    """The worker restarts at this state, and from then on computes another root."""
    with old_release(jurors_too=state is State.CARRIED):
        contract, order = world.start("buyer", "worker")
        world.begin("worker", contract, order)
        while world.chain.program.contracts[contract.job].state is not state:  # noqa: ASYNC110
            await trio.sleep(1)
        world.kill("worker")
    worker.lies, worker.worked_s = Lies(frozenset({1})), 0
    await world.restart("worker")
    world.follow("buyer", contract, order)
    await world.ended(contract.job)
    assert worker.worked_s == 0


async def test_an_approved_claim_is_fetched_and_paid(autojump_clock):
    async with open_deals(3, worker=(worker := SimulatedCompute())) as world:
        began_s = trio.current_time()
        await upgraded_at(world, State.CARRIED, worker)
        assert gains(world, "worker") == (PRICE * 9 // 10,)
        assert world.reached("buyer", "fetched") and trio.current_time() - began_s < 3_600


async def test_signatures_from_before_the_upgrade_are_submitted(autojump_clock):
    async def never(self, verdict):
        await trio.sleep_forever()

    async with open_deals(3, worker=(worker := SimulatedCompute())) as world:
        with old_release(jurors_too=True), pytest.MonkeyPatch.context() as patch:
            patch.setattr(work.Bench, "decided", never)
            contract, order = world.start("buyer", "worker")
            world.begin("worker", contract, order)
            await trio.sleep(120)
            assert world.chain.program.contracts[contract.job].state is State.CLAIMED
            world.kill("worker")
        worker.lies = Lies(frozenset({1}))
        await world.restart("worker")
        world.follow("buyer", contract, order)
        await world.ended(contract.job, within_s=600)
        assert gains(world, "worker") == (PRICE * 9 // 10,)


async def test_an_open_claim_costs_nobody_anything(autojump_clock):
    async with open_deals(3, worker=(worker := SimulatedCompute())) as world:
        await upgraded_at(world, State.CLAIMED, worker)
        assert gains(world, "worker", "buyer") == (0, 0)
