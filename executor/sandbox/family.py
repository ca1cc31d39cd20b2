"""Pins, suspends and measures the process tree of one session."""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import time
from collections.abc import Collection
from contextlib import ExitStack, suppress

import psutil

from ..limits import WORKER_ACTIVE_CORES_MIN
from ..program import interruption


class ProcessFamily:
    """A process and its descendants, which must all have started already. Empty if `pid` is None."""

    def __init__(self, pid: int | None) -> None:
        self._resume_sockets = ExitStack()
        self._members = list[psutil.Process]()
        if pid is not None:
            with suppress(psutil.NoSuchProcess):
                root = psutil.Process(pid)
                self._members = [root, *root.children(recursive=True)]
        self._sampled_at_s = time.monotonic()
        self._cpu_time_s = self._cpu_seconds()

    def pin(self, cores: Collection[int]) -> None:
        """Pin all threads to these logical CPUs. Threads that start later inherit the affinity."""
        for process in self._members if cores else ():
            with suppress(psutil.Error, OSError):
                for thread in process.threads():
                    os.sched_setaffinity(thread.id, cores)

    def suspend(self, suspended: bool) -> None:
        """Suspend or resume the computing processes, even in the middle of an operation.

        The supervisor or bubblewrap process keeps running, because it must be able to kill the others on request.
        """
        if not suspended:
            return self._resume_sockets.close()
        for process in self._members[1:] or self._members:
            with suppress(psutil.Error, OSError):
                for end in socket.socketpair():
                    self._resume_sockets.enter_context(end)
                    _continue_when_closed(end, process.pid)
                process.suspend()

    def interrupt(self) -> None:
        """Signal the processes to discard the step in progress. See `program/interruption.py`."""
        for process in self._members:
            with suppress(psutil.Error):
                process.send_signal(interruption.SIGNAL)

    def busy_cores(self) -> float:
        """Return the average number of busy cores since the last call."""
        since_s = self._sampled_at_s
        spent_s = self._cpu_time_s
        self._sampled_at_s = time.monotonic()
        self._cpu_time_s = self._cpu_seconds()
        return max(0.0, self._cpu_time_s - spent_s) / max(1e-3, self._sampled_at_s - since_s)

    def is_active(self) -> bool:
        """Return whether a process has used the CPU since the last call, or now waits for the CPU or a disk."""
        if self.busy_cores() >= WORKER_ACTIVE_CORES_MIN:
            return True
        for process in self._members:
            with suppress(psutil.Error):
                if process.status() in (psutil.STATUS_RUNNING, psutil.STATUS_DISK_SLEEP):
                    return True
        return False

    def _cpu_seconds(self) -> float:
        spent_s = 0.0
        for process in self._members:
            with suppress(psutil.Error):
                spent_s += sum(process.cpu_times()[:2])
        return spent_s


def _continue_when_closed(end: socket.socket, pid: int) -> None:
    """Make the kernel send SIGCONT to `pid` when the socket's other end closes, as it does if the node is killed.

    A process that stayed suspended would never notice the node's death, and would hold its memory forever.
    """
    fcntl.fcntl(end, fcntl.F_SETOWN, pid)
    fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGCONT)
    fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
