"""The HTTP server of every port that cyxnode opens: Hypercorn under trio, with limits on connections and time.

Hypercorn's own `serve` accepts any number of connections and waits for a slow client without end. So this module
accepts the connections itself, and hands each one to Hypercorn.
"""

from __future__ import annotations

import errno
import math
import socket
import ssl
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

import structlog
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.events import Closed, Event, RawData, Updated
from hypercorn.protocol.ws_stream import WSStream
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext

from ..protocol.bounded_dict import count_down
from ..protocol.causes import shortened
from ..protocol.errors import LocalError
from ..protocol.hosts import address_group

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Receive, Scope, Send

log = structlog.get_logger()
_SEND_BYTES = 65_536
_TLS_FIRST_BYTE = b"\x16"
_TLS_HANDSHAKE_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True)
class HttpLimits:
    """Limits on the connections, memory and time that clients can take from one server."""

    connections: float = math.inf  # further connections are closed immediately
    connections_per_address: float = math.inf  # clients on the server's own machine are exempt
    header_bytes: int = 16 * 1024
    idle_s: float = 60.0  # time allowed until the headers of the next request are complete
    request_s: float = math.inf  # time allowed from the headers to the end of the response, except for WebSockets
    send_s: float = 10.0  # time allowed for a client to read the next 64 kB
    keep_alive: bool = True
    websocket_message_bytes: int = 65_536


async def open_listeners(host: str, port: int, *, field: str) -> list[trio.SocketListener]:
    """Listen on a port, or on any free port if it is 0. Raises a LocalError that names `field`."""
    try:
        return list(await trio.open_tcp_listeners(port, host=host))
    except OSError as error:
        is_in_use = error.errno == errno.EADDRINUSE
        cause = (
            f"{port} is in use on {host}" if is_in_use else f"cannot listen on {host}:{port}: {error.strerror or error}"
        )
        raise LocalError(cause, field=field, fix="choose another port; 0 takes any free one") from None


async def listen_or_fall_back(host: str, port: int | None, usual_port: int) -> list[trio.SocketListener]:
    """Listen on the `port` that the user chose. Without one, take `usual_port`, or a free one if that is in use."""
    try:
        return await open_listeners(host, usual_port if port is None else port, field="port")
    except LocalError:
        if port is not None:
            raise
        return await open_listeners(host, 0, field="port")


def url_of(listeners: Sequence[trio.SocketListener]) -> str:
    host, port = listeners[0].socket.getsockname()[:2]
    return f"http://{f'[{host}]' if ':' in host else host}:{port}"


async def serve_asgi(
    app: ASGIApp, listeners: Sequence[trio.SocketListener], limits: HttpLimits, tls: ssl.SSLContext | None = None
) -> None:
    """Serve until cancelled, then close the listeners. A fault in `app` costs one connection, never the process.

    With `tls` the same port serves both HTTPS and HTTP, and `app` tells them apart by the request's scheme.
    """
    config = _config(limits)
    context = WorkerContext(None)
    connections = 0
    by_address = Counter[str]()

    async def handle(stream: trio.SocketStream) -> None:
        nonlocal connections
        if connections >= limits.connections:
            log.warning("too many HTTP connections", limit=limits.connections)
            return
        address = _remote_group(stream)
        if address and by_address[address] >= limits.connections_per_address:
            return
        connections += 1
        by_address[address] += 1
        try:
            secured = stream if tls is None else await _upgrade_if_tls(stream, tls)
            await _Connection(app, config, context, secured, limits).serve()
        except Exception as error:
            log.info("HTTP connection failed", cause=shortened(repr(error), 200))  # such as a request for a tunnel
        finally:
            connections -= 1
            count_down(by_address, address)

    await trio.serve_listeners(handle, list(listeners))


async def _upgrade_if_tls(stream: trio.SocketStream, tls: ssl.SSLContext) -> trio.abc.Stream:
    with trio.fail_after(_TLS_HANDSHAKE_TIMEOUT_S):
        if await stream.socket.recv(1, socket.MSG_PEEK) != _TLS_FIRST_BYTE:
            return stream
        secured = trio.SSLStream(stream, tls, server_side=True, https_compatible=True)
        await secured.do_handshake()
        return secured


