"""Frozen peers, black-holed connections and restarted peers are detected, and communication resumes.

The processes, sockets and timeouts are real, so the first test takes as long as the keepalive timeout.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import trio

from cyxnode.p2p.limits.transport import CONNECTION_SILENCE_MAX_S, PING_INTERVAL_S
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import PeerUnreachable
from support.harness.patience import HANG_S, until

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from cyxnode.p2p.host.host import libp2p_id
    from cyxnode.p2p.transport import Libp2pTransport
    from support.network.gossip_world import Wire

pytestmark = pytest.mark.slow
PEER = """
import sys, trio
from cyxnode.p2p.host.host import libp2p_id
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope.identity import KeyPair

transport = Libp2pTransport(KeyPair(bytes([int(sys.argv[1])]) * 32))

async def hold(stream):
    await stream.send(b"first")
    await trio.sleep_forever()

async def lines(peer, _payload):
    return b"%d" % len(transport._network.connections.get(libp2p_id(peer), ()))

async def main():
    transport.serve_stream("/hold", hold)
    transport.serve("/lines", lines)
    async with transport.run():
        print(transport.addresses()[0], flush=True)
        await trio.sleep_forever()

trio.run(main)
"""


@contextmanager
def peer(number: int) -> Iterator[tuple[int, str]]:
    """Run a node in another process and yield its pid and address. `/lines` counts its connections to the caller."""
    command = [sys.executable, "-W", "ignore", "-c", PEER, str(number)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield process.pid, process.stdout.readline().strip()
        finally:
            process.kill()


async def remote_connection_count(transport: Any, node: Any) -> int:
    """Return the number of connections as the peer counts them, which may include dead ones."""
    return int(await transport.request(node, "/lines", b"", timeout_s=HANG_S))


async def one_line(transport: Any, node: Any) -> None:
    with trio.fail_after(HANG_S):
        while await remote_connection_count(transport, node) != 1:  # noqa: ASYNC110 -- it is another process's
            await trio.sleep(0.2)


@pytest.mark.long
async def test_hung_connections_time_out_and_are_reopened() -> None:
    with peer(2) as (frozen_pid, frozen_at), peer(3) as (_, swallowed_at), peer(4) as (_, healthy_at):
        async with Libp2pTransport(KeyPair(b"\1" * 32)).run() as me, trio.open_nursery() as nursery:
            wire = Wire(swallowed_at, lambda _passed: 65536)
            frozen = await me.connect(frozen_at)
            healthy = await me.connect(healthy_at)
            swallowed = await me.connect(await nursery.start(wire.serve))
            for node in (frozen, swallowed, healthy):
                assert await remote_connection_count(me, node) == 1
            steady = me._network.connections[libp2p_id(healthy)]
            original_connections = list(steady)
            open_streams = [await me.open_stream(node, "/hold") for node in (frozen, swallowed)]
            assert [await stream.receive() for stream in open_streams] == [b"first", b"first"]

            os.kill(frozen_pid, signal.SIGSTOP)
            wire.hold = trio.Event()
            began = trio.current_time()
            with pytest.raises(PeerUnreachable):
                await me.request(frozen, "/lines", b"", timeout_s=1)
            assert me.connected() == {frozen, swallowed, healthy}
            await until(lambda: me.connected() == {healthy})
            assert trio.current_time() - began > CONNECTION_SILENCE_MAX_S - PING_INTERVAL_S, "patience was owed"
            for stream in open_streams:
                with pytest.raises(PeerUnreachable), trio.fail_after(HANG_S):
                    await stream.receive()

            os.kill(frozen_pid, signal.SIGCONT)
            me.learn(swallowed, [swallowed_at])
            for node in (frozen, swallowed, healthy):
                await one_line(me, node)
            assert steady == original_connections and not original_connections[0].is_closed, (
                "the connection with the healthy one was never touched"
            )
            nursery.cancel_scope.cancel()


async def test_a_restarted_peer_is_served_while_its_old_connection_hangs() -> None:
    async def echo(_peer: object, payload: bytes) -> bytes:
        return payload

    async with Libp2pTransport(KeyPair(b"\1" * 32)).run() as me, trio.open_nursery() as nursery:
        wire = Wire(me.addresses()[0], lambda _passed: 65536)
        detour = await nursery.start(wire.serve)
        first = Libp2pTransport(KeyPair(b"\2" * 32))
        first.serve("/echo", echo)
        async with first.run():
            await first.connect(detour)
            open_stream = await me.open_stream(first.node_id, "/echo")  # A busy connection must not be preferred.
            assert await me.request(first.node_id, "/echo", b"1", timeout_s=HANG_S) == b"1"
            wire.hold = trio.Event()
            for end in (me, first):  # Data in flight keeps the proxy from noticing that either end closes.
                await trio.to_thread.run_sync(lambda: None)
                stale = end._network.connections[libp2p_id(first.node_id if end is me else me.node_id)][0]
                stale.muxed_conn.send_now(bytes(12))
        again = Libp2pTransport(KeyPair(b"\2" * 32))
        again.serve("/echo", echo)
        async with again.run():
            await again.connect(me.addresses()[0])
            await until(lambda: len(me._network.connections[libp2p_id(again.node_id)]) == 2)
            for _ in range(5):
                assert await me.request(again.node_id, "/echo", b"2", timeout_s=HANG_S) == b"2"
            assert not open_stream.broken
        nursery.cancel_scope.cancel()
