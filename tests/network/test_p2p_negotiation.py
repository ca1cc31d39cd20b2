"""A request over libp2p does not wait for the negotiation of its protocol."""

from __future__ import annotations

from contextlib import suppress

import pytest
import trio

from cyxnode.p2p.addresses import parse_address
from cyxnode.p2p.limits.transport import REQUEST_MAX_BYTES
from cyxnode.protocol.errors import PeerUnreachable
from support.harness.patience import HANG_S
from support.network.transport_world import ECHO, SINK, echo, libp2p_world, pair


class HoldingProxy:
    """Forwards TCP connections, and holds back what the listener sends while `is_open` is not set."""

    def __init__(self, port):
        self.port = port
        self.is_open = trio.Event()
        self.is_open.set()

    async def forward(self, source, target, is_held):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                if is_held:
                    await self.is_open.wait()
                await target.send_all(data)

    async def serve(self, dialler):
        async with await trio.open_tcp_stream("127.0.0.1", self.port) as listener, trio.open_nursery() as nursery:
            nursery.start_soon(self.forward, dialler, listener, False)
            nursery.start_soon(self.forward, listener, dialler, True)


async def test_a_request_reaches_its_handler_before_the_peer_has_sent_anything():
    async with libp2p_world(fast=True) as world, trio.open_nursery() as nursery:
        near = await world.start(1)
        far = await world.start(2)
        address = far.addresses()[0]
        proxy = HoldingProxy(parse_address(address).port)
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, proxy.serve, listeners)
        await near.connect(address.replace(f"/tcp/{proxy.port}", f"/tcp/{listeners[0].socket.getsockname()[1]}"))

        async def open_proxy(peer, payload):
            proxy.is_open.set()
            return payload

        far.serve(ECHO, open_proxy)
        proxy.is_open = trio.Event()
        assert await near.request(far.node_id, ECHO, b"early", timeout_s=HANG_S) == b"early"
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    "payload", [b"", b"\n", bytes([len(ECHO) + 1]) + ECHO.encode() + b"\n", bytes(REQUEST_MAX_BYTES)], ids=len
)
async def test_the_payload_of_an_unsupported_request_reaches_no_other_handler(world, payload):
    near, far = await pair(world)
    payloads = []

    async def record(peer, request):
        payloads.append(request)
        return await echo(peer, request)

    far.serve(ECHO, record)
    with pytest.raises(PeerUnreachable) as error:
        await near.request(far.node_id, SINK, payload, timeout_s=HANG_S)
    assert "within" not in str(error.value)
    assert await near.request(far.node_id, ECHO, b"next", timeout_s=HANG_S) == b"next"
    assert payloads == [b"next"]
