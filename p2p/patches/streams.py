"""Patches for connections and streams: TCP, Noise, yamux and the swarm above them.

They keep an error on one stream from stopping the host, never leave an encrypted frame half written, and limit the
waiting time and the memory of each stream.
"""

from __future__ import annotations

import logging
import socket
import struct
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import structlog
import trio
from libp2p.host.basic_host import BasicHost
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.io.trio import TrioTCPStream
from libp2p.network import swarm as swarm_module
from libp2p.network.connection import swarm_connection as swarm_connection_module
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.swarm import Swarm
from libp2p.stream_muxer.exceptions import MuxedStreamError
from libp2p.stream_muxer.yamux import yamux
from libp2p.transport.tcp import tcp

from ...protocol.causes import shortened
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from ..limits.transport import CONNECTION_WRITE_TIMEOUT_S, MUXER_FRAME_MAX_BYTES, WINDOW_WAIT_S

if TYPE_CHECKING:
    from .attributes import Patches

_log = structlog.get_logger()
_CLOSED_POLL_S = 0.25


def contain_errors(patches: Patches) -> None:
    """Make an exception end only the stream or connection in which it occurs.

    In the library, an exception in a stream handler, a muxer or an identify exchange propagates out of `host.run()`, so
    one peer can stop the node. This can go when the library catches the errors of all three tasks.
    """
    serve_stream: Any = SwarmConn._handle_muxed_stream
    run_muxer: Any = yamux.Yamux.start
    identify: Any = BasicHost._identify_peer

    async def contained_stream(self: Any, stream: Any) -> None:
        await _run_contained("stream", self.muxed_conn.peer_id, lambda: serve_stream(self, stream), stream.reset)

    async def contained_muxer(self: Any) -> None:
        await _run_contained("connection", self.peer_id, lambda: run_muxer(self), self._cleanup_on_error)

    async def contained_identify(self: Any, peer_id: Any, *, reason: str) -> None:
        await _run_contained("identify", peer_id, lambda: identify(self, peer_id, reason=reason), _no_cleanup)

    patches.set(SwarmConn, "_handle_muxed_stream", contained_stream)
    patches.set(yamux.Yamux, "start", contained_muxer)
    patches.set(BasicHost, "_identify_peer", contained_identify)


async def _no_cleanup() -> None: ...


async def _run_contained(
    operation: str, peer: object, run: Callable[[], Awaitable[None]], clean_up: Callable[[], Awaitable[None]]
) -> None:
    try:
        await run()
    except Exception as error:
        # An error that concerns one peer must not stop the host.
        _log.warning("libp2p_contained", what=operation, peer=str(peer), cause=shortened(repr(error), 200))
        with suppress(Exception):
            await clean_up()


def shield_writes(patches: Patches) -> None:
    """Shield writes from cancellation, and close the connection if one cannot complete in time.

    In the library, a cancelled write can lose all or part of a frame that Noise has already encrypted, after which the
    peer cannot decrypt the connection. This can go when the library's writes are safe to cancel.
    """
    write: Any = TrioTCPStream.write

    async def whole_write(self: Any, data: bytes) -> None:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + CONNECTION_WRITE_TIMEOUT_S) as timeout_scope:
            await write(self, data)
        if timeout_scope.cancelled_caught:
            await trio.aclose_forcefully(self.stream)
            raise ConnectionClosedError("the peer stopped reading", transport="tcp")

    async def whole_frame(self: Any, data: bytes) -> None:
        async with self._write_lock:  # may be cancelled: nothing is encrypted yet
            with trio.CancelScope(shield=True):  # bounded by whole_write
                await self.secured_conn.write(data)
        await trio.lowlevel.checkpoint()

    patches.set(TrioTCPStream, "write", whole_write)
    patches.set(yamux.Yamux, "_write_frame", whole_frame)


def extend_window_wait(patches: Patches) -> None:
    """Let a sender wait up to WINDOW_WAIT_S for a paused reader, and wake it on a window update.

    The library polls a full window, and breaks the stream after a fixed 5 s. This can go when that timeout can be
    configured, and concurrent writes to one stream keep their frames apart.
    """

    def set_window(self: Any, value: int) -> None:
        has_grown = value > self.__dict__.get("_send_window", 0)
        self.__dict__["_send_window"] = value
        if has_grown and (event := self.__dict__.pop("_window_event", None)) is not None:
            event.set()

    async def write_with_backpressure(self: Any, data: bytes) -> None:
        # Two writers of one stream (gossip has them) must not mix the frames of their messages.
        async with self.__dict__.setdefault("_write_order", trio.Lock()):
            view = memoryview(data)
            sent = 0
            while sent < len(view):
                if self.send_closed or self.closed or self.conn.event_shutting_down.is_set():
                    raise MuxedStreamError("the stream is closed for sending")
                count = min(self.send_window, yamux.MAX_MESSAGE_SIZE - yamux.HEADER_SIZE, len(view) - sent)
                if count <= 0:
                    await _wait_for_window(self)
                    continue
                self.send_window -= count
                header = struct.pack(yamux.YAMUX_HEADER_FORMAT, 0, yamux.TYPE_DATA, 0, self.stream_id, count)
                await self.conn._write_frame(header + view[sent : sent + count])
                sent += count

    patches.set(yamux.YamuxStream, "send_window", property(lambda self: self.__dict__["_send_window"], set_window))
    patches.set(yamux.YamuxStream, "write", write_with_backpressure)


