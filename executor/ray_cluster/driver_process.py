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
        """Our end of the stream that a command asks for. Raises SlotLost when the driver is gone."""
        ours, theirs = socket.socketpair()
        rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, theirs.fileno().to_bytes(4, sys.byteorder)
        try:
            async with self._sending:
                await self._control.sendmsg([msgspec.msgpack.encode(command)], [rights])
        except BaseException as error:
            ours.close()
            if isinstance(error, OSError | trio.ClosedResourceError):
                raise SlotLost("the connection to Ray has ended") from None
            raise
        finally:
            theirs.close()
        return ours

    async def next_event(self) -> MachineList | AgentFailed:
        """Raises TransientError when the driver has ended."""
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
    """Raises TransientError when nothing listens at the address, which Ray itself would retry for minutes."""
    if address != "auto":
        await _probe(address)
    ours, theirs = trio.socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours:
        with theirs:
            process = await trio.lowlevel.open_process(
                [sys.executable, "-P", "-m", "cyxnode.executor.ray_cluster.driver", address],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env=os.environ | _ENVIRONMENT,
                start_new_session=True,  # Ctrl-C reaches the node alone, which first claims the work in hand
            )
        try:
            yield DriverProcess(ours)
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
