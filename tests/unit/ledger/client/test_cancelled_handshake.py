"""A request that is cancelled during its TLS handshake leaves no socket open."""

import httpx2
import trio

from cyxnode.ledger.client.http import HttpTransport


async def test_the_socket_is_closed_at_once(monkeypatch):
    streams = []
    open_tcp_stream = trio.open_tcp_stream

    async def open_recorded_stream(**options):
        streams.append(await open_tcp_stream(**options))
        return streams[-1]

    monkeypatch.setattr(trio, "open_tcp_stream", open_recorded_stream)
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    url = f"https://127.0.0.1:{listener.socket.getsockname()[1]}"
    async with listener, httpx2.AsyncHTTPTransport(verify=False) as pool:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(HttpTransport(pool, url).post, b"{}")
            server_stream = await listener.accept()
            assert await server_stream.receive_some()  # the client's first message of the handshake
            nursery.cancel_scope.cancel()
        async with server_stream, streams[0]:
            assert streams[0].socket.fileno() == -1
