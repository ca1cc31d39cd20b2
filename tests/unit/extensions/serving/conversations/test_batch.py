"""Many prompts under one signature: what is kept is paid, and what is broken off is free."""

from __future__ import annotations

import pytest
import trio
from msgspec.structs import replace

from cyxnode.extensions.serving.conversations.batch import PendingBatch
from cyxnode.extensions.serving.conversations.buyer import open_conversation
from cyxnode.protocol.errors import LocalError, PromptError, RemoteError, TransientError
from cyxnode.protocol.limits.compute import PREDICT_MAX
from cyxnode.protocol.limits.conversation import ANSWER_SILENT_S, BATCH_STOP_GRACE_S, BATCH_TASKS_MAX
from cyxnode.protocol.messages.conversation import Prompt
from support.market.conversation_world import MODEL, ORDER, conversations
from support.models.inference_models import ask
from support.serving.simulated_models import SimulatedModels

SEQUENCES = 4
TASKS = [ask(f"Question {number}", num_predict=1) for number in range(12)]


class Sequences(SimulatedModels):
    def __init__(self, seconds_per_token=1.0):
        super().__init__([(MODEL, 400_000)], seconds_per_token=seconds_per_token)

    def offers(self):
        return tuple(replace(offer, at_once=SEQUENCES) for offer in super().offers())


class Kept:
    """The texts and the total that a batch has handed over, and the total that was signed at that moment."""

    def __init__(self, conversation):
        self.conversation = conversation
        self.texts = []
        self.units = self.signed_units = 0

    def __call__(self, responses, units):
        self.texts = [response.text for response in responses if response.error is None]
        self.units = units
        self.signed_units = self.conversation.usage.units


def opened(world, **options):
    conversation = open_conversation(world.offices["buyer"], world.start(**options), ORDER)
    return conversation, Kept(conversation)


async def paid_units(world, conversation):
    await conversation.close()
    await world.ended(conversation.contract.job, within_s=30)
    return world.chain.program.contracts[conversation.contract.job].paid_units


@pytest.mark.parametrize("count", [1, 12, BATCH_TASKS_MAX])
async def test_a_batch_fills_all_sequences_and_costs_what_its_prompts_do(autojump_clock, count):
    tasks = [ask(f"Question {number}", num_predict=1) for number in range(count)]
    async with conversations(Sequences()) as world:
        conversation, kept = opened(world)
        started_at = trio.current_time()
        await conversation.ask_batch(tasks, kept)
        assert trio.current_time() - started_at == pytest.approx(-(-count // SEQUENCES), abs=0.5)
        assert (kept.signed_units, conversation.usage.number) == (0, 1)
        singles = [await conversation.ask(task) for task in tasks]
        assert kept.texts == [response.text for response in singles]
        assert await paid_units(world, conversation) == 2 * kept.units


async def test_a_refused_prompt_is_free_and_a_slow_one_is_awaited(autojump_clock):
    async with conversations(Sequences(1.5 * ANSWER_SILENT_S)) as world:
        conversation, kept = opened(world)
        first, refused, last = await conversation.ask_batch([TASKS[0], ask("a" * 5_000), TASKS[1]], kept)
        assert isinstance(refused.error, PromptError) and kept.texts == [first.text, last.text]
        assert await paid_units(world, conversation) == first.units + last.units


@pytest.mark.parametrize("cause", ["pause", "Ctrl-C"])
async def test_an_interrupted_batch_pays_for_exactly_what_it_keeps(autojump_clock, cause):
    async with conversations(Sequences()) as world:
        conversation, kept = opened(world)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(conversation.ask_batch, TASKS, kept)
            await trio.sleep(1.7)
            if cause == "pause":
                world.workers["worker"].interrupt("a game runs")
            else:
                nursery.cancel_scope.cancel()
        assert await paid_units(world, conversation) == kept.units > 0
        assert len(kept.texts) == (SEQUENCES if cause == "pause" else 2 * SEQUENCES), "running responses may finish"


@pytest.mark.parametrize(
    ("token_s", "count"), [(BATCH_STOP_GRACE_S, 2 * SEQUENCES), (3 * BATCH_STOP_GRACE_S, SEQUENCES)]
)
async def test_a_stopped_batch_is_unpaid_work_only_if_it_outlasts_its_grace(autojump_clock, token_s, count):
    async with conversations(Sequences(token_s)) as world:
        conversation, kept = opened(world)
        with trio.move_on_after(1.5 * token_s):
            await conversation.ask_batch(TASKS, kept)
        served = world.workers["worker"]._conversations[conversation.contract.job]
        assert await paid_units(world, conversation) == kept.units
        assert (len(kept.texts), served.stopped_batch.has_unpaid_work) == (count, count == SEQUENCES)


async def test_the_grace_holds_if_the_task_that_closes_is_cancelled_with_the_batch(autojump_clock):
    """The router holds a contract in a task of its own."""

    async def hold():
        try:
            await trio.sleep_forever()
        finally:
            await conversation.close()

    async with conversations(Sequences(BATCH_STOP_GRACE_S)) as world:
        conversation, kept = opened(world)
        with trio.move_on_after(1.5 * BATCH_STOP_GRACE_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(hold)
                await conversation.ask_batch(TASKS, kept)
        assert len(kept.texts) == 2 * SEQUENCES


async def test_nothing_is_paid_for_the_batch_of_a_killed_worker(autojump_clock):
    async def kill():
        await trio.sleep(1.7)
        world.kill("worker")

    async with conversations(Sequences()) as world:
        conversation, kept = opened(world)
        world.nursery.start_soon(kill)
        with pytest.raises(TransientError):
            await conversation.ask_batch(TASKS, kept)
        assert (kept.texts, conversation.usage.units) == ([], 0)


@pytest.mark.parametrize(
    "forge",
    [
        lambda answered: replace(answered, units=answered.units + (answered.index == 5)),
        lambda answered: replace(answered, index=0),
        lambda answered: replace(answered, outcome="stopped"),
    ],
    ids=["a higher bill", "another order", "an incomplete response"],
)
async def test_a_forged_batch_is_neither_kept_nor_paid(autojump_clock, monkeypatch, forge):
    answered = PendingBatch._answered
    monkeypatch.setattr(PendingBatch, "_answered", lambda batch, index: forge(answered(batch, index)))
    async with conversations(Sequences()) as world:
        conversation, kept = opened(world)
        with pytest.raises(RemoteError):
            await conversation.ask_batch(TASKS, kept)
        assert (kept.texts, conversation.usage.units) == ([], 0)


async def test_a_batch_stays_within_its_contract_and_the_risk_of_one_response(autojump_clock):
    async with conversations(Sequences()) as world:
        conversation, kept = opened(world, units=2 * ORDER.max_task_units(TASKS[0]))
        with pytest.raises(LocalError, match="too few units"):
            await conversation.ask_batch(TASKS[:3], kept)
    with pytest.raises(ValueError, match="output tokens"):
        Prompt(job=bytes(32), number=1, task=ask("a", num_predict=PREDICT_MAX), reply=b"", batch=(TASKS[0],))
