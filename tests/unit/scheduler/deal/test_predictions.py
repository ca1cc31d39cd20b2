"""Predictions under a contract: real outputs, judged by jurors who compute them; whoever invents them pays."""

from __future__ import annotations

import torch
from trio.testing import MockClock

from cyxnode.protocol.contract.money import FEES_LAID
from cyxnode.scheduler.chronicle.facts import CONDEMNED, Paid
from cyxnode.scheduler.purchase.result import Delivered, GoOn
from deal_world import FEE, JURORS, PRICE, gains, open_deals
from predict_orders import PredictCompute, asked, assert_outputs, posted

WISH, WANTED = asked()


def machines(worker: PredictCompute) -> dict[str, PredictCompute]:
    return {"worker": worker} | {f"juror{number}": PredictCompute() for number in range(JURORS)}


async def test_the_outputs_are_the_modules_own_and_paid(autojump_clock: MockClock) -> None:
    async with open_deals(**machines(PredictCompute())) as world:
        job, outcome = await world.deal(units=WISH.units, order=posted(WISH))
        assert isinstance(outcome, Delivered)
        (saved,) = world.actors["buyer"].saved
        assert_outputs(saved, WANTED)
        await world.ended(job, within_s=10)
        assert gains(world, "buyer", "worker") == (-PRICE, PRICE * 9 // 10)


async def test_who_invents_outputs_is_not_paid_and_loses_its_stake(autojump_clock: MockClock) -> None:
    cheat = PredictCompute(spoil=lambda batch, found: torch.randn_like(found))
    async with open_deals(**machines(cheat)) as world:
        job, outcome = await world.deal(units=WISH.units, order=posted(WISH))
        assert isinstance(outcome, GoOn) and (outcome.leaf, outcome.state) == (0, "")
        await world.ended(job, within_s=3_600)
        assert gains(world, "buyer", "worker") == (0, -PRICE - FEES_LAID * FEE)
        assert world.heard("buyer", Paid)[0].ending == CONDEMNED


async def test_what_jurors_have_carried_is_not_bought_twice(autojump_clock: MockClock) -> None:
    async with open_deals(**machines(PredictCompute(quits=5))) as world:
        _, outcome = await world.deal(units=WISH.units, order=posted(WISH))
        assert isinstance(outcome, GoOn) and outcome.leaf == 5
        blobs = world.blobs[world.id("buyer")].held
        rest = WISH.going_on(outcome.leaf, outcome.state, blobs[outcome.state])
        world.computes[world.id("worker")].quits = 0
        _, outcome = await world.deal(units=rest.units, order=posted(rest))
        assert isinstance(outcome, Delivered)
        assert_outputs(outcome.result, WANTED)
