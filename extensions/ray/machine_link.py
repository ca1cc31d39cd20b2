"""The node's connection to the agent on one machine: its heartbeat, and a stream for each request."""

from __future__ import annotations

import itertools
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path

import trio

from ...protocol.errors import SlotLost
from ...scheduler.wire.supervision import plain_nursery
from .channel import SlotChannel
from .limits import AGENT_START_MAX_S, HEARTBEAT_S, SILENCE_MAX_S
from .messages import NO_DIRECTIVES, Directives, MachineStatus, Request


class MachineLink:
    """The connection to one machine's agent.

    `connect` opens a new stream to the agent. `on_status` is called with each status, and with None once the machine is
    lost. `scratch` is the node's checkpoint folder, limited to `scratch_bytes`.
    """

    def __init__(
        self,
        host: str,
        connect: Callable[[], Awaitable[socket.socket]],
        on_status: Callable[[MachineLink, MachineStatus | None], None],
        scratch: Path,
        scratch_bytes: int | None = None,
    ) -> None:
        self.host = host
        self.scratch = scratch
        self.scratch_bytes = scratch_bytes
        self._connect = connect
        self._on_status = on_status
        self._directives = NO_DIRECTIVES
        self._changed = trio.Event()
        self._channels = set[SlotChannel]()
        self._session_ids = itertools.count()
        self.lost = ""
        """Why the machine is lost; empty until then."""

    async def run(self, first_stream: socket.socket) -> None:
        """Exchange directives and status reports until the machine is lost."""
        try:
            with self._open_channel(first_stream) as channel:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self._send_directives, channel)
                    with trio.move_on_after(AGENT_START_MAX_S) as timeout:
                        while True:
                            self._on_status(self, await channel.receive(MachineStatus))
                            timeout.deadline = trio.current_time() + SILENCE_MAX_S
                    self.lose(f"it has been silent for {SILENCE_MAX_S:g} s")
                    nursery.cancel_scope.cancel()
        except SlotLost as error:
            self.lose(str(error))
        finally:
            self.lose("the connection to Ray has ended")

    def lose(self, reason: str) -> None:
        """Mark the machine as lost. Its slots are removed before its requests fail, so no job is placed there again."""
        if not self.lost:
            self.lost = reason
            self._on_status(self, None)
            for channel in self._channels:
                channel.close()

    @asynccontextmanager
    async def request(self, request: Request) -> AsyncIterator[SlotChannel]:
        """Send a request on a new stream and yield its channel. Leaving the context cancels the request."""
        try:
            with self._open_channel(await self._connect()) as channel:
                await channel.send(request)
                yield channel
        except SlotLost as error:
            self.lose(str(error))
            raise SlotLost(f"machine {self.host} is lost: {self.lost}") from None

    @contextmanager
    def _open_channel(self, stream: socket.socket) -> Iterator[SlotChannel]:
        with SlotChannel(stream, self.scratch) as channel:
            if self.lost:
                raise SlotLost(self.lost)
            self._channels.add(channel)
            try:
                yield channel
            finally:
                self._channels.remove(channel)

    @contextmanager
    def session(self) -> Iterator[int]:
        """Allocate a session id for the duration of the context."""
        session = next(self._session_ids)
        try:
            yield session
        finally:
            self._set_directives(replace(self._directives, stopped=self._directives.stopped - {session}))

    @property
    def jobs(self) -> frozenset[bytes]:
        """The jobs for which the machine keeps checkpoints."""
        return self._directives.jobs

    def keep_checkpoints(self, job: bytes) -> None:
        self._set_directives(replace(self._directives, jobs=self.jobs | {job}))

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        self._set_directives(
            replace(self._directives, jobs=frozenset(job for job in self.jobs if not is_obsolete(job)))
        )

    def stop(self, session: int) -> None:
        self._set_directives(replace(self._directives, stopped=self._directives.stopped | {session}))

    def set_released(self, slot: str, is_released: bool) -> None:
        if is_released != (slot in self._directives.released):
            self._set_directives(replace(self._directives, released=self._directives.released ^ {slot}))

    def suspend(self, slot: str, suspended: bool) -> None:
        others = self._directives.suspended - {slot}
        self._set_directives(replace(self._directives, suspended=others | {slot} if suspended else others))

    def interrupt(self, slot: str) -> None:
        counts = self._directives.interrupted
        self._set_directives(replace(self._directives, interrupted=counts | {slot: counts.get(slot, 0) + 1}))

    def prepare(self) -> None:
        self._set_directives(replace(self._directives, prepared=self._directives.prepared + 1))

    def _set_directives(self, directives: Directives) -> None:
        if directives != self._directives:
            self._directives = directives
            self._changed.set()

    async def _send_directives(self, channel: SlotChannel) -> None:
        while True:
            self._changed = trio.Event()
            await channel.send(self._directives)
            with trio.move_on_after(HEARTBEAT_S):
                await self._changed.wait()
