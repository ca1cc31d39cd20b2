"""Serves Solana's pub/sub API over WebSockets.

`subscriptions.py` implements the subscriptions themselves. Clients expect it on the RPC port plus one, and upgrades on
the RPC port reach the same server. A reader that falls behind is disconnected with a reason. Web pages of other sites
are refused.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import structlog
import trio
from hypercorn.utils import UnexpectedMessageError
from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse
from starlette.types import Receive, Scope, Send

from ...common.http_server import serve_asgi
from ...protocol.callers import refusal_reason
from ..limits import OUTBOX_MESSAGES_MAX, SOCKETS_MAX
from .http import Durable, answer, http_limits
from .outbox import Outbox
from .subscriptions import Subscriber, SubscriptionRegistry

if TYPE_CHECKING:
    from trio_typing import TaskStatus

_log = structlog.get_logger()
_POLICY_VIOLATION = 1008
_SERVICE_RESTART = 1012
_TOO_SLOW = f"too slow: more than {OUTBOX_MESSAGES_MAX} messages were waiting"


@dataclass(slots=True)
class PubSubServer:
    """Handles WebSocket connections.

    It awaits `durable` before sending anything, and closes a connection when `outage` returns.
    """

    subscriptions: SubscriptionRegistry
    durable: Durable
    outage: Callable[[], Awaitable[None]]
    _sockets: int = field(default=0, init=False)

    async def handler(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one ASGI connection."""
        headers = Headers(scope=scope)
        if reason := refusal_reason(headers.get("host", ""), headers.get("origin", "")):
            return await PlainTextResponse(f"{reason}\n", 403)(scope, receive, send)
        if scope["type"] != "websocket":
            text = "this port serves websockets only\n"
            upgrade = {"upgrade": "websocket", "connection": "close"}
            return await PlainTextResponse(text, 426, upgrade)(scope, receive, send)
        await receive()
        await send({"type": "websocket.accept"})
        if self._sockets >= SOCKETS_MAX:
            _log.warning("chain.too_many_websockets", limit=SOCKETS_MAX)
            return await _close(send, _POLICY_VIOLATION, f"more than {SOCKETS_MAX} websockets")
        self._sockets += 1
        try:
            await self._serve_connection(receive, send)
        finally:
            self._sockets -= 1

    async def _serve_connection(self, receive: Receive, send: Send) -> None:
        outbox = Outbox()
        subscriber = Subscriber(self.subscriptions, outbox.put)

        async def notify() -> None:
            """Send the queued messages. The HTTP server disconnects a client that stops reading entirely."""
            while (message := await outbox.take()) is not None:
                await self.durable()
                await send({"type": "websocket.send", "text": message.decode()})
            _log.warning("chain.websocket_too_slow")
            await _close(send, _POLICY_VIOLATION, _TOO_SLOW)
            nursery.cancel_scope.cancel()

        async def close_at_outage() -> None:
            await self.outage()
            await _close(send, _SERVICE_RESTART, "the node restarts")
            nursery.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(notify)
                nursery.start_soon(close_at_outage)
                while (event := await receive())["type"] == "websocket.receive":
                    if reply := answer(subscriber.call, event.get("bytes") or (event.get("text") or "").encode()):
                        outbox.put(reply)
                nursery.cancel_scope.cancel()
        except* UnexpectedMessageError:
            pass  # a notification was due while the socket was being closed
        finally:
            subscriber.close()


async def serve_pubsub(
    subscriptions: SubscriptionRegistry,
    listeners: Sequence[trio.SocketListener],
    durable: Durable = trio.lowlevel.checkpoint,
    outage: Callable[[], Awaitable[None]] = trio.sleep_forever,
    *,
    task_status: TaskStatus[PubSubServer] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve WebSockets until cancelled. `task_status` gets the server, whose `handler` other ports can use too."""
    server = PubSubServer(subscriptions, durable, outage)
    task_status.started(server)
    await serve_asgi(server.handler, listeners, http_limits())


async def _close(send: Send, code: int, reason: str) -> None:
    await send({"type": "websocket.close", "code": code, "reason": reason})
