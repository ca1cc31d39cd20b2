"""In-process requests to the gateway's application, for the lines of an already authenticated batch."""

from __future__ import annotations

from typing import Any

import msgspec
import trio
from starlette.types import ASGIApp

from ..auth.keys import Key
from ..dialects.notices import NOTICE_HEADERS


async def post_internally(app: ASGIApp, key: Key, path: str, body: bytes) -> tuple[int, bytes, str]:
    """Post a non-streaming request to `app`, and return the response's status, body and receipt ids."""
    unsent = [body]
    status = 500
    parts = list[bytes]()
    headers = dict[bytes, bytes]()

    async def receive() -> dict[str, Any]:
        if not unsent:
            await trio.sleep_forever()
        return {"type": "http.request", "body": unsent.pop(), "more_body": False}

    async def send(message: Any) -> None:
        nonlocal status
        status = message.get("status", status)
        headers.update(message.get("headers", ()))
        parts.append(message.get("body", b""))

    scope: dict[str, Any] = {
        "type": "http",
        "http_version": "1.1",
        "method": "POST",
        "scheme": "http",
        "path": path,
        "root_path": "",
        "query_string": b"",
        "headers": [],
        "client": None,
        "server": None,
        "key": key,
    }
    await app(scope, receive, send)
    content = b"".join(parts)
    notices = {name: value.decode() for name in NOTICE_HEADERS if (value := headers.get(name.encode()))}
    if notices:  # The lines of a batch's output have no headers.
        content = msgspec.json.encode(msgspec.json.decode(content) | {"x_cyxnode_headers": notices})
    return status, content, headers.get(b"x-cyxnode-receipt", b"").decode()
