"""The gateway's port: Hypercorn under trio."""

from __future__ import annotations

import errno
from typing import Any

import trio
from starlette.types import ASGIApp

from ..postponed import postponed
from ..protocol.errors import LocalError, first_error
from .limits import ANSWER_TAKEN_S

# hardly anybody speaks HTTP/2 without TLS, no WebSocket is served, and they would take 2.5 MB
_HTTP2 = "h2.events", "httpcore2._async.http2", "httpcore2._sync.http2", "hypercorn.protocol.h2"
with postponed((*_HTTP2, "hypercorn.protocol.ws_stream")):
    import httpcore2  # noqa: F401 -- that of the chain's client
    import hypercorn.trio.run
    from hypercorn.config import Config
    from hypercorn.events import Closed, Event, RawData
    from hypercorn.trio import serve
    from hypercorn.trio.tcp_server import TCPServer

KEPT_ALIVE_S = 60
_PART = 65_536  # bytes that are sent at a time


class Connection(TCPServer):
    """Hypercorn's, but it ends when the client has hung up. The library keeps it for KEPT_ALIVE_S longer, and programs
    that open one for each request would use up the files that a process may open.

    It is also closed where the client wants that with its answer. An application that listens for the end of the client
    hears of the answer's end first, and would interrupt the library on its way to do so."""

    async def protocol_send(self, event: Event) -> None:
        """A client that takes nothing for ANSWER_TAKEN_S is gone: the library would wait for it without end, and so
        would whoever stops the gateway."""
        with trio.CancelScope(shield=True):
            if not isinstance(event, RawData):
                return await super().protocol_send(event)
            async with self.send_lock:
                try:
                    for start in range(0, len(event.data), _PART):
                        with trio.fail_after(ANSWER_TAKEN_S):
                            await self.stream.send_all(memoryview(event.data)[start : start + _PART])
                except (trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError):
                    await trio.aclose_forcefully(self.stream)
                    await self.protocol.handle(Closed())

    async def _read_data(self) -> None:
        await super()._read_data()
        self._idle_timeout = trio.lowlevel.checkpoint  # type: ignore[method-assign]  # for an answer that ends later
        await self.idle_task.stop()


hypercorn.trio.run.TCPServer = Connection  # type: ignore[attr-defined]


async def serve_app(app: ASGIApp, host: str, port: int, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
    """Serve until cancelled; started with the URL. LocalError when the port is not to be had."""
    config = Config()
    config.bind = [f"[{host}]:{port}" if ":" in host else f"{host}:{port}"]
    config.loglevel = "ERROR"  # no request is ever logged: a path may hold what nobody else should read
    config.include_server_header = False
    config.keep_alive_timeout = KEPT_ALIVE_S
    try:
        async with trio.open_nursery() as nursery:
            (url,) = await nursery.start(serve, app, config)
            task_status.started(url)
    except* OSError as group:
        error = first_error(group)
        taken = isinstance(error, OSError) and error.errno == errno.EADDRINUSE
        cause = f"{port} is in use on {host}" if taken else f"cannot listen on {host}:{port}: {error}"
        raise LocalError(cause, field="listen", fix="choose another port; 0 takes any free one") from None
