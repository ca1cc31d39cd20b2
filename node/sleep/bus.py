"""Calls logind and GNOME's session manager over D-Bus. Every failure is a BusError."""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Literal

import trio
from jeepney import DBusAddress, HeaderFields, MatchRule, MessageType, message_bus, new_method_call
from jeepney.io.common import RouterClosed
from jeepney.io.trio import open_dbus_connection

from ...protocol.errors import TransientError

LOGIND = DBusAddress("/org/freedesktop/login1", "org.freedesktop.login1", "org.freedesktop.login1.Manager")
GNOME_SESSION = DBusAddress("/org/gnome/SessionManager", "org.gnome.SessionManager", "org.gnome.SessionManager")
GNOME_INHIBIT_SUSPEND = 4
CALL_TIMEOUT_S = 25.0  # the default of D-Bus
CONNECT_TIMEOUT_S = 5.0
RETRY_S = 60.0  # the interval between attempts to reach a service or to get a refused lock
SIGNALS_MAX = 16
_REFUSALS = ("AccessDenied", "InteractiveAuthorizationRequired")
# jeepney raises KeyError for a missing address, and ValueError or RuntimeError for an invalid one.
_FAILURES = (OSError, KeyError, ValueError, RuntimeError, RouterClosed, trio.EndOfChannel, trio.BrokenResourceError)


class BusError(TransientError):
    """The bus or the service does not exist or does not answer."""


class BusRefusal(BusError):
    """The system's policy does not allow this call."""


@contextmanager
def _translated_errors() -> Iterator[None]:
    try:
        yield
    except (*_FAILURES, trio.TooSlowError, ExceptionGroup) as error:
        raise BusError(repr(error)) from None


class Bus:
    """A connection to a message bus, for one task."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._sleep_signals = deque[bool](maxlen=SIGNALS_MAX)

    @asynccontextmanager
    async def logind_lock(self, what: str, why: str, mode: Literal["block", "delay"]) -> AsyncIterator[None]:
        """Hold an inhibitor lock. It is a file descriptor, so it also ends when the process is killed."""
        (descriptor,) = await self._call(new_method_call(LOGIND, "Inhibit", "ssss", (what, "cyxnode", why, mode)))
        with descriptor:
            os.set_inheritable(descriptor.fileno(), False)
            yield

    async def inhibit_gnome(self, why: str) -> None:
        """Stop GNOME's automatic suspend until this connection closes. The screen still locks."""
        await self._call(new_method_call(GNOME_SESSION, "Inhibit", "susu", ("cyxnode", 0, why, GNOME_INHIBIT_SUSPEND)))

    async def subscribe_to_sleep(self) -> None:
        rule = MatchRule(type="signal", sender=LOGIND.bus_name, interface=LOGIND.interface, member="PrepareForSleep")
        await self._call(message_bus.AddMatch(rule))

    async def wait_until(self, *, is_sleeping: bool) -> None:
        """Wait until logind announces that the machine is about to sleep, or that it has woken up."""
        with _translated_errors():
            while True:
                if not self._sleep_signals:
                    await self._receive()
                elif self._sleep_signals.popleft() == is_sleeping:
                    return

    async def _call(self, request: Any) -> Any:
        serial = next(self._connection.outgoing_serial)
        with _translated_errors(), trio.fail_after(CALL_TIMEOUT_S):
            await self._connection.send(request, serial=serial)
            reply = await self._receive()
            while reply.header.fields.get(HeaderFields.reply_serial) != serial:
                reply = await self._receive()
        if reply.header.message_type is MessageType.error:
            name = reply.header.fields[HeaderFields.error_name]
            raise BusRefusal(name) if name.endswith(_REFUSALS) else BusError(name)
        return reply.body

    async def _receive(self) -> Any:
        message = await self._connection.receive()
        fields = message.header.fields
        # Any local user can address a signal to us, but the bus forwards only logind's broadcasts.
        if fields.get(HeaderFields.member) == "PrepareForSleep" and HeaderFields.destination not in fields:
            self._sleep_signals.append(message.body == (True,))
        return message


@asynccontextmanager
async def open_bus(name: Literal["SYSTEM", "SESSION"]) -> AsyncIterator[Bus]:
    """Connect to the system's or the user's bus, at the address in the standard environment variable."""
    if sys.platform != "linux":
        raise BusError("this system has no logind")
    # jeepney leaks its socket if it is cancelled while it connects.
    with _translated_errors(), trio.fail_after(CONNECT_TIMEOUT_S) as scope:
        scope.shield = True
        connection = await open_dbus_connection(name, enable_fds=True)
    async with connection:
        try:
            yield Bus(connection)
        finally:
            for descriptor in connection.parser.fds:  # A cancelled call may have received its lock.
                descriptor.close()
