"""A TCP proxy on loopback that imitates a long-distance link: it adds delay and limits bandwidth, without loss."""

from __future__ import annotations

import math
from contextlib import suppress

import trio

QUEUE_S = 0.05  # how much data the line accepts ahead of its bandwidth, as a router's buffer does


async def serve_line(port: int, round_trip_s: float, bytes_per_s: float, task_status=trio.TASK_STATUS_IGNORED) -> None:
    """Forward connections to `port` until cancelled. The task starts with the port on which the line listens."""

    async def send(source: trio.SocketStream, packets: trio.MemorySendChannel) -> None:
        sent_at_s = -math.inf
        with packets, suppress(trio.BrokenResourceError):
            while data := await source.receive_some(256 * 1024):
                sent_at_s = max(sent_at_s, trio.current_time()) + len(data) / bytes_per_s
                packets.send_nowait((sent_at_s + round_trip_s / 2, data))
                await trio.sleep_until(sent_at_s - QUEUE_S)

    async def deliver(packets: trio.MemoryReceiveChannel, target: trio.SocketStream) -> None:
        with packets, suppress(trio.BrokenResourceError):
            async for due_s, data in packets:
                await trio.sleep_until(due_s)
                await target.send_all(data)
            await target.send_eof()

    async def serve(near: trio.SocketStream) -> None:
        async with await trio.open_tcp_stream("127.0.0.1", port) as far, trio.open_nursery() as nursery:
            for source, target in ((near, far), (far, near)):
                sender, receiver = trio.open_memory_channel(math.inf)
                nursery.start_soon(send, source, sender)
                nursery.start_soon(deliver, receiver, target)

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    task_status.started(listeners[0].socket.getsockname()[1])
    await trio.serve_listeners(serve, listeners)
