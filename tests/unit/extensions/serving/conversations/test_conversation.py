"""Conversations, which run many prompts under one contract: streaming, billing and recovery."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from cyxnode.extensions.serving.conversations.buyer import open_conversation
from cyxnode.p2p.memory import stream
from cyxnode.protocol.contract.instructions import Accept, Close, Notice
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import model_id
from cyxnode.protocol.limits.conversation import CONVERSATION_IDLE_S, CONVERSATIONS_MAX, PIECE_INTERVAL_S
from cyxnode.protocol.messages.conversation import Prompt
from support.market.conversation_world import (
    EMBEDDER,
    MODEL,
    ORDER,
    PRICE,
    UNITS,
    ConversationWorld,
    Pretending,
    conversations,
    serving,
)
from support.models.inference_models import ask
from support.serving.simulated_models import DIMENSIONS, SimulatedModels

LONG = ask("Tell me more", num_predict=40, seed=1)  # the simulated model has 40 tokens to say to it, one every 50 ms


@pytest.fixture
async def world() -> AsyncIterator[ConversationWorld]:
    async with conversations() as opened:
        yield opened


def price_of(units: int) -> int:
    """Return the worker's share of the price of `units`."""
    whole = PRICE * units // UNITS
    return whole - whole // 10


async def test_responses_are_streamed_and_signed_for_and_the_worker_is_paid_on_close(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    total = pieces = 0
    for prompt in ("Hello", "And then?", "Why?"):
        chunks: list[str] = []
        answer = await conversation.ask(ask(prompt), chunks.append)
        assert "".join(chunks) == answer.text
        pieces += len(chunks)
        assert answer.prompt_tokens == len(prompt)
        assert answer.units == answer.prompt_tokens + 4 * answer.generated_tokens
        total += answer.units
    assert pieces > 10
    await conversation.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(total)
    accept, close = world.chain.sent[-2:]
    assert isinstance(accept[1], Accept)
    assert accept[1].units == total
    assert close[1] == Close(contract.job)


async def test_tokens_of_a_fast_model_are_batched(autojump_clock: MockClock) -> None:
    async with conversations(serving(seconds_per_token=0.005)) as world:
        conversation = open_conversation(world.offices["buyer"], world.start(), ORDER)
        chunks = list[str]()
        answer = await conversation.ask(LONG, chunks.append)
        assert "".join(chunks) == answer.text
        assert 1 < len(chunks) <= 2 + answer.generated_tokens * 0.005 / PIECE_INTERVAL_S < answer.generated_tokens / 2
        await conversation.close()


async def test_chunks_with_logprobs_are_not_delayed(autojump_clock: MockClock) -> None:
    async with conversations(serving(seconds_per_token=0.005)) as world:
        conversation = open_conversation(world.offices["buyer"], world.start(), ORDER)
        arrival_times = list[float]()
        await conversation.ask(
            replace(LONG, seed=2, logprobs=1), lambda text: arrival_times.append(trio.current_time())
        )
        assert len(arrival_times) > 30 and arrival_times[20] < arrival_times[0] + 20 * 0.005 + 2 * PIECE_INTERVAL_S
        await conversation.close()


class SaltRecorder(SimulatedModels):
    """Records the cache salt of each task."""

    def __init__(self) -> None:
        super().__init__([(MODEL, 1, 4)])
        self.salts = list[str]()

    def session(self, model: bytes, task: InferTask) -> Any:
        self.salts.append(task.salt)
        return super().session(model, task)


async def test_a_buyer_cannot_reproduce_another_buyers_cache_salt(autojump_clock: MockClock) -> None:
    """A worker sees its buyers' salts, and could send them to other workers as a buyer."""
    models = SaltRecorder()
    async with conversations(models) as world:
        await world.add("other")
        for buyer, salt in ("buyer", "mine"), ("buyer", "mine"), ("buyer", "yours"), ("other", "mine"), ("buyer", ""):
            conversation = open_conversation(world.offices[buyer], world.start(buyer), ORDER)
            await conversation.ask(ask("Hello", salt=salt))
            await conversation.close()
    first, again, *others = models.salts
    assert first == again and len({first, *others}) == 4 and all(models.salts)
    async with conversations(models) as world:
        conversation = open_conversation(world.offices["buyer"], world.start(), ORDER)
        await conversation.ask(ask("Hello", salt=first))
        assert models.salts[-1] not in models.salts[:-1]
        await conversation.close()


async def test_a_buyer_that_never_reads_does_not_pile_up_tasks(
    world: ConversationWorld, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "MEMORY_WINDOW_BYTES", 4_000)
    contract = world.start()
    wire = world.offices["buyer"].party.wire
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    await conversation.ask(ask("Hello"))
    assert conversation._stream is not None
    tasks = trio.lowlevel.current_statistics().tasks_living
    with trio.move_on_after(30):
        for _ in range(200):
            await conversation._stream.send(wire.seal(Prompt(job=contract.job, number=9, task=LONG, reply=b"")))
    assert trio.lowlevel.current_statistics().tasks_living < tasks + 5
    await conversation.close()


async def test_one_buyer_may_have_all_conversations_of_a_node(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    for name in "buyer", "worker":
        world.chain.fund(world.id(name), balance=99 * PRICE, stake=99 * PRICE)
    contracts = [world.start() for _ in range(CONVERSATIONS_MAX)]
    answers = {}

    async def converse(contract) -> None:
        answers[contract.job] = await open_conversation(world.offices["buyer"], contract, ORDER).ask(ask("Hello"))

    async with trio.open_nursery() as nursery:
        for contract in contracts:
            nursery.start_soon(converse, contract)
    assert len(answers) == CONVERSATIONS_MAX and {contract.worker for contract in contracts} == {world.id("worker")}
    assert all(answer.text and answer.units > 0 for answer in answers.values())
    assert len({(answer.text, answer.outcome) for answer in answers.values()}) == 1, "none was cut short"


async def test_a_stopped_response_is_billed_for_the_generated_tokens(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    whole = await conversation.ask(LONG)
    async with trio.open_nursery() as nursery:
        chunks: list[str] = []

        def on_text(text: str) -> None:
            chunks.append(text)
            if len(chunks) == 3:
                nursery.start_soon(conversation.stop)

        answer = await conversation.ask(LONG, on_text)
    assert answer.outcome == "stopped"
    assert whole.text.startswith(answer.text)
    assert 3 <= answer.generated_tokens < 10 < whole.generated_tokens
    assert answer.units == answer.prompt_tokens + 4 * answer.generated_tokens
    await conversation.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(whole.units + answer.units)


async def test_embeddings_are_billed_by_input_tokens(autojump_clock: MockClock) -> None:
    order = replace(ORDER, model=model_id(EMBEDDER))
    async with conversations(serving(EMBEDDER)) as world:
        contract = world.start(order=order)
        conversation = open_conversation(world.offices["buyer"], contract, order)
        texts = InferTask(prompts=("A harbour", "at night", "A harbour"), dimensions=DIMENSIONS)
        answer = await conversation.ask(texts)
        assert [len(vector) for vector in answer.vectors] == [4 * DIMENSIONS] * 3
        assert answer.vectors[0] == answer.vectors[2] != answer.vectors[1]
        assert (answer.text, answer.units, answer.outcome) == ("", 26, "end")
        with pytest.raises(LocalError, match="has 99 tokens") as refusal:
            await conversation.ask(replace(texts, prompts=("a", "b" * 99)))
        assert refusal.value.index == 1
        cut = await conversation.ask(replace(texts, prompts=("b" * 99,), cut=True))
        assert (cut.units, cut.outcome) == (EMBEDDER.context_length, "context")
        with pytest.raises(LocalError, match="another kind of model"):
            await conversation.ask(ask("Hello"))
        await conversation.close()
        await world.ended(contract.job, within_s=5)
        assert world.earned("worker") == price_of(26 + EMBEDDER.context_length)


async def test_a_cancelled_response_is_billed_up_to_the_cancellation(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    with trio.move_on_after(0.5):
        await conversation.ask(LONG)
    answer = await conversation.ask(ask("Shorter"))
    await conversation.close()
    await world.ended(contract.job, within_s=5)
    assert price_of(answer.units) < world.earned("worker") < price_of(answer.units + 12 + 4 * 15)


async def test_a_broken_connection_loses_nothing(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    buyer = world.offices["buyer"]
    worker = world.id("worker")
    conversation = open_conversation(buyer, contract, ORDER)
    chunks: list[str] = []
    async with trio.open_nursery() as nursery:

        async def cut() -> None:
            await trio.sleep(0.3)
            await buyer.party.wire.transport.disconnect(worker)

        nursery.start_soon(cut)
        answer = await conversation.ask(LONG, chunks.append)
    assert "".join(chunks) == answer.text
    assert answer.outcome in ("end", "length")
    await conversation.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(answer.units)


async def test_a_response_resumes_after_the_worker_crashes(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    first = await conversation.ask(ask("Hello"))
    chunks: list[str] = []
    async with trio.open_nursery() as nursery:

        async def crash() -> None:
            await trio.sleep(0.3)
            world.kill("worker")
            await world.add("worker", serving())

        nursery.start_soon(crash)
        second = await conversation.ask(LONG, chunks.append)
    assert "".join(chunks) == second.text
    await conversation.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(first.units + second.units)


async def test_a_worker_that_crashed_before_it_was_paid_for_an_answer_is_paid(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    first = await conversation.ask(ask("Hello"))
    await trio.sleep(1)
    world.kill("worker")
    await world.add("worker", serving())
    # nobody comes back: what is signed is enough
    await world.ended(contract.job, within_s=CONVERSATION_IDLE_S + 10)
    assert world.earned("worker") == price_of(first.units)


async def test_a_worker_that_crashed_before_it_had_the_signature_is_paid_too(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    first = await conversation.ask(ask("Hello"))
    disk = world.journals["worker"]
    await trio.sleep(1)
    before = list(disk.items(b"conversation/"))
    second = await conversation.ask(ask("And then?"))
    world.kill("worker")
    for key, value in before:
        disk.put(key, value)
    await world.add("worker", serving())
    third = await conversation.ask(ask("Why?"))
    await conversation.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(first.units + second.units + third.units)


async def test_a_prompt_beyond_the_remaining_units_is_refused_and_the_contract_stays_usable(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start(units=1_000)
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    with pytest.raises(LocalError, match="too few units"):
        await conversation.ask(ask("Hello", num_predict=400))
    answer = await conversation.ask(ask("Hello"))
    await conversation.close()
    await world.ended(contract.job, within_s=5)
    assert answer.units < 1_000


async def test_an_unused_conversation_closes_at_no_cost_to_the_worker(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    await world.ended(contract.job, within_s=CONVERSATION_IDLE_S + 10)
    assert world.chain.sent == [(world.id("worker"), Close(contract.job))]
    purse = world.chain.program.purses[world.id("worker")]
    assert (world.earned("worker"), purse.at_risk) == (0, 0)


async def test_a_worker_that_leaves_is_paid_first(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    conversation = open_conversation(world.offices["buyer"], contract, ORDER)
    answer = await conversation.ask(ask("Hello"))
    with trio.fail_after(5):
        await world.workers["worker"].leave()
    assert world.chain.program.contracts[contract.job].closed
    assert world.earned("worker") == price_of(answer.units)
    with pytest.raises(TransientError):
        await conversation.ask(ask("Are you there?"))


async def test_nobody_else_can_use_a_contract(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    other_buyer = open_conversation(await world.add("stranger"), contract, ORDER)
    with pytest.raises(TransientError):
        await other_buyer.ask(ask("Hello"))


async def test_a_cheaper_model_is_found_by_asking_another_node(autojump_clock: MockClock) -> None:
    async with conversations(Pretending()) as world:
        await world.add("honest", serving())
        cheat = open_conversation(world.offices["buyer"], world.start(), ORDER)
        honest = open_conversation(world.offices["buyer"], world.start(worker="honest"), ORDER)
        task = ask("What is the capital of France?")
        answer = await cheat.ask(task)
        assert "below the best token" in await honest.judge(task, answer.reply())
        assert await honest.judge(task, (await honest.ask(task)).reply()) == ""


async def test_a_worker_collects_payment_on_notice_even_while_prompts_continue(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    """Otherwise the buyer could close ten minutes later, and keep all that it has signed for."""
    contract = world.start()
    buyer = world.offices["buyer"]
    conversation = open_conversation(buyer, contract, ORDER)
    units = 0
    await trio.sleep(CONVERSATION_IDLE_S / 2)
    await buyer.party.ledger.submit(Notice(contract.job))
    with pytest.raises(TransientError), trio.fail_after(buyer.config.waits.notice * buyer.slot_s / 2):
        while True:
            units += (await conversation.ask(ask("Hello"))).units
            await trio.sleep(2)
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(units) > 0
