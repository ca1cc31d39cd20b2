"""A small model server that speaks just enough of Ollama, and answers by a script.

Its rules follow the source of ollama/ollama at fb3076099, and the comments name the places there.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio

from cyxnode.protocol.language_model import ModelFiles, ModelManifest

DIGEST = bytes(range(32))
MANIFEST = ModelManifest(
    name="tiny", kind="ollama", digest=DIGEST, tokenizer="model", quantisation="Q4_1", context_length=128
)
MODEL = ModelFiles(MANIFEST)
# `Runner` in api/types.go
RUNNER_OPTIONS = ("num_ctx", "num_batch", "num_gpu", "main_gpu", "use_mmap", "num_thread", "draft_num_predict")
Send = Callable[[object], Awaitable[None]]
Script = Callable[[dict[str, Any], Send], Awaitable[None]]


def part(text: str, **fields: Any) -> dict[str, Any]:
    return {"model": "tiny", "created_at": "2026-01-01T00:00:00Z", "response": text, "done": False} | fields


END = part("", done=True, done_reason="stop", prompt_eval_count=9, eval_count=3)


async def says_good_day(_: dict[str, Any], send: Send) -> None:
    for text in ("Good", " day", "."):
        await send(part(text))
    await send(END)


class _RepeatLimit(Exception):
    """Ends a response with neither an error nor a last line."""


class _Generation:
    """Turns the tokens of a script, written as lines of /api/generate, into what Ollama sends for them."""

    def __init__(self, request: dict[str, Any]) -> None:
        self._request = request
        self._last_token = ""
        self._repeats = 0
        self._is_in_call = False

    def output(self, line: dict[str, Any]) -> dict[str, Any] | None:
        # `Completion` in llm/llama_server.go
        token = (line["response"] or line.get("thinking", "")).strip()
        self._repeats = self._repeats + 1 if token == self._last_token else 0
        self._last_token = token
        if self._repeats > 30:
            raise _RepeatLimit
        if "messages" not in self._request:
            return line
        # `ChatHandler` in server/routes.go sends messages, and holds back the text of a tool call.
        self._is_in_call |= "tools" in self._request and token == "<tool_call>"
        if self._is_in_call and not line["done"]:
            return None
        line = dict(line)
        message = {"role": "assistant", "content": line.pop("response"), "thinking": line.pop("thinking", "")}
        return {"message": message} | line


class Server:
    """Speaks just enough HTTP. `script` writes the lines of an answer; `requests` are the bodies that came."""

    def __init__(self, script: Script = says_good_day, *, status: int = 200) -> None:
        self.script = script
        self.status = status
        self.requests: list[dict[str, Any]] = []
        self.capabilities = ["completion"]
        self.broken_off = trio.Event()
        self.disk = trio.Lock()  # a load waits while a test holds it
        self.version = "0.99"
        self.tells = True
        self.loaded = False
        self.launches: list[dict[str, Any]] = []  # the options with which each runner was started
        self.models = [{"model": "tiny:latest", "name": "tiny:latest", "digest": DIGEST.hex()}]

    async def serve(self, stream: trio.SocketStream) -> None:
        async with stream:
            data = b""
            while b"\r\n\r\n" not in data:
                data += await stream.receive_some(4096)
            head, _, body = data.partition(b"\r\n\r\n")
            length = next(
                (int(line[15:]) for line in head.split(b"\r\n") if line.lower().startswith(b"content-length:")), 0
            )
            while len(body) < length:
                body += await stream.receive_some(4096)
            path = head.split()[1].decode()
            if path in ("/", "/props"):
                await self._reply(stream, 404, "no such thing")
            elif path == "/api/version":
                await self._reply(stream, 200, json.dumps({"version": self.version}))
            elif path == "/api/tags":
                await self._reply(stream, 200, json.dumps({"models": self.models}))
            elif path == "/api/ps" and self.tells:
                context = {"context_length": self.launches[-1]["num_ctx"] or 4_096} if self.launches else {}
                loaded = [model | context for model in self.models if self.loaded]  # `PsHandler` in server/routes.go
                await self._reply(stream, 200, json.dumps({"models": loaded}))
            elif path == "/api/show" and self.tells:
                model_details = {
                    "details": {"quantization_level": "Q4_K_M"},
                    "model_info": {"tiny.context_length": 512},
                }
                await self._reply(stream, 200, json.dumps(model_details | {"capabilities": self.capabilities}))
            elif path in ("/api/ps", "/api/show"):
                await self._reply(stream, 404, "no such thing")
            elif self.status != 200:
                await self._reply(stream, self.status, json.dumps({"error": "no such thing"}))
            elif path.startswith("/api/") and (refusal := self._schedule(path, json.loads(body))):
                await self._reply(stream, 400, json.dumps({"error": refusal}))
            else:
                await self._generate(stream, json.loads(body))

    def _schedule(self, path: str, request: dict[str, Any]) -> str:
        """Start, keep or stop the model's runner. Return why the request is refused, if it is."""
        # `GenerateHandler`, `ChatHandler` and `scheduleRunner` in server/routes.go
        if request.get("raw") and request.get("system"):
            return "raw mode does not support template, system, or context"
        for field, capability in (("think", "thinking"), ("tools", "tools")):
            if request.get(field) and capability not in self.capabilities:
                return f"{request['model']} does not support {capability}"
        # `needsReload` in server/sched.go. `EmbedHandler` passes no `shift`.
        launch = {name: request.get("options", {}).get(name) for name in RUNNER_OPTIONS}
        launch["shift"] = path == "/api/embed" or request.get("shift", True)
        was_loaded = self.loaded
        self.loaded = request.get("keep_alive") != 0
        if self.loaded and not (was_loaded and self.launches[-1:] == [launch]):
            self.launches.append(launch)
        return ""

    async def _reply(self, stream: trio.SocketStream, status: int, body: str) -> None:
        head = f"HTTP/1.1 {status} x\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        await stream.send_all((head + body).encode())

    async def _generate(self, stream: trio.SocketStream, request: dict[str, Any]) -> None:
        self.requests.append(request)
        if not request.get("stream", True):
            async with self.disk:
                await self._reply(stream, 200, json.dumps(part("", done=True, done_reason="load")))
            return

        generation = _Generation(request)

        async def send(line: object) -> None:
            if isinstance(line, dict) and "response" in line and (line := generation.output(line)) is None:
                return
            data = line if isinstance(line, bytes) else json.dumps(line).encode() + b"\n"
            await stream.send_all(f"{len(data):x}\r\n".encode() + data + b"\r\n")

        await stream.send_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n")
        try:
            await self.script(request, send)
        except trio.BrokenResourceError:
            self.broken_off.set()
            return
        except ConnectionAbortedError:
            return
        except _RepeatLimit:
            pass
        await stream.send_all(b"0\r\n\r\n")

    @asynccontextmanager
    async def listening(self, port: int = 0) -> AsyncIterator[str]:
        """Serve on loopback while the context is open; the URL."""
        async with trio.open_nursery() as nursery:
            (listener,) = await trio.open_tcp_listeners(port, host="127.0.0.1")
            address = listener.socket.getsockname()
            nursery.start_soon(trio.serve_listeners, self.serve, [listener])
            yield f"http://127.0.0.1:{address[1]}"
            nursery.cancel_scope.cancel()
