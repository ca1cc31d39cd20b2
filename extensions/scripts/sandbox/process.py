"""A bubblewrap process whose program exchanges JSON messages and file descriptors with the node."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from typing import Any

import psutil
import trio

from ....executor.sandbox.descriptors import memfd_create
from .inside import MESSAGE_MAX_BYTES

_DESCRIPTORS_MAX = 3  # per message
_EXIT_POLL_S = 0.002
_SYSTEMD_VARIABLES = ("PATH", "XDG_RUNTIME_DIR", "DBUS_SESSION_BUS_ADDRESS")  # bubblewrap passes none of them on


@contextmanager
def memory_file(data: bytes) -> Iterator[int]:
    """Yield the descriptor of a file that is never on disk, and that no command line shows."""
    with open(memfd_create("cyxnode"), "w+b") as file:
        file.write(data)
        file.seek(0)
        yield file.fileno()


class SandboxProcess:
    """The node's end of a running sandbox."""

    def __init__(self, process: subprocess.Popen[bytes], channel: socket.socket) -> None:
        self._process = process
        self._channel = channel
        self._first_process: psutil.Process | None = None
        self.pid = process.pid

    def send(self, message: object, descriptors: Sequence[int] = ()) -> None:
        """Send a message, unless the program has ended or does not read."""
        with suppress(OSError):
            socket.send_fds(self._channel, [json.dumps(message).encode()], descriptors)

    async def receive(self, owner: ExitStack) -> tuple[dict[str, Any], list[int]]:
        """Return the next message, which is empty at the program's end. `owner` closes its descriptors."""
        await trio.lowlevel.wait_readable(self._channel.fileno())
        try:
            data, descriptors, _, _ = socket.recv_fds(self._channel, MESSAGE_MAX_BYTES, _DESCRIPTORS_MAX)
        except ConnectionResetError:
            return {}, []
        for descriptor in descriptors:
            os.set_inheritable(descriptor, False)
            owner.callback(os.close, descriptor)
        self._find_first_process()  # Later, a fork bomb could make the search slow.
        return json.loads(data or b"{}"), descriptors

    def kill(self) -> None:
        """Kill the sandbox's process 1. Bubblewrap then exits once the kernel has killed all the others."""
        if self._process.poll() is None:
            self._find_first_process()
            with suppress(psutil.NoSuchProcess, ProcessLookupError):
                if self._first_process is None:
                    os.killpg(self.pid, signal.SIGKILL)
                else:
                    self._first_process.kill()

    async def wait(self) -> None:
        while self._process.poll() is None:  # noqa: ASYNC110
            await trio.sleep(_EXIT_POLL_S)

    def _find_first_process(self) -> None:
        if self._first_process is None:
            with suppress(psutil.NoSuchProcess):
                self._first_process = next(iter(psutil.Process(self.pid).children()), None)


@contextmanager
def _blocking_stop_signals() -> Iterator[None]:
    """Let a child inherit blocked stop signals. At a shutdown, bubblewrap would else die and take the script along."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGHUP))
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


@asynccontextmanager
async def open_sandbox(
    command: Sequence[str], output: int, passed: Sequence[int] = ()
) -> AsyncIterator[SandboxProcess]:
    """Start a sandbox, whose standard input is its channel to the node. None of its processes outlives the block."""
    channel, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    variables = {name: os.environ[name] for name in _SYSTEMD_VARIABLES if name in os.environ}
    with channel:
        channel.setblocking(False)
        with other_end, _blocking_stop_signals():
            # trio would start it from a short-lived thread, and --die-with-parent kills it when that thread ends.
            process = subprocess.Popen(  # noqa: ASYNC220
                command,
                stdin=other_end.fileno(),
                stdout=output,
                stderr=output,
                pass_fds=passed,
                env=variables,
                start_new_session=True,
            )
        sandbox = SandboxProcess(process, channel)
        try:
            yield sandbox
        finally:
            sandbox.kill()
            channel.close()
            with trio.CancelScope(shield=True):
                await sandbox.wait()
