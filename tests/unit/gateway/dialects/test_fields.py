"""Bodies are bounded in size and time, and no field is left out in silence."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
import trio
from starlette.requests import Request
from trio.testing import MockClock

from cyxnode.gateway.limits import GATEWAY_BODY_MAX_BYTES
from cyxnode.gateway.refusals import Refused
from cyxnode.gateway.routes.body import Body
from cyxnode.protocol.errors import LocalError


class RequestBody(msgspec.Struct):
    model: str
    count: int = 1


async def read(*parts: bytes, pause_s: float = 0) -> RequestBody:
    waiting = list(parts)

    async def receive() -> Any:
        await trio.sleep(pause_s)
        return {"type": "http.request", "body": waiting.pop(0), "more_body": bool(waiting)}

    request = Request({"type": "http", "method": "POST", "headers": []}, receive)
    return await Body(RequestBody, {"n": (1,)}, {"user"}).read(request)


async def test_known_fields_are_parsed() -> None:
    assert await read(b'{"model": "a", "n": 1,', b' "user": "x", "count": null}') == RequestBody("a")
    assert await read(b'{"model": "a", "n": 1.0, "count": 2e1}') == RequestBody("a", 20)


@pytest.mark.parametrize(
    ("body", "field"),
    [
        (b'{"model": "a", "n": 2}', "n"),
        (b'{"model": "a", "n": true}', "n"),
        (b'{"model": "a", "count": 1.5}', "count"),
        (b'{"model": "a", "count": 1e999}', "body"),
        (b'{"model": "a", "colour": 1}', "colour"),
        (b'{"model": "a", "count": "x"}', "count"),
        (b"{}", "body"),
        (b"[]", "body"),
        (b"{", "body"),
        (b"[" * 100_000, "body"),
        (b"\xff", "body"),
    ],
)
async def test_an_unsupported_field_is_refused_by_name(body: bytes, field: str) -> None:
    with pytest.raises(LocalError) as caught:
        await read(body)
    assert caught.value.field == field


async def test_a_body_is_limited_in_size_and_time(autojump_clock: MockClock) -> None:
    with pytest.raises(Refused, match="is larger than its limit of 1 MiB") as caught:
        await read(*[bytes(GATEWAY_BODY_MAX_BYTES // 4)] * 9)
    assert caught.value.status == 413
    with pytest.raises(Refused, match="was not received") as late:
        await read(*[b" "] * 99, pause_s=1)
    assert late.value.status == 408
