"""When the tokens of a fast model reach the buyer and what they cost, whether the node or the backend batches them."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from cyxnode.extensions.serving.backends.llama_cpp.batching import ChunkBatcher
from cyxnode.extensions.serving.conversations.buyer import Conversation, open_conversation
from cyxnode.extensions.serving.conversations.usage import MeteredResponse
from cyxnode.protocol.inference import Generated, InferTask, TokensGenerated
from cyxnode.protocol.limits.conversation import PIECE_INTERVAL_S
from support.market.conversation_world import MODEL, ORDER, conversations
from support.models.inference_models import ask
from support.serving.simulated_models import SimulatedModels

TOKENS = 100
PROMPT_TOKENS = 5
TOKEN_S = 0.0047
STALLS_S = {33: 2.0, 70: 0.06}  # before the token at each position
TEXTS = ["", *(chr(0x4E00 + position) for position in range(1, TOKENS))]  # The first token is a control token.
TASK = ask("Tell me more", num_predict=TOKENS)
ROUNDING_S = 1e-6


class FastModels(SimulatedModels):
    """Generates TEXTS, and notes when. With `batches`, they pass a batcher, as in llama.cpp's process."""

    def __init__(self, *, batches: bool) -> None:
        super().__init__([(MODEL, 400_000)])
        self.generated_at = dict[str, float]()
        self._batches = batches

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[Any]:
        yield SimpleNamespace(generate=self._generate)

    async def _generate(self, emit: Any) -> tuple[Generated, ...]:
        ready = list[TokensGenerated]()
        batcher = ChunkBatcher(ready.append)
        for position, text in enumerate(TEXTS):
            token_at = trio.current_time() + STALLS_S.get(position, TOKEN_S)
            if batcher.due_s < token_at:
                await trio.sleep_until(batcher.due_s)
                batcher.flush(trio.current_time())
                await emit(ready.pop())
            await trio.sleep_until(token_at)
            self.generated_at[text] = token_at
            is_last = position == TOKENS - 1
            chunk = TokensGenerated(
                0, position, (position,), text, is_last, PROMPT_TOKENS, "length" if is_last else None
            )
            if self._batches:
                batcher.add(chunk, token_at)
            else:
                ready.append(chunk)
            while ready:
                await emit(ready.pop(0))
        return (Generated(0, "".join(TEXTS), tuple(range(TOKENS)), PROMPT_TOKENS, TOKENS, "length", 0, b""),)


@pytest.fixture(params=[False, True], ids=["by the node", "by the backend"])
def models(request: pytest.FixtureRequest) -> FastModels:
    return FastModels(batches=request.param)


@pytest.fixture
async def conversation(models: FastModels) -> AsyncIterator[Conversation]:
    async with conversations(models) as world:
        yield open_conversation(world.offices["buyer"], world.start(), ORDER)


async def test_the_first_and_last_text_leave_at_once_and_none_is_held_longer_than_the_interval(
    models: FastModels, autojump_clock: MockClock
) -> None:
    held_s = dict[str, float]()
    pieces = list[str]()
    async with conversations(models) as world:
        conversation = open_conversation(world.offices["buyer"], world.start(), ORDER)
        wire = world.offices["worker"].party.wire
        seal = type(wire).seal

        def seal_and_note(self: Any, message: Any) -> bytes:
            for text in getattr(message, "text", ""):
                held_s[text] = trio.current_time() - models.generated_at[text]
            return seal(self, message)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(type(wire), "seal", seal_and_note)
            answer = await conversation.ask(TASK, pieces.append)
    assert "".join(held_s) == answer.text == "".join(TEXTS)
    assert max(held_s[TEXTS[1]], held_s[TEXTS[-1]]) < ROUNDING_S
    assert max(held_s.values()) < 0.05 + ROUNDING_S
    assert len(pieces) <= math.ceil(TOKENS * TOKEN_S / PIECE_INTERVAL_S) + 2 * len(STALLS_S) + 2
    assert answer.units == PROMPT_TOKENS + 4 * TOKENS


async def ask_and_disturb(conversation: Conversation, disturb: Callable[[], Awaitable[None]]) -> MeteredResponse:
    """Ask, and call `disturb` while the tokens after the second piece are held."""
    pieces = list[str]()

    async def disturb_soon() -> None:
        await trio.sleep(2 * TOKEN_S)
        await disturb()

    def on_text(text: str) -> None:
        pieces.append(text)
        if len(pieces) == 2:
            nursery.start_soon(disturb_soon)

    async with trio.open_nursery() as nursery:
        answer = await conversation.ask(TASK, on_text)
    assert answer.text == "".join(pieces)
    return answer


async def test_a_stopped_response_is_billed_for_exactly_the_tokens_that_arrive(
    conversation: Conversation, autojump_clock: MockClock
) -> None:
    answer = await ask_and_disturb(conversation, conversation.stop)
    assert 2 < answer.generated_tokens < TOKENS
    assert answer.text == "".join(TEXTS[: answer.generated_tokens])
    assert answer.units == PROMPT_TOKENS + 4 * answer.generated_tokens


async def test_a_stream_that_breaks_between_batches_loses_and_repeats_nothing(
    conversation: Conversation, autojump_clock: MockClock
) -> None:
    answer = await ask_and_disturb(conversation, conversation.reset_stream)
    assert answer.text == "".join(TEXTS)
    assert answer.units == PROMPT_TOKENS + 4 * TOKENS
