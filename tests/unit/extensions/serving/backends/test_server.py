"""Servers that speak OpenAI's API, by a script: what they leave out, and whose fault each failure is. A real one is in
`tests/network/test_llama_server.py`."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

from cyxnode.extensions.serving.backends.server import ServerInference, digest_of, open_server
from cyxnode.protocol.errors import CyxError, ExecutionFailed, LocalError, TransientError
from cyxnode.protocol.inference import ToolCall
from cyxnode.protocol.language_model import ModelFiles, ModelManifest
from support.models.inference_models import Heard, answers, ask
from support.serving.ollama_script import Script, Send, Server
from support.serving.tool_tasks import CALL, CALL_TEXT, QUESTION

MANIFEST = ModelManifest(
    name="big", kind="server", digest=digest_of("big"), tokenizer="model", quantisation="unknown", context_length=4_096
)
MODEL = ModelFiles(MANIFEST)


def stream_chunk(**choice: Any) -> bytes:
    return b"data: " + json.dumps({"choices": [choice]}).encode() + b"\n\n"


END = stream_chunk(delta={}, finish_reason="stop") + b"data: [DONE]\n\n"


@asynccontextmanager
async def backend_of(script: Script, *, status: int = 200, silence_max_s: float = 30) -> AsyncIterator[ServerInference]:
    server = Server(script, status=status)
    async with server.listening() as url, open_server(f"{url}/v1", silence_max_s=silence_max_s) as backend:
        yield backend


async def test_reasoning_is_separate_and_chunks_are_counted_without_usage() -> None:
    async def script(_: dict[str, Any], send: Send) -> None:
        await send(b": a comment\n\n" + stream_chunk(delta={"role": "assistant", "content": None}))
        for delta in ({"reasoning_content": "Hm"}, {"reasoning": "."}, {"content": "Good"}, {"content": " day"}):
            line = stream_chunk(delta=delta)
            await send(line[:9])  # events come in any pieces
            await send(line[9:])
        await send(END)

    collector = Heard()
    async with backend_of(script) as backend, backend.inference_session(MODEL, ask("Hello")) as session:
        (claim,) = await session.generate(collector)
    assert claim.reasoning == "Hm." == "".join(event.reasoning for event in collector.events)
    assert claim.text == "Good day" == "".join(event.text for event in collector.events)
    assert (claim.generated_tokens, claim.prompt_tokens, claim.stop_reason) == (4, 0, "end")
    assert [event.last for event in collector.events] == [False] * 4 + [True]


async def test_the_cache_salt_is_sent_only_when_it_is_set() -> None:
    salts = list[str | None]()

    async def script(request: dict[str, Any], send: Send) -> None:
        salts.append(request.get("cache_salt"))
        await send(stream_chunk(delta={"content": "Good"}) + END)

    async with backend_of(script) as backend:
        for salt in ("mine", ""):
            await answers(backend, MODEL, ask("Hello", salt=salt))
    assert salts == ["mine", None], "an empty salt is refused"


async def breaks_off(_: dict[str, Any], send: Send) -> None:
    await send(stream_chunk(delta={"content": "Good"}))


async def fails(_: dict[str, Any], send: Send) -> None:
    await send(b'data: {"error": {"message": "out of memory"}}\n\n')


async def says_nonsense(_: dict[str, Any], send: Send) -> None:
    await send(b"data: <html>\n\n")


async def floods(_: dict[str, Any], send: Send) -> None:
    while True:
        await send(b"data: " + bytes(1 << 20))


async def is_silent(_: dict[str, Any], __: Send) -> None:
    await trio.sleep_forever()


@pytest.mark.parametrize(
    ("script", "status", "kind", "text"),
    [
        (breaks_off, 200, ExecutionFailed, "was truncated"),
        (fails, 200, ExecutionFailed, "out of memory"),
        (says_nonsense, 200, ExecutionFailed, "invalid response"),
        (floods, 200, ExecutionFailed, "more than"),
        (is_silent, 200, TransientError, "sent nothing for 0.2 s"),
        (fails, 400, LocalError, r"task\.prompts\[0\]: the model server rejected the request"),
        (fails, 503, TransientError, "busy"),
        (fails, 500, ExecutionFailed, "failed .500"),
    ],
)
async def test_each_server_failure_raises_the_right_error_type(
    script: Script, status: int, kind: type[CyxError], text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cyxnode.extensions.serving.backends.http_client.MODEL_SERVER_BUSY_S", 0.0)
    async with backend_of(script, status=status, silence_max_s=0.2 if script is is_silent else 30) as backend:
        with pytest.raises(kind, match=text):
            await answers(backend, MODEL, ask("Hello"))


async def test_logprobs_are_refused_if_the_server_returns_none() -> None:
    async with backend_of(breaks_off) as backend:
        with pytest.raises(LocalError, match="not supported by this model's server"):
            await answers(backend, MODEL, ask("Hello", logprobs=1))


async def test_a_server_that_is_down_raises_a_transient_error() -> None:
    async with backend_of(fails) as backend:
        pass
    with pytest.raises(TransientError, match="no model server answers"):
        async with open_server(backend._client.url) as gone:
            await gone.models()


def call_part(name: str | None, arguments: str | None, **fields: Any) -> bytes:
    return stream_chunk(delta={"tool_calls": [{"function": {"name": name, "arguments": arguments}, **fields}]})


@pytest.mark.parametrize(
    "parts",
    [
        [call_part("a", None, index=0, id="x"), call_part(None, '{"n":1}', index=0), call_part("b", "", index=1)],
        [call_part("a", '{"n"', index=1), call_part("a", ":1}", index=1), call_part("b", "{}", index=2)],
        [call_part("a", '{"n":1}', index=0, id="x"), call_part("b", "{}", index=0, id="y")],
        [call_part("a", '{"n":1}'), call_part("b", None)],
    ],
    ids=["standard", "repeated name", "same index", "no index"],
)
async def test_calls_are_read_however_a_server_numbers_them(parts: list[bytes]) -> None:
    async def script(_: dict[str, Any], send: Send) -> None:
        await send(b"".join(parts) + END)

    async with backend_of(script) as backend:
        (both,) = await answers(backend, MODEL, QUESTION)
        (single,) = await answers(backend, MODEL, ask("When?", tools=QUESTION.tools, single_call=True))
    assert both.calls == (ToolCall("a", '{"n":1}'), ToolCall("b", "{}"))
    assert single.calls == both.calls[:1]


async def test_a_server_that_refuses_tools_gets_them_as_text_and_is_stopped_after_the_call() -> None:
    async def script(request: dict[str, Any], send: Send) -> None:
        if "tools" in request:
            return await send(b'data: {"error": {"code": 400, "message": "needs --enable-auto-tool-choice"}}\n\n')
        await send(stream_chunk(delta={"content": CALL_TEXT + "It is"}))
        await trio.sleep_forever()

    async with backend_of(script) as backend:
        (response,) = await answers(backend, MODEL, QUESTION)
    assert (response.text, response.calls, response.stop_reason) == ("", (CALL,), "end")


async def test_a_long_task_gets_more_time_and_a_larger_response() -> None:
    async def script(_: dict[str, Any], send: Send) -> None:
        await trio.sleep(0.05)
        await send(stream_chunk(delta={"content": "a"}, padding=" " * 3_000) * 2_000 + END)

    async with backend_of(script, silence_max_s=0.01) as backend:
        (response,) = await answers(backend, MODEL, ask("word " * 4_000, num_predict=2_000))
    assert response.text == "a" * 2_000


async def test_an_unparsable_call_cuts_the_response_off_instead_of_making_it_free() -> None:
    async def script(_: dict[str, Any], send: Send) -> None:
        await send(stream_chunk(delta={"content": "An essay."}))
        await send(b'data: {"error": {"code": 500, "message": "Failed to parse input at pos 44"}}\n\n')

    async with backend_of(script) as backend:
        (response,) = await answers(backend, MODEL, QUESTION)
    assert (response.text, response.generated_tokens, response.stop_reason) == ("An essay.", 1, "context")
