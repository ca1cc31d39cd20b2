"""Measures what the processes of one sandbox use, through that sandbox's own /proc and /dev/shm."""

from __future__ import annotations

import os
import re
import stat
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from . import limits

_EXACT_READINGS_MAX = 3  # A reading is too high if a process forks or exits during it.
_CPU_TIME_FIELDS = slice(11, 15)  # utime, stime, cutime and cstime, counted from the field after a process's name
_DELETED_MAPPING = re.compile(r"(\w+)-(\w+) \S+ (\w+) (\w+):(\w+) (\d+) ")


@dataclass(frozen=True, slots=True)
class ScriptUsage:
    """A sandbox's use of the machine at one moment."""

    tasks: int  # processes and threads
    memory_bytes: int  # without mapped files, which the kernel can reclaim
    deleted_bytes: int  # of files on disk that are deleted but still open or mapped, which `du` cannot see


class UsageMeter:
    """Reads through open descriptors of the two folders, which the caller owns."""

    def __init__(self, proc_descriptor: int, shared_memory_descriptor: int, disk_device: int) -> None:
        self._proc = f"/proc/self/fd/{proc_descriptor}"
        self._shared_memory_descriptor = shared_memory_descriptor
        self._disk_device = disk_device

    def processes(self) -> list[str]:
        return [name for name in os.listdir(self._proc) if name.isdigit()]

    def written_bytes(self) -> int | None:
        """Return what the processes and their former children have written to disks, if the kernel counts that."""
        if not os.path.exists("/proc/self/io"):
            return None
        return sum(self._read_figures(pid, "io").get("write_bytes", 0) for pid in self.processes())

    def cpu_s(self) -> float:
        """Return the CPU time of the processes and their former children."""
        ticks = 0
        for pid in self.processes():
            with suppress(OSError), open(f"{self._proc}/{pid}/stat", "rb") as file:
                ticks += sum(map(int, file.read().rpartition(b")")[2].split()[_CPU_TIME_FIELDS]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def measure(self, exact_above_bytes: int, readings_max: int = _EXACT_READINGS_MAX) -> ScriptUsage:
        """Measure all processes. The quick sum counts pages that they share repeatedly, so a high one is checked."""
        statuses = dict(map(self._read_status, self.processes()))
        deleted_files = {file: size for pid in statuses for file, size in self._deleted_files(pid).items()}
        deleted_files = self._deleted_mappings(statuses) | deleted_files
        shared_memory = os.fstatvfs(self._shared_memory_descriptor)
        skipped_devices = (self._disk_device, os.fstat(self._shared_memory_descriptor).st_dev)
        file_bytes = (shared_memory.f_blocks - shared_memory.f_bfree) * shared_memory.f_frsize
        file_bytes += sum(size for (device, _), size in deleted_files.items() if device not in skipped_devices)

        def memory_bytes(figures: list[dict[str, int]], private: str, shared: str) -> int:
            private_bytes = 1_024 * sum(process.get(private, 0) for process in figures)
            return private_bytes + max(file_bytes, 1_024 * sum(process.get(shared, 0) for process in figures))

        used_bytes = memory_bytes(list(statuses.values()), "RssAnon", "RssShmem")
        for reading in range(readings_max):
            if used_bytes > exact_above_bytes:
                time.sleep(limits.QUICK_POLL_S if reading else 0)
                used_bytes = memory_bytes([self._read_shares(pid) for pid in statuses], "Pss_Anon", "Pss_Shmem")
        return ScriptUsage(
            tasks=sum(status.get("Threads", 0) for status in statuses.values()),
            memory_bytes=used_bytes,
            deleted_bytes=sum(size for (device, _), size in deleted_files.items() if device == self._disk_device),
        )

    def _read_status(self, pid: str) -> tuple[str, dict[str, int]]:
        """Return the folder and the status of a process, or of a live thread if its main thread has exited."""
        status = self._read_figures(pid, "status")
        if "RssAnon" not in status:
            with suppress(OSError):
                for thread in os.listdir(f"{self._proc}/{pid}/task"):
                    if "RssAnon" in (thread_status := self._read_figures(f"{pid}/task/{thread}", "status")):
                        return f"{pid}/task/{thread}", thread_status
        return pid, status

    def _read_shares(self, pid: str) -> dict[str, int]:
        """Return a process's proportional shares of its pages, or all its pages if it hides those."""
        shares = self._read_figures(pid, "smaps_rollup")
        if "Pss_Anon" in shares:
            return shares
        status = self._read_figures(pid, "status")
        return {"Pss_Anon": status.get("RssAnon", 0), "Pss_Shmem": status.get("RssShmem", 0)}

    def _read_figures(self, pid: str, name: str) -> dict[str, int]:
        with suppress(OSError), open(f"{self._proc}/{pid}/{name}", encoding="latin-1", newline="") as file:
            return {key: int(value) for key, value in re.findall(r"^(\w+):\s+([0-9]+)", file.read(), re.MULTILINE)}
        return {}

    def _deleted_files(self, pid: str) -> dict[tuple[int, int], int]:
        """Return the sizes of a process's open files that have no name, by device and inode. These include memfds."""
        sizes = {}
        with suppress(OSError):
            for descriptor in os.listdir(f"{self._proc}/{pid}/fd"):
                with suppress(OSError):
                    file = os.stat(f"{self._proc}/{pid}/fd/{descriptor}")
                    if stat.S_ISREG(file.st_mode) and not file.st_nlink:
                        sizes[file.st_dev, file.st_ino] = 512 * file.st_blocks
        return sizes

    def _deleted_mappings(self, pids: Iterable[str]) -> dict[tuple[int, int], int]:
        """Estimate the sizes of the mapped files on disk that have no name, which only root could look up.

        A file counts up to the end of its last mapping. It may be sparse, so it counts no more than was written.
        """
        sizes = dict[tuple[int, int], int]()
        for pid in pids:
            with suppress(OSError), open(f"{self._proc}/{pid}/maps", encoding="latin-1", newline="\n") as file:
                for line in file:
                    if line.endswith(" (deleted)\n") and (match := _DELETED_MAPPING.match(line)):
                        start, end, offset, major, minor = (int(number, 16) for number in match.groups()[:5])
                        if os.makedev(major, minor) == self._disk_device:
                            key = self._disk_device, int(match[6])
                            sizes[key] = max(sizes.get(key, 0), offset + end - start)
        written_bytes = self.written_bytes() if sizes else None
        return sizes if written_bytes is None else {key: min(size, written_bytes) for key, size in sizes.items()}
