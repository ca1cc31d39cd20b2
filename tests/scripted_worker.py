"""A worker that says what a test wants, and what a client of the gateway gets of it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec
from starlette.requests import Request

from cyxnode.gateway.dialects import ollama
from cyxnode.gateway.dialects.reply import ReplyApp
from cyxnode.gateway.routing.response_stream import CompletedResponse, InferenceRequest, ResponseStream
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
    """Says `text` in small pieces, whatever it is asked."""

    text: str
    asked: InferenceRequest | None = None
    seeds: list[int] = field(default_factory=list)

    async def answer(self, asked: InferenceRequest, spoken: ResponseStream) -> CompletedResponse:
        self.asked = asked
        self.seeds.append(asked.task.seed)
        for start in range(0, len(self.text), 3):
            spoken.take(self.text[start : start + 3])
        spoken.finish()
        ended = "stop" if spoken.stop_sequence else "end"
        return CompletedResponse(
            spoken.emitted_text, 1, 2, ended, spoken.stop_sequence, MicroCyx(3), JobId(bytes(32)), NodeId(bytes(32))
        )  # type: ignore[arg-type]


async def ask(endpoint: Callable[..., Any], worker: Worker, body: dict[str, Any]) -> bytes:
    """What a client gets."""
    data, sent = msgspec.json.encode(body), [b""]

    async def receive() -> Any:
        return {"type": "http.request", "body": data}

    async def stay() -> Any:
        import trio

        await trio.sleep_forever()

    async def send(message: Any) -> None:
        sent.append(message.get("body", b""))

    scope = {"type": "http", "method": "POST", "headers": [], "path": "/"}
    market = [None] if endpoint in (ollama.chat, ollama.generate) else []
    reply = await endpoint(*market, worker.answer, Request(scope, receive))
    assert isinstance(reply, ReplyApp)
    await reply(scope, stay, send)
    return b"".join(sent)
