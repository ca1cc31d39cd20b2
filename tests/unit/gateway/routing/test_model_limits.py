"""A request's limits follow its model, and what no node could serve is refused before anything is bought."""

from __future__ import annotations

import json
from typing import Any

import pytest
from trio.testing import MockClock

from cyxnode.extensions.serving.router.response_stream import ResponseStream
from cyxnode.gateway.dialects import anthropic, openai
from cyxnode.gateway.dialects.context_overflow import is_context_overflow
from cyxnode.gateway.routing.request import InferenceRequest
from cyxnode.gateway.routing.token_estimator import TokenEstimator
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import Image, InferTask, Turn
from support.gateway.gateway_lines import open_router, say
from support.gateway.gateway_world import opened
from support.serving.scripted_models import PNG, ScriptedModels
from support.serving.scripted_worker import ask

pytestmark = pytest.mark.slow
SCRIPT = [{"text": "Boats."}]
CHAT = {"model": "sim", "messages": [{"role": "user", "content": "Hi"}]}
IMAGE_REQUEST = InferenceRequest(
    "sim", InferTask(prompts=("",), turns=(Turn("user", "", images=(Image("image/png", PNG),)),))
)


async def test_the_output_limit_follows_the_model(autojump_clock: MockClock) -> None:
    models = ScriptedModels(SCRIPT, thinking=True, tokens_per_s_micro=0, price=100_000)
    body: dict[str, Any] = {"model": "sim", "messages": [{"role": "user", "content": "boat " * 60_000}]}
    async with open_router(serve=lambda _: models) as (router, _):
        for fields in ({"reasoning_effort": "none"}, {}, {"max_tokens": 16_000}, {"max_tokens": -1}):
            assert b"Boats." in await ask(openai.chat, router, body | fields)
    assert [task.num_predict for task in models.tasks] == [131_072, 131_072, 16_000, 131_072]


async def test_a_budget_lowers_a_large_output_limit(autojump_clock: MockClock) -> None:
    models = ScriptedModels(SCRIPT)
    async with open_router(budget=4_000_000, serve=lambda _: models) as (router, _):  # it buys 10,000 tokens
        assert (await say(router, "Hi", tokens=32_000)).text == "Boats."
        headers = [dict[str, str](), dict[str, str]()]
        for response_headers in headers:
            await ask(openai.chat, router, CHAT, response_headers)
    assert [entry["x-cyxnode-budget-max-tokens"] for entry in headers] == [str(models.tasks[1].num_predict)] * 2
    assert 4_900 < models.tasks[1].num_predict < 5_000
    assert 9_900 < models.tasks[0].num_predict < 10_000


async def test_no_contract_is_bought_for_what_the_model_cannot_read(autojump_clock: MockClock) -> None:
    async with open_router() as (router, _):
        with pytest.raises(LocalError, match="sim cannot read images"):
            await router.answer(IMAGE_REQUEST, ResponseStream(lambda _: None))
        with pytest.raises(LocalError, match="4096 tokens") as caught:
            await say(router, "boat " * 60_000)
        assert is_context_overflow(caught.value) and not router.router.connector._pools


async def test_images_go_to_the_node_that_reads_them(autojump_clock: MockClock) -> None:
    vision = ScriptedModels(SCRIPT, image_tokens=64, price=500_000)
    async with open_router(serve=lambda name: vision if name == "node3" else ScriptedModels(SCRIPT)) as (router, _):
        await say(router, "Hi")
        await router.answer(IMAGE_REQUEST, ResponseStream(lambda _: None))
    assert [task.images for task in vision.tasks] == [IMAGE_REQUEST.task.images]


async def test_the_funds_and_a_keys_budget_limit_a_response_and_that_is_said(tmp_path, autojump_clock):
    models = ScriptedModels(SCRIPT, price=10_000_000, tokens_per_s_micro=0)  # The context costs more than the wallet.
    async with opened(tmp_path, nodes=1, min_jurors=0, serve=lambda _: models) as gateway:
        for key, tokens in ((gateway.key, 6_250), (gateway.context.keys.add("small", budget=1_000_000), 100)):
            async with gateway.client(key) as client:
                response = await client.post("/v1/chat/completions", json=CHAT | {"stream": True})
            assert int(response.headers["x-cyxnode-budget-max-tokens"]) == models.tasks[-1].num_predict == tokens


class OnlyHighEffort(ScriptedModels):
    def session(self, model, task):
        if task.effort == "low":
            raise LocalError("the model cannot read this dialogue", field="task.turns", fix="use another model")
        return super().session(model, task)


async def test_a_response_reports_its_counts_and_an_effort_that_the_model_refuses(autojump_clock):
    models = OnlyHighEffort([{"text": "Boats.", "cached_tokens": 3, "cpu_notice": "no GPU\r\nx: y"}])
    async with open_router(serve=lambda _: models) as (router, _):
        for effort, ignored in (("high", None), ("low", "reasoning_effort")):
            body = json.loads(await ask(openai.chat, router, CHAT | {"reasoning_effort": effort}, headers := {}))
            assert headers.get("x-cyxnode-ignored") == ignored and models.tasks[-1].thinking
        assert body["system_fingerprint"] and body["usage"]["prompt_tokens_details"] == {"cached_tokens": 3}
        assert headers["x-cyxnode-cpu-fallback"] == "no GPU??x: y"
        events = await ask(anthropic.message, router, CHAT | {"max_tokens": 9, "stream": True})
    assert b'"input_tokens":2,"cache_read_input_tokens":3' in events.partition(b"\n\n")[0]


async def test_an_effort_for_a_model_that_cannot_reason_is_reported(autojump_clock):
    async with open_router() as (router, _):
        await ask(openai.chat, router, CHAT | {"reasoning_effort": "high", "max_tokens": 2}, headers := {})
    assert headers["x-cyxnode-ignored"] == "reasoning_effort"


def test_the_estimate_counts_the_templates_tokens_once():
    estimator = TokenEstimator()
    for _ in range(20):
        estimator.record(b"", InferTask(prompts=("Why?",)), 31)
    assert estimator.estimate(b"", InferTask(prompts=("boat" * 100,))) == 130
    estimator.record(b"", InferTask(prompts=("12" * 10_000,)), 10_030)
    assert estimator.estimate(b"", InferTask(prompts=("12" * 100,))) == pytest.approx(130, abs=5)
