"""Buyers of one Ollama or llama-server do not share its prefix cache, and one buyer's turns keep theirs."""

import json

import pytest
import trio
from msgspec.structs import replace

from cyxnode.extensions.serving.backends import prefix_cache
from cyxnode.extensions.serving.backends.ollama import open_ollama
from cyxnode.extensions.serving.backends.server import digest_of, open_server
from cyxnode.protocol.inference import Turn
from cyxnode.protocol.language_model import ModelFiles
from support.harness.patience import until
from support.models.inference_models import answers, ask
from support.serving.ollama_script import MANIFEST, MODEL, Server, says_good_day

SERVED = ModelFiles(replace(MANIFEST, kind="server", digest=digest_of("tiny")))


@pytest.fixture(autouse=True)
def _new_servers():
    prefix_cache.cached_dialogues.cache_clear()
    prefix_cache.cache_owner.cache_clear()


def chat(buyer, *texts):
    turns = [Turn(("user", "assistant")[index % 2], text) for index, text in enumerate(texts)]
    return ask("", salt=buyer).with_dialogue(turns)


async def test_llama_server_reuses_only_what_the_same_buyer_has_sent():
    async def script(_, send):
        await send(b"data: " + json.dumps({"choices": [{"text": "Hi", "finish_reason": "stop"}]}).encode() + b"\n")

    uses_cache = [
        (chat("ann", "Secret"), False),
        (chat("ann", "Another chat"), True),
        (chat("bob", "Secret"), False),
        (chat("bob", "Another chat"), False),  # The server may have saved Ann's.
        (chat("bob", "Secret", "Hi", "More"), True),
        (chat("ann", "Secret", "Hi", "More"), False),
        (chat("ann", "Secret", "Hi", "More", "Hi", "End"), True),
    ]
    server = Server(script)
    async with server.listening() as url:
        for task, _ in uses_cache:
            async with open_server(f"{url}/v1") as backend:
                await answers(backend, SERVED, task)
    assert [request["cache_prompt"] for request in server.requests] == [expected for _, expected in uses_cache]


@pytest.mark.parametrize("tells", [True, False])
async def test_ollama_is_reloaded_only_when_the_buyer_changes(tells):
    server = Server()
    server.tells = tells
    launches = []
    async with server.listening() as url:
        for buyer in ("ann", "ann", "", "ann", "bob", "bob", "ann"):
            async with open_ollama(url) as backend:
                await answers(backend, MODEL, chat(buyer, "Hello"))
            launches.append(len(server.launches))
    assert launches == [1, 1, 1, 1, 2, 2, 3]


async def test_ollamas_first_buyer_keeps_a_model_that_the_node_has_loaded_but_not_one_that_it_found():
    for is_found, launches in (False, 1), (True, 2):
        prefix_cache.cache_owner.cache_clear()
        server = Server()
        async with server.listening() as url, open_ollama(url) as backend:
            if is_found:
                await answers(backend, MODEL, chat("", "The owner's own prompt"))
            await backend.load("tiny", 128)
            await answers(backend, MODEL, chat("ann", "Hello"))
        assert len(server.launches) == launches


async def test_ollama_never_runs_two_buyers_together():
    may_end = trio.Event()
    running = []

    async def script(request, send):
        running.append((request["prompt"], may_end.is_set()))
        await may_end.wait()
        await says_good_day(request, send)

    async with Server(script).listening() as url, open_ollama(url) as backend, trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(answers, backend, MODEL, ask("ann", salt="ann"))
        await until(lambda: len(running) == 2)
        nursery.start_soon(answers, backend, MODEL, ask("bob", salt="bob"))
        await until(prefix_cache.cache_owner(url, "tiny")._queue.locked)
        may_end.set()
    assert running == [("ann", False), ("ann", False), ("bob", True)]
