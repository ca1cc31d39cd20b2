"""Lets llama.cpp's compute threads spin while each has a core, and sleep while other programs need the cores.

The threads wait for each other after every operation, and for the sampling after every token. One that falls asleep
meanwhile is late for the next operation, which costs a small model a fifth of its speed. But on a busy machine, a
spinning thread takes the core from the one that it waits for, and a single token can then take a second.

libgomp reads GOMP_SPINCOUNT only once. As its manual says, however, it spins just 100 times while the process has more
OpenMP threads than CPUs. So it is shown one CPU per compute thread, and one more, idle thread shortens the spinning.
"""

from __future__ import annotations

import ctypes
import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

WINDOW_S = 0.1  # over which the use of the cores is measured
SHORT_SPINNING_S = 2.0  # after this time, the threads try again whether the cores are free
_CORE_SHARE_MIN = 0.7  # threads that spin on free cores use about 0.9 of them, and beside another model about half


class SpinGovernor:
    """Calls `shorten` when the compute threads get too little CPU time. Call its methods from one thread at a time."""

    def __init__(self, threads: int, shorten: Callable[[], None]) -> None:
        self._threads = threads
        self._shorten = shorten
        self._short_until_s = -math.inf
        self._window_start_s = math.inf
        self._window_cpu_s = 0.0

    def start_window(self, now_s: float, cpu_s: float) -> None:
        """Measure from now on. Call this when a request finds the threads idle."""
        self._window_start_s = now_s
        self._window_cpu_s = cpu_s

    def observe(self, now_s: float, cpu_s: float) -> None:
        """Take the CPU time of the process while a request is running."""
        elapsed_s = now_s - self._window_start_s
        if self._window_start_s < self._short_until_s:  # Threads that sleep use little CPU time on free cores too.
            self.start_window(now_s, cpu_s)
        elif elapsed_s >= WINDOW_S:
            if self._threads > 1 and cpu_s - self._window_cpu_s < _CORE_SHARE_MIN * self._threads * elapsed_s:
                self._short_until_s = now_s + SHORT_SPINNING_S
                self._shorten()
            self.start_window(now_s, cpu_s)


class SpinTimer:
    """Lets a governor observe the process while it computes, however slowly tokens come. One thread must call `run`."""

    def __init__(self, governor: SpinGovernor) -> None:
        self._governor = governor
        self._computations = 0
        self._changed = threading.Condition()

    @contextmanager
    def computing(self) -> Iterator[None]:
        """Count the process as computing within this block. Blocks of several threads may overlap."""
        self._add_computations(1)
        try:
            yield
        finally:
            self._add_computations(-1)

    def _add_computations(self, count: int) -> None:
        with self._changed:
            was_idle = not self._computations
            self._computations += count
            if was_idle or not self._computations:
                self._changed.notify()

    def run(self) -> None:
        """Observe once per WINDOW_S, and sleep while nothing is computed, for as long as the process lives."""
        with self._changed:
            while True:
                self._changed.wait_for(lambda: self._computations)
                self._governor.start_window(time.monotonic(), time.process_time())
                while not self._changed.wait(WINDOW_S) and self._computations:
                    self._governor.observe(time.monotonic(), time.process_time())


def load_openmp(threads: int) -> None:
    """Load libgomp so that it counts `threads` CPUs. Call this before llama.cpp is imported."""
    cpus = os.sched_getaffinity(0)
    with suppress(OSError):  # If the library is missing, importing llama.cpp says how to install it.
        os.sched_setaffinity(0, sorted(cpus)[:threads])
        try:
            ctypes.CDLL("libgomp.so.1")
        finally:
            os.sched_setaffinity(0, cpus)


def shorten_spinning() -> None:
    """Keep one more OpenMP thread for SHORT_SPINNING_S."""

    def keep_team() -> None:
        with suppress(OSError):
            # The team's second thread sleeps after a call of `getpid`, and ends together with this one.
            ctypes.CDLL("libgomp.so.1").GOMP_parallel(ctypes.CDLL(None).getpid, None, 2, 0)
            time.sleep(SHORT_SPINNING_S)

    with suppress(RuntimeError):  # At the sandbox's limit of threads, the governor's next call tries again.
        threading.Thread(target=keep_team, daemon=True).start()
