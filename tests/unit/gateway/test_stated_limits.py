"""A request may reach each limit that the manual states, and one that goes past it is told that limit."""

import base64
import json
import urllib.error
import urllib.request

import msgspec
import pytest
import trio

from cyxnode.gateway import limits
from cyxnode.protocol.evidence.replies import TASK_MAX_BYTES
from cyxnode.protocol.limits import compute
from support.gateway.gateway_world import opened, opened_with_stopped_clock
from support.market.conversation_world import EMBEDDER
from support.serving.scripted_hosts import run_threads_inline
from support.serving.scripted_models import PNG, ScriptedModels
from support.serving.simulated_models import SimulatedModels

pytestmark = pytest.mark.slow
CHAT = "/v1/chat/completions"
HELLO = {"role": "user", "content": "Hi"}


def with_images(*sizes):
    urls = (f"data:image/png;base64,{base64.b64encode(PNG.ljust(size)).decode()}" for size in sizes)
    return {"messages": [{"role": "user", "content": [{"type": "image_url", "image_url": {"url": u}} for u in urls]}]}


def with_turns(count):
    """The turns alternate, and end with the assistant's."""
    roles = [("assistant", "user")[number % 2] for number in reversed(range(count))]
    return {"messages": [*({"role": role, "content": "a"} for role in roles), HELLO]}


def with_tools(count):
    return {"tools": [{"type": "function", "function": {"name": f"tool{number}"}} for number in range(count)]}


def with_schema(size):
    description = "a" * (size - len('{"type":"object","description":""}'))
    schema = {"name": "s", "schema": {"type": "object", "description": description}}
    return {"response_format": {"type": "json_schema", "json_schema": schema}}


