"""Measures a blob's download against plain TCP, on a line with a round trip of 50 ms and 400 Mbit/s.

The blob has 256 MiB and goes from disk to disk, encrypted and with every chunk's hash checked. Plain TCP sends as many
bytes from memory. Both are timed from the request on an open connection, and the best of three rounds counts.

The line is a proxy in the sender's process. It loses nothing, and TCP's congestion control does not see its delay, so
plain TCP reaches the full bandwidth at once. These are wall-clock times, and they need one free core for each side.
"""

from __future__ import annotations

import logging
import multiprocessing
import os
import tempfile
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

import structlog
import trio

from cyxnode.client.world import SystemClock
from cyxnode.p2p.store.store import file_store
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.scheduler.data.service import DataService
from cyxnode.scheduler.wire.wire import Wire
from support.market.data_world import JOB, LATER_MS, MIB
from support.network.long_line import serve_line
from support.network.transport_world import key

ROUND_TRIP_S = 0.05
BYTES_PER_S = 50_000_000
BLOB_MIB = 256
ROUNDS = 3
SENDER = key(1)
RECEIVER = key(2)


def measure() -> dict[str, float]:
    context = multiprocessing.get_context("spawn")
    reader, writer = context.Pipe(duplex=False)
    with tempfile.TemporaryDirectory() as folder:
        sender = context.Process(target=trio.run, args=(_send, Path(folder, "sender"), writer))
        sender.start()
        writer.close()
        try:
            blob_s, tcp_s = trio.run(_receive, Path(folder, "receiver"), *reader.recv())
        finally:
            sender.kill()
            sender.join()
    size_mb = BLOB_MIB * MIB / 1e6
    return {"blob_of_tcp": tcp_s / blob_s, "blob_mb_per_s": size_mb / blob_s, "tcp_mb_per_s": size_mb / tcp_s}


def _data_service(transport: Libp2pTransport, key_pair, folder: Path) -> DataService:
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
    clock = SystemClock()
    return DataService(Wire(transport, key_pair, bytes(32), clock), file_store(folder, 2**30, clock))


async def _send(folder: Path, pipe: Connection) -> None:
    async def send_plain(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        for _ in range(BLOB_MIB):
            await stream.send_all(bytes(MIB))

    async with Libp2pTransport(SENDER).run() as transport, trio.open_nursery() as nursery:
        service = _data_service(transport, SENDER, folder)
        service.start()
        cid = await service.store.put((os.urandom(MIB) for _ in range(BLOB_MIB)), until_ms=LATER_MS)
        service.grant(cid, {RECEIVER.node_id}, job=JOB, until_ms=LATER_MS)
        (listener,) = await nursery.start(partial(trio.serve_tcp, send_plain, 0, host="127.0.0.1"))
        blob_port = await nursery.start(serve_line, transport.port, ROUND_TRIP_S, BYTES_PER_S)
        tcp_port = await nursery.start(serve_line, listener.socket.getsockname()[1], ROUND_TRIP_S, BYTES_PER_S)
        pipe.send((cid, transport.addresses()[0].replace(f"/{transport.port}/", f"/{blob_port}/"), tcp_port))


async def _receive(folder: Path, cid: str, address: str, tcp_port: int) -> tuple[float, float]:
    blob_times_s = []
    tcp_times_s = []
    async with Libp2pTransport(RECEIVER).run() as transport:
        await transport.connect(address)
        for number in range(ROUNDS):
            service = _data_service(transport, RECEIVER, folder / str(number))
            start_s = trio.current_time()
            await service.bring(cid, [SENDER.node_id], job=JOB)
            blob_times_s.append(trio.current_time() - start_s)
            async with await trio.open_tcp_stream("127.0.0.1", tcp_port) as stream:
                start_s = trio.current_time()
                await stream.send_all(b"?")
                while await stream.receive_some(MIB):
                    pass
                tcp_times_s.append(trio.current_time() - start_s)
    return min(blob_times_s), min(tcp_times_s)
