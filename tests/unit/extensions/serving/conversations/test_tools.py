"""Conversations with reasoning, tool calls, large prompts and slow models."""

from contextlib import asynccontextmanager
from itertools import pairwise

import pytest
import trio
from msgspec.structs import replace

from cyxnode.extensions.serving.conversations.buyer import open_conversation
from cyxnode.protocol.errors import LocalError, TransientError
from cyxnode.protocol.inference import (
    CallDelta,
    Generated,
    TokensGenerated,
    ToolCall,
    Turn,
    merge_calls,
)
from cyxnode.protocol.limits import conversation as limits
from cyxnode.protocol.limits.compute import TURNS_MAX
from support.market.conversation_world import MODEL, ORDER, conversations
from support.models.inference_models import ask
from support.serving.simulated_models import SimulatedModels
from support.serving.tool_tasks import AFTER_CALL, CALL, PNG_SIGNATURE, QUESTION, image_task

LARGE = image_task(PNG_SIGNATURE + bytes(1_000_000))


def chunk(text="", tokens=(7,), **fields):
    return TokensGenerated(0, 0, tokens, text, False, **fields)


class ScriptedModels(SimulatedModels):
    """Responds with `steps`, which are chunks and pauses in seconds, and records the tasks."""

    def __init__(self, *steps, prompt_tokens=5):
        super().__init__([(MODEL, 1, 4)])
        self.steps = steps
        self.prompt_tokens = prompt_tokens
        self.tasks = []

    @asynccontextmanager
    async def session(self, model, task):
        self.tasks.append(replace(task, salt=""))
        yield self

    async def generate(self, emit):
        for step in self.steps:
            if isinstance(step, TokensGenerated):
                await emit(step)
            else:
                await trio.sleep(step)
        count = sum(len(step.tokens) for step in self.steps if isinstance(step, TokensGenerated))
        return (Generated(0, "", (), self.prompt_tokens, count, "end", 0, b""),)


@asynccontextmanager
async def conversation_with(models):
    async with conversations(models) as world:
        yield open_conversation(world.offices["buyer"], world.start(units=10**8), ORDER)


def disconnect_after(conversation, seconds):
    async def disconnect():
        await trio.sleep(seconds)
        await conversation.chain.party.wire.transport.disconnect(conversation.contract.worker)

    conversation.chain.party.nursery.start_soon(disconnect)


@pytest.mark.parametrize("break_s", [5, 15, 25])
async def test_reasoning_text_and_calls_arrive_once_and_in_order_across_a_reconnect(break_s, autojump_clock):
    long_call = ToolCall("tide", '{"port":"' + "é" * 9_000 + '"}')
    models = ScriptedModels(
        chunk(reasoning="H"), 10, chunk(reasoning="m"), chunk("Wait.\r\n", reasoning="."),
        chunk(calls=(CallDelta(0, "tide", '{"port":'),)), 10, chunk(calls=(CallDelta(0, "", '"Brest"'),)),
        chunk(calls=(CallDelta(0, "", "}"), CallDelta(1, "tide", long_call.arguments))), 10,
    )  # fmt: skip
    texts = []
    deltas = []
    async with conversation_with(models) as conversation:
        disconnect_after(conversation, break_s)
        response = await conversation.ask(AFTER_CALL, texts.append, on_reasoning=texts.append, on_call=deltas.append)
    assert models.tasks == [AFTER_CALL]
    assert (response.reasoning, response.text, "".join(texts)) == ("Hm.", "Wait.\r\n", "Hm.Wait.\r\n")
    assert response.calls == merge_calls(deltas) == (CALL, long_call)
    assert response.units == 5 + 4 * 6


async def test_a_long_template_and_hidden_tokens_are_billed_only_up_to_the_buyers_bound(autojump_clock):
    task = ask("Hi.", num_predict=100)
    async with conversation_with(ScriptedModels(chunk("Yes", (7,) * 50), prompt_tokens=420)) as conversation:
        response = await conversation.ask(task)
    assert (response.prompt_tokens, response.generated_tokens) == (420, 50)
    assert response.units == conversation.usage.units == 3 + 128 + 4 * (3 + 8)


@pytest.mark.parametrize("turn_count", [0, 300, 1_100, TURNS_MAX])
async def test_a_large_prompt_arrives_whole(turn_count, autojump_clock):
    task = ask("Hi", turns=(Turn("user", ""),) * turn_count) if turn_count else LARGE
    async with conversation_with(models := ScriptedModels(chunk("Yes"))) as conversation:
        assert (await conversation.ask(task)).text == "Yes"
    assert models.tasks == [task]


