"""The Ray actor that holds a machine's reservation, starts the agent there, and carries byte streams to it.

This module is sent to the machines by value and imports only the standard library. So a machine with another cyxnode,
or with none, can still say what is wrong.
"""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import tempfile
from contextlib import suppress

TRANSFER_BYTES = 4 * 1024**2  # in one Ray call
_REASON_BYTES = 2_000


class CyxnodeMachine:
    """The actor on one machine, which Ray's dashboard shows under this name.

    The agent receives its streams over a socket on its standard input. When the actor dies, that socket closes and the
    agent ends its workers.
    """

    def __init__(self) -> None:
        self._control, self._agents_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._streams: dict[int, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 -- for as long as the actor lives

    async def scheduled(self) -> None:
        """Do nothing. The call completes once Ray has granted the actor's resources."""

    async def start(self, arguments: tuple[str, ...]) -> bool:
        """Start the agent, and return whether it opened its slots."""
        with self._agents_end:
            agent = subprocess.Popen(  # noqa: ASYNC220 -- it returns at once
                [sys.executable, *arguments],
                stdin=self._agents_end.fileno(),
                stderr=self._errors,
                start_new_session=True,
            )
        await asyncio.to_thread(agent.wait)  # until it has forked
        return bool(await asyncio.to_thread(self._control.recv, 1))

    async def last_error(self) -> str:
        """Return the last line of the agent's standard error."""
        size = os.fstat(self._errors.fileno()).st_size
        tail = os.pread(self._errors.fileno(), _REASON_BYTES, max(0, size - _REASON_BYTES))
        return tail.decode(errors="replace").strip().rpartition("\n")[2]

    async def open(self, stream: int) -> None:
        actor_end, agent_end = socket.socketpair()
        with agent_end, suppress(OSError):  # without an agent the stream ends at once
            socket.send_fds(self._control, [b"s"], [agent_end.fileno()])
        self._streams[stream] = await asyncio.open_unix_connection(sock=actor_end, limit=TRANSFER_BYTES)

    async def send(self, stream: int, data: bytes) -> None:
        with suppress(KeyError, OSError):
            writer = self._streams[stream][1]
            await writer.drain()
            writer.write(data)

    async def receive(self, stream: int) -> bytes:
        """Wait for data and return it, or empty bytes at the end of the stream."""
        with suppress(KeyError, OSError):
            return await self._streams[stream][0].read(TRANSFER_BYTES)
        return b""

    async def close(self, stream: int) -> None:
        self._streams.pop(stream)[1].transport.abort()
