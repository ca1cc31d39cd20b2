"""A job of prompts among real nodes: its buyer pays for the tokens that came, and for no others."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from cyxnode.client.asking import find_model, wish_for
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.evidence.replies import charged, open_replies
from cyxnode.protocol.inference import InferTask, weighed_most
from cyxnode.protocol.limits.shared import SLOT_MS
from cyxnode.protocol.order import AnyOrder
from cyxnode.protocol.units import MicroCyx
from cyxnode.scheduler.chronicle.phases import JobPhase
from cyxnode.scheduler.job.wish import JobResult
from cyxnode.scheduler.workshop.work import Work
from talkers_world import Talkers, talkers

pytestmark = pytest.mark.slow
TASK = InferTask(prompts=("Well", "So", "And then?"), num_predict=500)


async def bought(here: Talkers) -> JobResult:
    served = await find_model(here.service, "sim", nodes=5, judged=True)
    return await here.service.submit(wish_for(served, TASK, MicroCyx(0)))


async def test_what_did_not_come_is_not_paid(autojump_clock: MockClock) -> None:
    async with talkers() as here:
        done = await bought(here)
    assert done.phase is JobPhase.SETTLED and done.result and done.receipt
    replies = open_replies(done.result)
    came = sum(reply.prompt_tokens + len(reply.tokens) for reply in replies)  # four bytes a token, as it counts
    assert done.receipt["units"] == {"paid": came, "all": weighed_most(TASK)}
    assert len(replies) == 3 and came < weighed_most(TASK) / 5
    worker = done.receipt["paid"]["worker"]
    assert 0 < worker < done.receipt["price_micro_cyx"] * came / weighed_most(TASK)
    assert verify_receipt(done.receipt)


async def test_who_charges_for_more_loses_its_stake(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> None:
    cheats = list[int]()

    def once(order: AnyOrder, units: int, result: bytes) -> int:
        honest = charged(order, units, result)
        cheats.append(honest)
        return honest + 100 if len(cheats) == 1 else honest

    monkeypatch.setattr("cyxnode.scheduler.workshop.work.charged", once)
    async with talkers() as here:
        done = await bought(here)
        await trio.sleep(60)
        gains = sorted([await here.gain(node) for node in here.nodes.values()])
    assert done.phase is JobPhase.SETTLED and len(cheats) == 2
    assert gains[0] < 0 <= gains[1] and gains[2] > 0, "one has lost, and others have worked or judged"


async def test_a_buyer_that_never_signs_for_short_answers_spoils_no_record(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unsigned(*_: object) -> None:
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(Work, "_ask_signature", unsigned)
    async with talkers() as here:
        await bought(here)
        await trio.sleep(here.service.buyer.office.config.waits.verdict * SLOT_MS / 1_000 + 60)
        purses = [await node.party.ledger.purse(node.party.me) for node in here.nodes.values()]
    (worker,) = (purse for purse in purses if purse is not None and purse.done)
    assert worker.failed == 0
