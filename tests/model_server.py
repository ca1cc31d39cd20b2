"""A model server that speaks OpenAI's API and answers by a script, for gateways that run as processes of their own."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

MODEL, CONTEXT = "scripted", 65_536
Turns = list[dict[str, str]]  # each with its role and content
Script = Callable[[Turns], str]  # what the model says to a dialogue


@contextmanager
def model_server(script: Script) -> Iterator[str]:
    """Its URL, as `cyxnode gateway --local --from` takes it."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._reply("application/json", {"data": [{"id": MODEL, "max_model_len": CONTEXT}]})

        def do_POST(self) -> None:
            asked = json.loads(self.rfile.read(int(self.headers["content-length"])))
            said = script(asked.get("messages") or [{"role": "user", "content": asked.get("prompt", "")}])
            text = {"text": said} if "prompt" in asked else {"delta": {"content": said}}
            read = sum(len(turn["content"]) for turn in asked.get("messages", [])) // 4 + 1
            usage = {"prompt_tokens": read, "completion_tokens": len(said) // 4 + 1}
            self._reply("text/event-stream", {"choices": [{**text, "finish_reason": "stop"}], "usage": usage})

        def _reply(self, kind: str, told: dict[str, Any]) -> None:
            body = json.dumps(told).encode()
            body = b"data: " + body + b"\n\ndata: [DONE]\n\n" if kind == "text/event-stream" else body
            self.send_response(200)
            self.send_header("content-type", kind)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()