def _remote_group(stream: trio.SocketStream) -> str:
    """Return the client's address group, or "" if the client is local or has disconnected."""
    try:
        remote = stream.socket.getpeername()[0]
        local = stream.socket.getsockname()[0]
        return "" if remote == local else address_group(remote)
    except (OSError, ValueError, IndexError):
        return ""


def _config(limits: HttpLimits) -> Config:
    config = Config()
    config.loglevel = "ERROR"  # requests are never logged: a path may hold a secret
    config.include_server_header = False
    config.h11_max_incomplete_size = config.h2_max_header_list_size = limits.header_bytes
    config.keep_alive_timeout = limits.idle_s
    config.keep_alive_max_requests = 2**62 if limits.keep_alive else 0
    config.websocket_max_message_size = limits.websocket_message_bytes
    if limits.connections < math.inf:
        config.h2_max_concurrent_streams = 1  # so that the limit on connections is one on requests, too
    return config


class _Connection(TCPServer):
    """Hypercorn's connection, with timeouts. It also ends as soon as the client has closed it: Hypercorn keeps it for
    the idle timeout, so clients that connect for each request would use up the process's file descriptors."""

    def __init__(
        self, app: ASGIApp, config: Config, context: WorkerContext, stream: trio.abc.Stream, limits: HttpLimits
    ) -> None:
        wrapped = ASGIWrapper(cast(Any, self._call_app))
        super().__init__(wrapped, config, context, cast(Any, {}), cast(Any, stream))
        self._asgi = app
        self._limits = limits
        self._scope = trio.CancelScope()

    async def serve(self) -> None:
        with self._scope:
            await self.run()

    async def protocol_send(self, event: Event) -> None:
        """Send an event with a timeout.

        The write is shielded, since an application that listens for the client's disconnect would cancel its own last
        write.
        """
        if isinstance(event, RawData) and not event.data:
            return  # the end of a response whose length was declared
        if isinstance(event, Updated):
            self._scope.deadline = math.inf if event.idle else trio.current_time() + self._limits.request_s
        with trio.CancelScope(shield=True):
            if not isinstance(event, RawData):
                return await super().protocol_send(event)
            async with self.send_lock:
                try:
                    for start in range(0, len(event.data), _SEND_BYTES):
                        with trio.fail_after(self._limits.send_s):
                            await self.stream.send_all(memoryview(event.data)[start : start + _SEND_BYTES])
                    if self._has_oversized_message():
                        self._scope.cancel()
                    return
                except (trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError):
                    await trio.aclose_forcefully(self.stream)
        await self.protocol.handle(Closed())

    def _has_oversized_message(self) -> bool:
        """Return whether a WebSocket message was too large. Hypercorn sends a close frame but keeps buffering it."""
        stream = getattr(self.protocol.protocol, "stream", None)
        return isinstance(stream, WSStream) and stream.buffer.length > stream.buffer.max_length

    async def _read_data(self) -> None:
        await super()._read_data()
        self._idle_timeout = trio.lowlevel.checkpoint  # type: ignore[method-assign]  # for a response that ends later
        await self.idle_task.stop()

    async def _call_app(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "websocket":
            self._scope.deadline = math.inf
            try:
                await self._asgi(scope, receive, send)
            finally:
                self._scope.deadline = trio.current_time() + self._limits.send_s  # in case its queue is still full
            return
        unread = any(name in (b"content-length", b"transfer-encoding") for name, _ in scope["headers"])

        async def receive_tracked() -> Message:
            nonlocal unread
            message = await receive()
            unread = unread and message.get("more_body", False)
            return message

        async def send_draining(message: Message) -> None:
            """Send a message while discarding any unread request body, which would block Hypercorn forever."""
            if not unread or message["type"] != "http.response.body" or message.get("more_body"):
                return await send(message)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_discard, receive)
                await send(message)
                nursery.cancel_scope.cancel()

        try:
            await self._asgi(scope, receive_tracked, send_draining)
        finally:
            is_cancelled = trio.current_effective_deadline() == -math.inf
            if is_cancelled:  # Otherwise Hypercorn answers 500, as if the application had failed.
                await trio.aclose_forcefully(self.stream)


async def _discard(receive: Receive) -> None:
    while True:
        await receive()
