"""One contract for many prompts: who is paid what, and who can take how much from whom."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from cyxnode.executor.text.model import model_id
from cyxnode.p2p.memory import stream
from cyxnode.protocol.contract.instructions import Accept, Close, Notice
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.limits.conversation import CONVERSATION_IDLE_S, CONVERSATIONS_MAX, PIECE_INTERVAL_S
from cyxnode.protocol.messages.conversation import Prompt
from cyxnode.scheduler.buyer.conversation import open_conversation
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
    """What the worker gets of it."""
    whole = PRICE * units // UNITS
    return whole - whole // 10


async def test_each_answer_is_streamed_and_signed_for_and_the_worker_is_paid_at_the_goodbye(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    total = pieces = 0
    for prompt in ("Hello", "And then?", "Why?"):
        heard: list[str] = []
        answer = await talk.ask(ask(prompt), heard.append)
        assert "".join(heard) == answer.text
        pieces += len(heard)
        assert answer.prompt_tokens == len(prompt)
        assert answer.units == answer.prompt_tokens + 4 * answer.generated_tokens
        total += answer.units
    assert pieces > 10
    await talk.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(total)
    accept, close = world.chain.sent[-2:]
    assert isinstance(accept[1], Accept)
    assert accept[1].units == total
    assert close[1] == Close(contract.job)


async def test_tokens_of_a_fast_model_travel_together(autojump_clock: MockClock) -> None:
    async with conversations(serving(seconds_per_token=0.005)) as world:
        talk, heard = open_conversation(world.offices["buyer"], world.start(), ORDER), list[str]()
        answer = await talk.ask(LONG, heard.append)
        assert "".join(heard) == answer.text
        assert 1 < len(heard) <= 2 + answer.generated_tokens * 0.005 / PIECE_INTERVAL_S < answer.generated_tokens / 2
        await talk.close()


async def test_what_cannot_travel_together_is_not_late(autojump_clock: MockClock) -> None:
    async with conversations(serving(seconds_per_token=0.005)) as world:
        talk, heard = open_conversation(world.offices["buyer"], world.start(), ORDER), list[float]()
        await talk.ask(replace(LONG, seed=2, logprobs=1), lambda text: heard.append(trio.current_time()))
        assert len(heard) > 30 and heard[20] < heard[0] + 20 * 0.005 + 2 * PIECE_INTERVAL_S
        await talk.close()


class Overhearing(SimulatedModels):
    """Remembers the salts of what it is asked."""

    def __init__(self) -> None:
        super().__init__([(MODEL, 1, 4)])
        self.salts = list[str]()

    def session(self, model: bytes, task: InferTask) -> Any:
        self.salts.append(task.salt)
        return super().session(model, task)


async def test_nobody_can_name_the_salt_of_what_another_buyer_asks(autojump_clock: MockClock) -> None:
    """A worker knows what its buyers send, and may ask others as a buyer itself."""
    models = Overhearing()
    async with conversations(models) as world:
        await world.add("other")
        for buyer, salt in ("buyer", "mine"), ("buyer", "mine"), ("buyer", "yours"), ("other", "mine"), ("buyer", ""):
            talk = open_conversation(world.offices[buyer], world.start(buyer), ORDER)
            await talk.ask(ask("Hello", salt=salt))
            await talk.close()
    first, again, *others = models.salts
    assert first == again and len({first, *others}) == 4 and all(models.salts)
    async with conversations(models) as world:
        talk = open_conversation(world.offices["buyer"], world.start(), ORDER)
        await talk.ask(ask("Hello", salt=first))
        assert models.salts[-1] not in models.salts[:-1]
        await talk.close()


async def test_who_asks_and_never_reads_fills_no_memory(
    world: ConversationWorld, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "MEMORY_WINDOW_BYTES", 4_000)
    contract, wire = world.start(), world.offices["buyer"].party.wire
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    await talk.ask(ask("Hello"))
    assert talk._stream is not None
    tasks = trio.lowlevel.current_statistics().tasks_living
    with trio.move_on_after(30):
        for _ in range(200):
            await talk._stream.send(wire.seal(Prompt(job=contract.job, number=9, task=LONG, reply=b"")))
    assert trio.lowlevel.current_statistics().tasks_living < tasks + 5
    await talk.close()


async def test_one_buyer_may_have_all_conversations_of_a_node(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    for name in "buyer", "worker":
        world.chain.fund(world.id(name), balance=99 * PRICE, stake=99 * PRICE)
    contracts, answers = [world.start() for _ in range(CONVERSATIONS_MAX)], {}

    async def talk(contract) -> None:
        answers[contract.job] = await open_conversation(world.offices["buyer"], contract, ORDER).ask(ask("Hello"))

    async with trio.open_nursery() as nursery:
        for contract in contracts:
            nursery.start_soon(talk, contract)
    assert len(answers) == CONVERSATIONS_MAX and {contract.worker for contract in contracts} == {world.id("worker")}
    assert all(answer.text and answer.units > 0 for answer in answers.values())
    assert len({(answer.text, answer.outcome) for answer in answers.values()}) == 1, "none was cut short"


async def test_a_stopped_answer_costs_what_came(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    whole = await talk.ask(LONG)
    async with trio.open_nursery() as nursery:
        heard: list[str] = []

        def hear(text: str) -> None:
            heard.append(text)
            if len(heard) == 3:
                nursery.start_soon(talk.stop)

        answer = await talk.ask(LONG, hear)
    assert answer.outcome == "stopped"
    assert whole.text.startswith(answer.text)
    assert 3 <= answer.generated_tokens < 10 < whole.generated_tokens
    assert answer.units == answer.prompt_tokens + 4 * answer.generated_tokens
    await talk.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(whole.units + answer.units)


async def test_texts_become_vectors_and_what_was_read_is_paid(autojump_clock: MockClock) -> None:
    order = replace(ORDER, model=model_id(EMBEDDER))
    async with conversations(serving(EMBEDDER)) as world:
        contract = world.start(order=order)
        talk = open_conversation(world.offices["buyer"], contract, order)
        texts = InferTask(prompts=("A harbour", "at night", "A harbour"), dimensions=DIMENSIONS)
        answer = await talk.ask(texts)
        assert [len(vector) for vector in answer.vectors] == [4 * DIMENSIONS] * 3
        assert answer.vectors[0] == answer.vectors[2] != answer.vectors[1]
        assert (answer.text, answer.units, answer.outcome) == ("", 26, "end")
        with pytest.raises(LocalError, match=r"prompts\[1\]: has 99 tokens"):
            await talk.ask(replace(texts, prompts=("a", "b" * 99)))
        cut = await talk.ask(replace(texts, prompts=("b" * 99,), cut=True))
        assert (cut.units, cut.outcome) == (EMBEDDER.context_length, "context")
        with pytest.raises(LocalError, match="another kind of model"):
            await talk.ask(ask("Hello"))
        await talk.close()
        await world.ended(contract.job, within_s=5)
        assert world.earned("worker") == price_of(26 + EMBEDDER.context_length)


async def test_a_cancelled_answer_is_paid_as_far_as_it_came(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    with trio.move_on_after(0.5):
        await talk.ask(LONG)
    answer = await talk.ask(ask("Shorter"))
    await talk.close()
    await world.ended(contract.job, within_s=5)
    assert price_of(answer.units) < world.earned("worker") < price_of(answer.units + 12 + 4 * 15)


async def test_a_broken_connection_loses_nothing(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    buyer, worker = world.offices["buyer"], world.id("worker")
    talk = open_conversation(buyer, contract, ORDER)
    heard: list[str] = []
    async with trio.open_nursery() as nursery:

        async def cut() -> None:
            await trio.sleep(0.3)
            await buyer.party.wire.transport.disconnect(worker)

        nursery.start_soon(cut)
        answer = await talk.ask(LONG, heard.append)
    assert "".join(heard) == answer.text
    assert answer.outcome in ("end", "length")
    await talk.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(answer.units)


async def test_a_worker_that_crashed_goes_on(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    first = await talk.ask(ask("Hello"))
    heard: list[str] = []
    async with trio.open_nursery() as nursery:

        async def crash() -> None:
            await trio.sleep(0.3)
            world.kill("worker")
            await world.add("worker", serving())

        nursery.start_soon(crash)
        second = await talk.ask(LONG, heard.append)
    assert "".join(heard) == second.text
    await talk.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(first.units + second.units)


async def test_a_worker_that_crashed_before_it_was_paid_for_an_answer_is_paid(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    first = await talk.ask(ask("Hello"))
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
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    first, disk = await talk.ask(ask("Hello")), world.journals["worker"]
    await trio.sleep(1)
    before = list(disk.items(b"conversation/"))
    second = await talk.ask(ask("And then?"))
    world.kill("worker")
    for key, value in before:
        disk.put(key, value)
    await world.add("worker", serving())
    third = await talk.ask(ask("Why?"))
    await talk.close()
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(first.units + second.units + third.units)


async def test_what_cannot_be_answered_costs_nothing(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start(units=1_000)
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    with pytest.raises(LocalError, match="too few units"):
        await talk.ask(ask("Hello", num_predict=400))
    answer = await talk.ask(ask("Hello"))
    await talk.close()
    await world.ended(contract.job, within_s=5)
    assert answer.units < 1_000


async def test_a_buyer_that_never_comes_costs_the_worker_nothing(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    contract = world.start()
    await world.ended(contract.job, within_s=CONVERSATION_IDLE_S + 10)
    assert world.chain.sent == [(world.id("worker"), Close(contract.job))]
    purse = world.chain.program.purses[world.id("worker")]
    assert (world.earned("worker"), purse.at_risk) == (0, 0)


async def test_a_worker_that_leaves_is_paid_first(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    talk = open_conversation(world.offices["buyer"], contract, ORDER)
    answer = await talk.ask(ask("Hello"))
    with trio.fail_after(5):
        await world.workers["worker"].leave()
    assert world.chain.program.contracts[contract.job].closed
    assert world.earned("worker") == price_of(answer.units)
    with pytest.raises(TransientError):
        await talk.ask(ask("Are you there?"))


async def test_nobody_else_can_use_a_contract(world: ConversationWorld, autojump_clock: MockClock) -> None:
    contract = world.start()
    stranger = open_conversation(await world.add("stranger"), contract, ORDER)
    with pytest.raises(TransientError):
        await stranger.ask(ask("Hello"))


async def test_a_cheaper_model_is_found_by_asking_another_node(autojump_clock: MockClock) -> None:
    async with conversations(Pretending()) as world:
        await world.add("honest", serving())
        cheat = open_conversation(world.offices["buyer"], world.start(), ORDER)
        honest = open_conversation(world.offices["buyer"], world.start(worker="honest"), ORDER)
        task = ask("What is the capital of France?")
        answer = await cheat.ask(task)
        assert "below the best token" in await honest.judge(task, answer.reply())
        assert await honest.judge(task, (await honest.ask(task)).reply()) == ""


async def test_a_worker_collects_at_a_notice_while_its_buyer_keeps_talking(
    world: ConversationWorld, autojump_clock: MockClock
) -> None:
    """Otherwise the buyer could close ten minutes later, and keep all that it has signed for."""
    contract, buyer = world.start(), world.offices["buyer"]
    talk, units = open_conversation(buyer, contract, ORDER), 0
    await trio.sleep(CONVERSATION_IDLE_S / 2)
    await buyer.party.ledger.submit(Notice(contract.job))
    with pytest.raises(TransientError), trio.fail_after(buyer.config.waits.notice * buyer.slot_s / 2):
        while True:
            units += (await talk.ask(ask("Hello"))).units
            await trio.sleep(2)
    await world.ended(contract.job, within_s=5)
    assert world.earned("worker") == price_of(units) > 0
