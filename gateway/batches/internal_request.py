"""A request from inside of the gateway: it was authenticated with the one that brought it."""

from __future__ import annotations

from typing import Any

import trio
from starlette.types import ASGIApp

from ..auth.keys import Key


async def ask(app: ASGIApp, key: Key, path: str, body: bytes) -> tuple[int, bytes, str]:
    """Status, body and the ids of its receipts, for an answer that is not streamed."""
    waiting, status, parts, headers = [body], 500, list[bytes](), dict[bytes, bytes]()

    async def receive() -> dict[str, Any]:
        if not waiting:
            await trio.sleep_forever()
        return {"type": "http.request", "body": waiting.pop(), "more_body": False}

    async def send(message: Any) -> None:
        nonlocal status
        status = message.get("status", status)
        headers.update(message.get("headers", ()))
        parts.append(message.get("body", b""))

    scope: dict[str, Any] = {
        "type": "http", "http_version": "1.1", "method": "POST", "scheme": "http", "path": path, "root_path": "",
        "query_string": b"", "headers": [], "client": None, "server": None, "key": key,
    }  # fmt: skip
    await app(scope, receive, send)
    return status, b"".join(parts), headers.get(b"x-cyxnode-receipt", b"").decode()