CHAT_LIMITS = {
    "text": (compute.DIALOGUE_MAX_BYTES, lambda size: {"messages": [{"role": "user", "content": "a" * size}]}),
    "turns": (compute.TURNS_MAX, with_turns),
    "tools": (compute.TOOLS_MAX, with_tools),
    "schema": (compute.SCHEMA_MAX_BYTES, with_schema),
    "stop sequences": (compute.STOP_SEQUENCES_MAX, lambda count: {"stop": [f"<{number}>" for number in range(count)]}),
    "stop sequence": (compute.STOP_SEQUENCE_MAX_CHARS, lambda length: {"stop": "é" * length}),
    "top_k": (compute.TOP_K_MAX, lambda top_k: {"top_k": top_k}),
    "images": (compute.IMAGES_MAX, lambda count: with_images(*[100] * count)),
    "image bytes": (compute.IMAGES_MAX_BYTES, lambda size: with_images(size // 2, size - size // 2)),
    "n": (limits.CHOICES_MAX, lambda count: {"n": count}),
}


@pytest.mark.parametrize(("limit", "fields_of"), CHAT_LIMITS.values(), ids=CHAT_LIMITS)
async def test_a_limit_of_a_chat(autojump_clock, tmp_path, monkeypatch, limit, fields_of):
    """The only node answers two requests at a time, and takes 20 seconds for each."""
    run_threads_inline(monkeypatch)
    offer = {"context_length": compute.CONTEXT_MAX, "image_tokens": 64, "at_once": 2, "price": 1_000}
    models = ScriptedModels([{"text": "{}"}], delay_s=20, **offer)
    async with opened(tmp_path, nodes=1, serve=lambda _: models) as gateway, gateway.client() as http:
        request = {"model": "sim", "messages": [HELLO], "max_tokens": 8}
        response = await http.post(CHAT, json=request | fields_of(limit))
        assert response.status_code == 200, response.text
        response = await http.post(CHAT, json=request | fields_of(limit + 1))
        message = response.json()["error"]["message"]
        assert response.status_code == 400 and str(limit) in message and "of length" not in message


@pytest.mark.parametrize(("path", "text_bytes"), [("/api/embed", 1_100), ("/v1/embeddings", 16_300)])
async def test_the_most_texts_are_embedded(autojump_clock, tmp_path, path, text_bytes):
    model = msgspec.structs.replace(EMBEDDER, context_length=16_384)
    texts = [str(number % 1_000).ljust(text_bytes, ".") for number in range(limits.TEXTS_MAX)]
    models = SimulatedModels([(model, 4_000)], seconds_per_token=0.000_5)  # The buyer's funds must cover 32 MiB.
    async with opened(tmp_path, nodes=1, serve=lambda _: models) as gateway, gateway.client() as http:
        http.timeout = None  # The simulated node needs many minutes.
        response = await http.post(path, json={"model": "vectors", "input": texts})
        assert response.status_code == 200, response.text
        vectors = response.json().get("embeddings") or [item["embedding"] for item in response.json()["data"]]
        assert len(vectors) == len(texts) and vectors[7] == vectors[2_007] != vectors[8]
        assert sum(len(name + value) for name, value in response.headers.raw) < 16 * 1024  # the limit of Node.js
        response = await http.post(path, json={"model": "vectors", "input": [*texts, "a"]})
        assert response.status_code == 400 and str(limits.TEXTS_MAX) in response.text


async def test_a_slow_node_may_take_minutes_for_each_text_of_a_batch(autojump_clock, tmp_path):
    model = msgspec.structs.replace(EMBEDDER, context_length=16_384)
    models = SimulatedModels([(model, 400_000)], seconds_per_token=0.3)
    async with opened(tmp_path, nodes=1, serve=lambda _: models) as gateway, gateway.client() as http:
        http.timeout = None
        response = await http.post("/v1/embeddings", json={"model": "vectors", "input": ["a" * 16_000, "b" * 16_000]})
        assert response.status_code == 200, response.text


async def test_a_job_may_fill_its_size_with_text_that_json_escapes(autojump_clock, tmp_path, monkeypatch):
    run_threads_inline(monkeypatch)
    models = ScriptedModels([{"text": "a"}])
    async with opened(tmp_path, nodes=1, min_jurors=0, serve=lambda _: models) as gateway, gateway.client() as http:

        async def submit(size):
            prompts = compute.PROMPTS_MAX * ["я" * (size // 2 // compute.PROMPTS_MAX)]
            job = {"model": "sim", "prompt": prompts, "max_tokens": 1, "no_jury": True}
            return await http.post("/v1/jobs", content=json.dumps(job))

        assert (response := await submit(TASK_MAX_BYTES - 1_024)).status_code == 202, response.text
        assert f"at most {TASK_MAX_BYTES}" in (await submit(TASK_MAX_BYTES + 1_024)).text


async def test_the_largest_file_is_uploaded(autojump_clock, tmp_path):
    async with opened_with_stopped_clock(tmp_path, autojump_clock) as gateway, gateway.client() as http:

        async def upload(size):
            return await http.post("/v1/files", data={"purpose": "batch"}, files={"file": ("a.jsonl", bytes(size))})

        assert (await upload(limits.FILE_MAX_BYTES)).json()["bytes"] == limits.FILE_MAX_BYTES
        response = await upload(limits.FILE_MAX_BYTES + 1)
        assert response.status_code == 413 and "file: is larger than its limit of 128 MiB" in response.text
        assert len((await http.get("/v1/files")).json()["data"]) == 1


@pytest.mark.parametrize("path", [CHAT, "/api/embeddings", "/v1/studio/chats"])
async def test_a_client_that_first_sends_its_whole_request_gets_the_error(autojump_clock, tmp_path, path):
    async with opened_with_stopped_clock(tmp_path, autojump_clock) as gateway:

        def post(size):
            request = urllib.request.Request(gateway.url + path, b"{}".ljust(size), {"x-api-key": gateway.key})
            with pytest.raises(urllib.error.HTTPError) as caught:
                urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
            with caught.value as response:
                return response.code, response.read().decode()

        status, text = await trio.to_thread.run_sync(post, limits.PROMPT_BODY_MAX_BYTES)
        assert status == 400 and "missing required field" in text
        status, text = await trio.to_thread.run_sync(post, 2 * limits.PROMPT_BODY_MAX_BYTES)
        assert status == 413 and "body: is larger than its limit of 32 MiB" in text