async def test_a_long_response_arrives_whole(autojump_clock):
    logprobs = (((b"x" * 256, -1),) * 21,) * 100
    models = ScriptedModels(chunk("a" * 100, (7,) * 100, logprobs=logprobs), chunk("b" * 99_900, (7,) * 99_900))
    received = []
    async with conversation_with(models) as conversation:
        response = await conversation.ask(ask("Hi", num_predict=100_000, logprobs=20), on_logprobs=received.extend)
    assert len(response.text) == response.generated_tokens == 100_000
    assert tuple(received) == logprobs


async def test_a_large_prompt_is_not_sent_again_after_a_reconnect(autojump_clock):
    statuses = []
    async with conversation_with(ScriptedModels(chunk("Y"), 60, chunk("es"))) as conversation:
        disconnect_after(conversation, 30)
        assert (await conversation.ask(LARGE, on_status=statuses.append)).text == "Yes"
    assert statuses.count("sending the prompt: 50%") == 1


@pytest.mark.parametrize("event", ["disconnect", "cancel", "stop"])
async def test_an_upload_can_be_interrupted(event, autojump_clock):
    statuses = []

    def interrupt(status):
        statuses.append(status)
        if len(statuses) == 1:
            actions[event]()

    async with conversation_with(models := ScriptedModels(60, chunk("Yes"))) as conversation:
        with trio.CancelScope() as scope:
            actions = {
                "disconnect": lambda: disconnect_after(conversation, 0),
                "cancel": scope.cancel,
                "stop": lambda: conversation.chain.party.nursery.start_soon(conversation.stop),
            }
            response = await conversation.ask(LARGE, on_status=interrupt)
            assert response.outcome == {"disconnect": "end", "stop": "stopped"}[event]
        assert (await conversation.ask(ask("Hi"))).text == "Yes"
    assert models.tasks.count(LARGE) == (event != "cancel")


async def test_a_node_holds_large_prompts_only_up_to_its_limit(monkeypatch, autojump_clock):
    monkeypatch.setattr(limits, "REQUESTS_HELD_MAX_BYTES", 1_500_000)
    async with conversations(ScriptedModels(60, chunk("Yes"))) as world:
        first, second = (open_conversation(world.offices["buyer"], world.start(), ORDER) for _ in range(2))
        world.nursery.start_soon(first.ask, LARGE)
        await trio.sleep(30)
        with pytest.raises(TransientError, match="other large prompts"):
            await second.ask(LARGE)
        assert (await second.ask(ask("Hi"))).text == "Yes"
        assert (await second.ask(LARGE)).text == "Yes"


async def test_a_long_prompt_may_take_long_to_read_but_a_short_one_may_not(autojump_clock):
    statuses = []
    async with conversation_with(
        ScriptedModels(chunk(tokens=(), prompt_tokens=2_048), 500, chunk("Yes"))
    ) as conversation:
        assert (await conversation.ask(ask("word " * 4_000), on_status=statuses.append)).text == "Yes"
        with pytest.raises(LocalError, match="could not read it within 290 s"):
            await conversation.ask(ask("Hi"))
    assert statuses[-1] == "reading the prompt: 2,048 tokens"


async def test_a_call_that_the_server_holds_back_is_waited_for(autojump_clock):
    times = []
    models = ScriptedModels(chunk("Wait."), 400, chunk(calls=(CallDelta(0, CALL.name, CALL.arguments),)))
    async with conversation_with(models) as conversation:
        task = replace(QUESTION, num_predict=4_000)
        response = await conversation.ask(task, on_status=lambda _: times.append(trio.current_time()))
    assert response.calls == (CALL,)
    assert max(later - earlier for earlier, later in pairwise(times)) < 2 * limits.PROGRESS_INTERVAL_S


async def test_a_buyer_ignores_statuses_that_its_task_cannot_explain(monkeypatch, autojump_clock):
    monkeypatch.setattr("cyxnode.extensions.serving.conversations.response.max_quiet_s", lambda task, **_: 1_000)
    statuses = []
    async with conversation_with(ScriptedModels(200, chunk("Yes"))) as conversation:
        await conversation.ask(ask("Hi"), on_status=statuses.append)
    assert len(statuses) == 2


async def test_a_prompt_is_not_free_if_the_server_was_stopped_before_it_reported_a_count(autojump_clock):
    async with conversation_with(ScriptedModels(chunk("Yes"), 60)) as conversation:
        nursery = conversation.chain.party.nursery
        response = await conversation.ask(ask("a" * 6_000), lambda _: nursery.start_soon(conversation.stop))
    assert (response.outcome, response.units) == ("stopped", 1_000 + 4)
