"""A worker with scripted output, and a helper that returns the gateway's response for it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec
from starlette.requests import Request

from cyxnode.extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from cyxnode.extensions.serving.text.grammar import check_schema
from cyxnode.gateway.dialects import ollama
from cyxnode.gateway.dialects.reply import ReplyApp
from cyxnode.gateway.routing.request import InferenceRequest
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.tool_text import ToolTextParser, task_with_text_tools
from cyxnode.protocol.units import JobId, MicroCyx, NodeId

SCHEMA = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
FUNCTION = {"name": "weather", "description": "of a city", "parameters": SCHEMA}
CALL = '<tool_call>\n{"name": "weather", "arguments": {"city": "Paris"}}\n'
FOR_OPENAI = {
    "model": "sim",
    "messages": [{"role": "user", "content": "Rain?"}],
    "tools": [{"type": "function", "function": FUNCTION}],
}
FOR_ANTHROPIC = {
    "model": "sim",
    "max_tokens": 99,
    "messages": [{"role": "user", "content": "Rain?"}],
    "tools": [{"name": "weather", "description": "of a city", "input_schema": SCHEMA}],
}


@dataclass
class Worker:
    """Says `text` in small pieces, whatever it is asked, like a node whose chat template has no tools.

    `last_request` is the request as its model reads it, and `task` is what the gateway sent.
    """

    text: str
    last_request: InferenceRequest | None = None
    task: InferTask | None = None
    seeds: list[int] = field(default_factory=list)

    async def answer(self, request: InferenceRequest, response_stream: ResponseStream) -> CompletedResponse:
        self.task = response_stream.start_attempt(request.task)
        self.last_request = replace(request, task=task_with_text_tools(self.task, check_schema))
        parser = ToolTextParser(self.task)
        self.seeds.append(request.task.seed)
        for start in range(0, len(self.text), 3):
            text, calls = parser.feed(self.text[start : start + 3], last=start + 3 >= len(self.text))
            response_stream.take(text)
            for call in calls:
                response_stream.take_call(call)
        response_stream.finish()
        return CompletedResponse(
            response_stream.emitted_text,
            1,
            2,
            "end",
            "",
            MicroCyx(3),
            JobId(bytes(32)),
            NodeId(bytes(32)),
            response_stream.calls,
            reasoning=response_stream.reasoning,
        )  # type: ignore[arg-type]


async def ask(
    endpoint: Callable[..., Any], worker: Worker, body: dict[str, Any], headers: dict[str, str] | None = None
) -> bytes:
    """Return the body that a client gets, and add the response's headers to `headers`."""
    data = msgspec.json.encode(body)
    sent = [b""]

    async def receive() -> Any:
        return {"type": "http.request", "body": data}

    async def stay() -> Any:
        import trio

        await trio.sleep_forever()

    async def send(message: Any) -> None:
        sent.append(message.get("body", b""))
        if headers is not None:
            headers.update((name.decode(), value.decode()) for name, value in message.get("headers", ()))

    scope = {"type": "http", "method": "POST", "headers": [], "path": "/"}
    market = [None] if endpoint in (ollama.chat, ollama.generate) else []
    reply = await endpoint(*market, worker.answer, Request(scope, receive))
    assert isinstance(reply, ReplyApp)
    await reply(scope, stay, send)
    return b"".join(sent)
