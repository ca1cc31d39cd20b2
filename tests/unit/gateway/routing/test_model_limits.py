"""A request's limits follow its model, and what no node could serve is refused before anything is bought."""

from __future__ import annotations

from typing import Any

import pytest
from trio.testing import MockClock

from cyxnode.gateway.dialects import openai
from cyxnode.gateway.dialects.context_overflow import is_context_overflow
from cyxnode.gateway.routing.response_stream import InferenceRequest, ResponseStream
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import Image, InferTask, Turn
from gateway_lines import board, say
from scripted_models import PNG, ScriptedModels
from scripted_worker import ask

pytestmark = pytest.mark.slow
SCRIPT = [{"text": "Boats."}]
IMAGE_REQUEST = InferenceRequest(
    "sim", InferTask(prompts=("",), turns=(Turn("user", "", images=(Image("image/png", PNG),)),))
)


async def test_the_output_limit_follows_the_model(autojump_clock: MockClock) -> None:
    models = ScriptedModels(SCRIPT, thinking=True, tokens_per_s_micro=0)
    body: dict[str, Any] = {"model": "sim", "messages": [{"role": "user", "content": "boat " * 60_000}]}
    async with board(serve=lambda _: models) as (router, _):
        for fields in ({"reasoning_effort": "none"}, {}, {"max_tokens": 16_000}, {"max_tokens": -1}):
            assert b"Boats." in await ask(openai.chat, router, body | fields)
    assert [task.num_predict for task in models.tasks] == [1_024, 8_192, 16_000, 131_072]


async def test_a_budget_lowers_a_large_output_limit(autojump_clock: MockClock) -> None:
    models = ScriptedModels(SCRIPT)
    async with board(budget=4_000_000, serve=lambda _: models) as (router, _):  # it buys 10,000 tokens
        assert (await say(router, "Hi", tokens=32_000)).text == "Boats."
    assert 9_900 < models.tasks[0].num_predict < 10_000


async def test_no_contract_is_bought_for_what_the_model_cannot_read(autojump_clock: MockClock) -> None:
    async with board() as (router, _):
        with pytest.raises(LocalError, match="sim cannot read images"):
            await router.answer(IMAGE_REQUEST, ResponseStream((), lambda _: None))
        with pytest.raises(LocalError, match="4096 tokens") as caught:
            await say(router, "boat " * 60_000)
        assert is_context_overflow(caught.value) and not router._pools


async def test_images_go_to_the_node_that_reads_them(autojump_clock: MockClock) -> None:
    vision = ScriptedModels(SCRIPT, image_tokens=64, price=500_000)
    async with board(serve=lambda name: vision if name == "node3" else ScriptedModels(SCRIPT)) as (router, _):
        await say(router, "Hi")
        await router.answer(IMAGE_REQUEST, ResponseStream((), lambda _: None))
    assert [task.images for task in vision.tasks] == [IMAGE_REQUEST.task.images]
