"""Tests the gateway's HTTP server."""

from __future__ import annotations

import gc

import pytest
import trio
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.routing import Mount, Route
from starlette.types import Receive, Scope, Send

from cyxnode.gateway.server import serve_app
from cyxnode.protocol.errors import LocalError
from support.harness.patience import HANG_S


async def _answer(_: Request) -> PlainTextResponse:
    return PlainTextResponse("well")


async def test_a_disconnect_after_a_response_leaks_no_task(nursery: trio.Nursery) -> None:
    url = await nursery.start(serve_app, Starlette(routes=[Route("/", _answer)]), "127.0.0.1", 0)
    tasks = trio.lowlevel.current_statistics().tasks_living
    client = await trio.open_tcp_stream("127.0.0.1", int(url.rpartition(":")[2]))
    response = b""
    await client.send_all(b"GET / HTTP/1.1\r\nhost: here\r\n\r\n")
    while not response.endswith(b"well"):
        response += await client.receive_some()
    await trio.sleep(0.02)  # the server waits for another request
    await client.aclose()
    with trio.fail_after(HANG_S):
        while trio.lowlevel.current_statistics().tasks_living > tasks:  # noqa: ASYNC110 -- they are the library's
            await trio.sleep(0.01)
    nursery.cancel_scope.cancel()


class _Listening:
    """An application that cancels its work when the client disconnects."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def leave() -> None:
            while (await receive())["type"] != "http.disconnect":
                pass
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(leave)
            await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"4")]})
            await send({"type": "http.response.body", "body": b"well"})


async def test_connection_close_still_delivers_the_whole_response(nursery: trio.Nursery) -> None:
    url = await nursery.start(serve_app, Starlette(routes=[Mount("/", _Listening())]), "127.0.0.1", 0)
    async with await trio.open_tcp_stream("127.0.0.1", int(url.rpartition(":")[2])) as client:
        await client.send_all(b"GET / HTTP/1.1\r\nhost: here\r\nconnection: close\r\n\r\n")
        with trio.fail_after(HANG_S):
            assert b"".join([part async for part in client]).endswith(b"well")
    nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_client_that_does_not_read_cannot_block_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cyxnode.gateway.server.SEND_TIMEOUT_S", 0.1)

    async def much(_: Request) -> PlainTextResponse:
        return PlainTextResponse("x" * 2**26)

    async with trio.open_nursery() as nursery:
        url = await nursery.start(serve_app, Starlette(routes=[Route("/", much)]), "127.0.0.1", 0)
        client = await trio.open_tcp_stream("127.0.0.1", int(url.rpartition(":")[2]))
        await client.send_all(b"GET / HTTP/1.1\r\nhost: here\r\n\r\n")
        assert await client.receive_some(1)
        nursery.cancel_scope.cancel()
    await client.aclose()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # Hypercorn closes no socket then
async def test_a_port_that_is_taken_is_named(nursery: trio.Nursery) -> None:
    url = await nursery.start(serve_app, Starlette(), "127.0.0.1", 0)
    port = int(url.rpartition(":")[2])
    with pytest.raises(LocalError, match=f"listen: {port} is in use on 127.0.0.1"):
        await serve_app(Starlette(), "127.0.0.1", port)
    gc.collect()
    nursery.cancel_scope.cancel()
