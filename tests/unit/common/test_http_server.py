"""The limits of the HTTP server that all ports share."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio
from starlette.responses import PlainTextResponse

from cyxnode.common.http_server import HttpLimits, open_listeners, serve_asgi
from support.harness.patience import HANG_S

GET = b"GET / HTTP/1.1\r\nhost: here\r\nconnection: close\r\n\r\n"


async def app(scope, receive, send):
    """An ASGI app that never reads the request body."""
    if scope["path"] == "/stuck":
        await trio.sleep_forever()
    await trio.sleep(0.05 if scope["method"] == "POST" else 0)
    await PlainTextResponse("well")(scope, receive, send)


async def exchange(port, request):
    """Send a request, and return all bytes received until the server closes the connection."""
    response = b""
    with trio.fail_after(HANG_S), suppress(trio.BrokenResourceError):
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(request)
            async for part in stream:
                response += part
    return response


async def started(nursery, **limits):
    listeners = await open_listeners("127.0.0.1", 0, field="port")
    nursery.start_soon(serve_asgi, app, listeners, HttpLimits(connections=1, **limits))
    return listeners[0].socket.getsockname()[1]


async def served_again(port):
    with trio.fail_after(HANG_S):
        while not (response := await exchange(port, GET)):  # noqa: ASYNC110 -- the server has no event
            await trio.sleep(0.01)
    return response.endswith(b"well")


async def test_connections_beyond_the_limit_are_closed(nursery):
    port = await started(nursery)
    async with await trio.open_tcp_stream("127.0.0.1", port) as first:
        await first.send_all(b"GET / HTTP/1.1\r\nhost: here\r\n\r\n")
        assert await first.receive_some()
        assert await exchange(port, GET) == b""
    assert await served_again(port)


@pytest.mark.parametrize(
    ("limits", "sent"),
    [
        ({"idle_s": 0.2}, b"GET / HTTP/1.1\r\nhost: he"),
        ({"request_s": 0.2}, b"GET /stuck HTTP/1.1\r\nhost: here\r\n\r\n"),
        ({}, b"POST / HTTP/1.1\r\nhost: here\r\ntransfer-encoding: chunked\r\n\r\n" + b"1\r\nx\r\n" * 100),
    ],
    ids=["slow headers", "slow response", "unread body"],
)
async def test_a_request_that_does_not_end_gives_its_connection_back(nursery, limits, sent):
    port = await started(nursery, **limits)
    await exchange(port, sent)
    assert await served_again(port)


async def test_a_server_that_stops_closes_an_unanswered_request_and_reports_no_internal_error(nursery):
    server_scope = trio.CancelScope()

    async def stopping_app(scope, receive, send):
        server_scope.cancel()
        await trio.sleep_forever()

    async def serve():
        with server_scope:
            await serve_asgi(stopping_app, listeners, HttpLimits())

    listeners = await open_listeners("127.0.0.1", 0, field="port")
    nursery.start_soon(serve)
    assert await exchange(listeners[0].socket.getsockname()[1], GET) == b""
