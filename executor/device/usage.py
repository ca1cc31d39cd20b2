"""Measures the CPU and GPU load of programs other than the node and its children, and the node's own RAM.

Low-priority processes, such as backups and our own workers, are not counted, because they already yield the CPU.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from .gpus import used_by_others
from .local_servers import server_processes


class Usage(NamedTuple):
    """Other programs' load: the number of busy CPU `cores`, and the GPU utilization `card` from 0 to 1."""

    cores: float
    card: float | None  # None if it cannot be read


class ForeignUsage:
    """Samples other programs' load.

    `card` reads their GPU utilization, like `used_by_others`. `used_servers` returns the URLs of the model servers that
    have worked for the node since its last call. Their load counts as the node's.
    """

    def __init__(
        self,
        card: Callable[[Collection[int], int], float | None] = used_by_others,
        used_servers: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._used_servers = used_servers
        self._server_cpu_s = dict[int, float]()
        self._process = psutil.Process()
        self._read_gpu_usage = card
        self._sampled_at_s = time.monotonic()
        self._sampled_at_us = _unix_us()
        self._spent_s = _spent_s()
        self._own_cpu_s, self._exited_cpu_s = self._read_own_cpu_s()

    def look(self) -> Usage:
        """Return the load since the previous call, or since construction. This blocks for a few milliseconds."""
        now_s = time.monotonic()
        now_us = _unix_us()
        total_cpu_s = _spent_s()
        own_cpu_s, exited_cpu_s = self._read_own_cpu_s()
        own_delta_s = sum(cpu_s - self._own_cpu_s.get(process, 0.0) for process, cpu_s in own_cpu_s.items())
        # What an exited process had used by the previous call is not new. It is lost if no parent of ours waited.
        counted_s = sum(cpu_s for pid, cpu_s in self._own_cpu_s.items() if pid not in own_cpu_s)
        own_delta_s += max(0.0, exited_cpu_s - self._exited_cpu_s - counted_s)
        server_cpu_s = _cpu_s(
            process for process in server_processes(self._used_servers()) if process.pid not in own_cpu_s
        )
        own_delta_s += sum(cpu_s - self._server_cpu_s.get(pid, cpu_s) for pid, cpu_s in server_cpu_s.items())
        self._server_cpu_s = server_cpu_s
        cores = max(0.0, total_cpu_s - self._spent_s - own_delta_s) / max(1e-3, now_s - self._sampled_at_s)
        own_pids = frozenset(own_cpu_s | server_cpu_s)
        if exited_cpu_s != self._exited_cpu_s:
            own_pids = _WithExitedPids(own_pids)
        card = self._read_gpu_usage(own_pids, self._sampled_at_us)
        self._sampled_at_s = now_s
        self._sampled_at_us = now_us
        self._spent_s = total_cpu_s
        self._own_cpu_s = own_cpu_s
        self._exited_cpu_s = exited_cpu_s
        return Usage(cores, card)

    def _read_own_cpu_s(self) -> tuple[dict[int, float], float]:
        """Return the CPU seconds of each of our live processes, and the sum for those that have exited."""
        family = (self._process, *self._process.children(recursive=True))
        return _cpu_s(family), _exited_children_cpu_s(family)


class _WithExitedPids(frozenset[int]):
    """Also contains each pid that no longer exists, since the GPU's samples do not say whose child it was."""

    def __contains__(self, pid: object) -> bool:
        return super().__contains__(pid) or (isinstance(pid, int) and not psutil.pid_exists(pid))


def _exited_children_cpu_s(parents: Iterable[psutil.Process]) -> float:
    """Return the CPU seconds of the children for which these processes have waited, excluding low-priority user time.

    A script's children, such as pip and gcc, can start and end between two samples.
    """
    seconds = 0.0
    for parent in parents:
        with suppress(psutil.Error):
            times = parent.cpu_times()
            seconds += times.children_system + (times.children_user if parent.nice() <= 0 else 0.0)
    return seconds


def _cpu_s(processes: Iterable[psutil.Process]) -> dict[int, float]:
    """Return the CPU seconds of each process by pid, excluding low-priority user time."""
    seconds_by_pid = dict[int, float]()
    for process in processes:
        with suppress(psutil.Error):
            times = process.cpu_times()
            seconds_by_pid[process.pid] = times.system + (times.user if process.nice() <= 0 else 0.0)
    return seconds_by_pid


def family_memory_bytes(exact_above: int = 0) -> int:
    """Return the RAM used by this process and its descendants, excluding reclaimable mapped files.

    The fast estimate counts pages that forked workers share once per worker. If it exceeds `exact_above`, a slower,
    exact figure is used.
    """
    own_process = psutil.Process()
    bytes_by_pid = dict[int, int]()
    for process in (own_process, *own_process.children(recursive=True)):
        with suppress(psutil.Error):
            memory = process.memory_info()
            bytes_by_pid[process.pid] = memory.rss - memory.shared
    if sum(bytes_by_pid.values()) > exact_above:
        for pid in bytes_by_pid:
            with suppress(OSError):
                if match := re.search(r"Pss_Anon:\s+(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text()):
                    bytes_by_pid[pid] = 1_024 * int(match[1])
    return sum(bytes_by_pid.values())


def _spent_s() -> float:
    """Return the machine's CPU seconds since boot, excluding low-priority user time."""
    times = psutil.cpu_times()
    return times.user + times.system


def _unix_us() -> int:
    return time.time_ns() // 1_000