async def _wait_for_window(stream: Any) -> None:
    """Wait until the peer opens the window or the stream ends. Raises MuxedStreamError after WINDOW_WAIT_S."""
    with trio.move_on_after(WINDOW_WAIT_S):
        while stream.send_window <= 0:
            if stream.closed or stream.send_closed or stream.conn.event_shutting_down.is_set():
                return
            event = stream.__dict__.setdefault("_window_event", trio.Event())
            with trio.move_on_after(_CLOSED_POLL_S):  # nothing wakes us when the stream is reset
                await event.wait()
        return
    raise MuxedStreamError("the peer did not read in time")


def enforce_window(patches: Patches) -> None:
    """Break a stream if the peer overruns its window, and limit a frame, which is read before that check.

    The library only logs an overrun and keeps the data, so a peer can fill our memory. It also accepts frames of 16
    MiB. This can go when the library resets such a stream, and its frame limit can be configured.
    """

    def set_window(self: Any, value: int) -> None:
        self.__dict__["_recv_window"] = value
        if value < 0:
            _log.warning("window_overrun", peer=str(self.conn.peer_id), bytes=-value)
            self.conn.stream_buffers[self.stream_id].clear()
            self.closed = self.recv_closed = self.reset_received = True
            raise MuxedStreamError("the peer ignored the window")

    patches.set(yamux.YamuxStream, "recv_window", property(lambda self: self.__dict__["_recv_window"], set_window))
    patches.set(yamux, "MAX_WINDOW_SIZE", MUXER_FRAME_MAX_BYTES)


def discard_unread_data(patches: Patches) -> None:
    """Discard a stream's unread data when its handler ends or we reset it.

    The library keeps that data for a minute, or for the connection's lifetime if the peer never closes its side. This
    can go when the library frees the buffer in both cases.
    """
    serve_stream: Any = SwarmConn._handle_muxed_stream
    reset: Any = yamux.YamuxStream.reset

    async def forgetting_serve(self: Any, stream: Any) -> None:
        try:
            await serve_stream(self, stream)
        finally:
            await forget(stream)

    async def forgetting_reset(self: Any) -> None:
        try:
            await reset(self)
        finally:
            await forget(self)

    patches.set(SwarmConn, "_handle_muxed_stream", forgetting_serve)
    patches.set(yamux.YamuxStream, "reset", forgetting_reset)


async def forget(stream: Any) -> None:
    """Discard a muxed stream's buffered and future input. Data that we have sent still arrives."""
    connection = stream.conn
    stream_id = stream.stream_id
    with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
        async with connection.streams_lock:
            if connection.streams.get(stream_id) is stream:
                for table in (connection.streams, connection.stream_buffers, connection.stream_events):
                    table.pop(stream_id, None)


def close_sockets(patches: Patches) -> None:
    """Close the host's sockets however it stops, so that peers notice and its port becomes free.

    The library can leave them open until they are garbage-collected. This can go when a cancelled `Swarm.run` closes
    its listeners and connections.
    """
    run: Any = Swarm.run

    async def closing_run(self: Any) -> None:
        try:
            await run(self)
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
                for listener in list(self.listeners.values()):
                    with suppress(Exception):
                        await listener.close()
                for connection in [member for group in self.connections.values() for member in group]:
                    with suppress(Exception):
                        await connection.muxed_conn.secured_conn.close()

    patches.set(Swarm, "run", closing_run)


def remove_dial_delay(patches: Patches) -> None:
    """Remove the Happy Eyeballs delay of 250 ms.

    The library waits for it even if the first address has answered. This can go when a successful dial ends that wait.
    """
    patches.set(swarm_module, "_HAPPY_EYEBALLS_DELAY", 0.0)


def exclusive_port(patches: Patches) -> None:
    """Listen without SO_REUSEPORT, so that an occupied port is an error, and make IPv6 sockets IPv6-only.

    The library always sets SO_REUSEPORT for its hole punching, so two nodes could silently share one port. It leaves
    IPV6_V6ONLY to the system's default. This can go when a listener's socket options can be configured.
    """

    def reuse_address(sock: Any) -> None:
        if sys.platform != "win32":  # there it would let two processes have the port
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)

    patches.set(tcp, "_set_reuse_flags", reuse_address)


def quiet_logs(patches: Patches) -> None:
    """Redirect the library's logging to its own, disabled logger. cyxnode logs the relevant events itself.

    The library's `swarm_connection` module calls the functions of `logging` itself, which configure and fill the root
    logger of the user's program. This can go when that module uses a named logger.
    """
    logger = logging.getLogger("libp2p")
    patches.set(swarm_connection_module, "logging", logger)
    patches.set(logger, "disabled", True)
    patches.set(logger, "level", logging.CRITICAL + 1)
