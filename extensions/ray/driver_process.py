"""The node's end of its Ray driver process."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import trio

from ...protocol.errors import SlotLost, TransientError
from .control import AgentFailed, ConnectFailed, DriverCommand, DriverEvent, MachineList
from .limits import CONTROL_MAX_BYTES, PROBE_MAX_S

_ENVIRONMENT = {"RAY_USAGE_STATS_ENABLED": "0"}


class DriverProcess:
    def __init__(self, control: trio.socket.SocketType) -> None:
        self._control = control
        self._sending = trio.Lock()

    async def connect(self, command: DriverCommand) -> socket.socket:
        """Send a command, and return the node's end of the stream that it opens.

        Raises SlotLost if the driver is gone.
        """
        node_end, driver_end = socket.socketpair()
        rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, driver_end.fileno().to_bytes(4, sys.byteorder)
        try:
            async with self._sending:
                await self._control.sendmsg([msgspec.msgpack.encode(command)], [rights])
        except BaseException as error:
            node_end.close()
            if isinstance(error, OSError | trio.ClosedResourceError):
                raise SlotLost("the connection to Ray has ended") from None
            raise
        finally:
            driver_end.close()
        return node_end

    async def next_event(self) -> MachineList | AgentFailed:
        """Wait for the driver's next event. Raises TransientError if the driver has ended."""
        try:
            raw = await self._control.recv(CONTROL_MAX_BYTES)
        except OSError:
            raw = b""
        if not raw:
            raise TransientError("the Ray driver has exited, as it does when this machine's raylet or the head stops")
        event: DriverEvent = msgspec.msgpack.decode(raw, type=DriverEvent)
        if isinstance(event, ConnectFailed):
            raise TransientError(event.reason)
        return event


@asynccontextmanager
async def open_driver(address: str) -> AsyncIterator[DriverProcess]:
    """Start a driver process.

    Raises TransientError if nothing listens at `address`, which Ray would retry for minutes.
    """
    if address != "auto":
        await _probe(address)
    node_end, driver_end = trio.socket.socketpair(type=socket.SOCK_SEQPACKET)
    with node_end:
        with driver_end:
            process = await trio.lowlevel.open_process(
                [sys.executable, "-P", "-m", "cyxnode.extensions.ray.driver", address],
                stdin=driver_end.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=os.environ | _ENVIRONMENT,
                start_new_session=True,  # Ctrl-C reaches only the node, which first claims its current work
            )
        try:
            yield DriverProcess(node_end)
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()


async def _probe(address: str) -> None:
    host, _, port = address.rpartition(":")
    try:
        with trio.fail_after(PROBE_MAX_S):
            await (await trio.open_tcp_stream(host.strip("[]"), int(port))).aclose()
    except (OSError, UnicodeError, trio.TooSlowError):
        raise TransientError("no Ray head answers there") from None
