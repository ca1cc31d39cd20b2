"""The processes of one session as the node sees them from outside: it pins, suspends and measures them."""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import time
from collections.abc import Collection
from contextlib import ExitStack, suppress

import psutil

from ..program import interruption


class ProcessFamily:
    """The process with this pid, which has started all its children by now, and these. Empty without a pid."""

    def __init__(self, pid: int | None) -> None:
        self._frozen = ExitStack()
        self._members = list[psutil.Process]()
        if pid is not None:
            with suppress(psutil.NoSuchProcess):
                root = psutil.Process(pid)
                self._members = [root, *root.children(recursive=True)]
        self._read_s, self._spent_s = time.monotonic(), self._cpu_seconds()

    def pin(self, cores: Collection[int]) -> None:
        """Keep all threads to these logical CPUs. Later threads inherit that."""
        for process in self._members if cores else ():
            with suppress(psutil.Error, OSError):
                for thread in process.threads():
                    os.sched_setaffinity(thread.id, cores)

    def suspend(self, suspended: bool) -> None:
        """Freeze those that compute, in the middle of an operation too, or let them continue. A keeper or bubblewrap
        keeps running, since it has to end the others when the node says so."""
        if not suspended:
            return self._frozen.close()
        for process in self._members[1:] or self._members:
            with suppress(psutil.Error, OSError):
                for end in socket.socketpair():
                    self._frozen.enter_context(end)
                    _continue_when_closed(end, process.pid)
                process.suspend()

    def interrupt(self) -> None:
        """Have them drop the step that they are in: see `interruption.py`."""
        for process in self._members:
            with suppress(psutil.Error):
                process.send_signal(interruption.SIGNAL)

    def busy_cores(self) -> float:
        """CPU seconds per second since the last call."""
        since_s = self._read_s
        spent_s = self._spent_s
        self._read_s, self._spent_s = time.monotonic(), self._cpu_seconds()
        return max(0.0, self._spent_s - spent_s) / max(1e-3, self._read_s - since_s)

    def _cpu_seconds(self) -> float:
        spent_s = 0.0
        for process in self._members:
            with suppress(psutil.Error):
                spent_s += sum(process.cpu_times()[:2])
        return spent_s


def _continue_when_closed(end: socket.socket, pid: int) -> None:
    """Have the kernel send SIGCONT when the other end is closed, which also happens when the node is killed. A process
    that stayed frozen would never notice that, and keep its memory for good."""
    fcntl.fcntl(end, fcntl.F_SETOWN, pid)
    fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGCONT)
    fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
