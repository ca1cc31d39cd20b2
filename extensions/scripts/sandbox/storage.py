"""The folders of script jobs and the caches of buyers' homes: their size, their expiry and their deletion.

A script controls all that lies in them, so it can build trees of any depth and take away its own permissions. `du` and
`rm` cope with any depth and follow no link. Permissions are restored inside a sandbox, where a link leads nowhere.
"""

from __future__ import annotations

import os
import secrets
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import structlog
import trio

from ....protocol.limits import scripts as script_limits
from ....protocol.units import JobId
from . import limits
from .mounts import bubblewrap

_TOOL_VARIABLES = {"PATH": os.defpath, "LC_ALL": "C"}
log = structlog.get_logger()


class Storage:
    """Holds `jobs/JOB`, `caches/HOME` and `trash` in one folder that only this account can enter."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder.absolute()
        self._cache_users = Counter[Path]()
        self._trash_lock = threading.Lock()
        self.last_sizes = dict[Path, int | None]()  # of `measure`

    def job_folder(self, job: JobId) -> Path:
        return self.folder / "jobs" / job.hex()

    def cache(self, home: bytes) -> Path:
        return self.folder / "caches" / home.hex()

    def create(self, job: JobId) -> Path:
        """Return a job's folder, and create it if necessary."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.folder.chmod(0o700)
        self.job_folder(job).mkdir(parents=True, exist_ok=True)
        return self.job_folder(job)

    def jobs(self) -> list[JobId]:
        return [JobId(bytes.fromhex(path.name)) for path in self.folder.glob(f"jobs/{'[0-9a-f]' * 2}*")]

    @contextmanager
    def using_cache(self, home: bytes) -> Iterator[Path]:
        """Protect a home's cache from expiry and eviction. Its modification time records its last use."""
        cache = self.cache(home)
        cache.mkdir(parents=True, exist_ok=True)
        os.utime(cache)
        self._cache_users[cache] += 1
        try:
            yield cache
        finally:
            self._cache_users[cache] -= 1
            with suppress(FileNotFoundError):
                os.utime(cache)

    def idle_caches(self) -> list[Path]:
        """Return the caches that no running job uses, the least recently used first."""
        caches = (cache for cache in self.folder.glob("caches/*") if not self._cache_users[cache])
        return sorted(caches, key=os.path.getmtime)

    def expire_caches(self) -> None:
        now_s = time.time()
        # A time far in the future is a script's doing.
        self.delete(*(path for path in self.idle_caches() if abs(now_s - path.stat().st_mtime) > limits.CACHE_EXPIRY_S))

    async def evict_cache(self) -> bool:
        """Delete the least recently used idle cache, and wait for its space. Return whether there was one."""
        caches = self.idle_caches()
        if caches:
            self._move_to_trash(caches[0])
            await self.wait_for_empty_trash()
        return bool(caches)

    def free_bytes(self) -> int:
        """Return the free space above the reserve. It is negative if the reserve of space or of inodes is touched."""
        disk = os.statvfs(self.folder)
        return -1 if self.lacks_inodes() else disk.f_bavail * disk.f_frsize - script_limits.DISK_RESERVE_BYTES

    def lacks_inodes(self) -> bool:
        disk = os.statvfs(self.folder)
        return bool(disk.f_files) and disk.f_favail < limits.INODES_RESERVE

    async def measure(self) -> dict[Path, int | None]:
        """Return the disk usage of each job's folder and each cache, or None for one that its script keeps locked."""
        sizes = dict[Path, int | None]()
        for folder in (*self.folder.glob("jobs/*"), *self.folder.glob("caches/*")):
            sizes[folder] = await self.size_of(folder)
        self.last_sizes = sizes
        return sizes

    async def size_of(self, folder: Path) -> int | None:
        if (size := await _disk_usage(folder)) is None:
            await trio.to_thread.run_sync(self._unlock, folder, "u+rX")
            size = await _disk_usage(folder)
        return size

    def delete(self, *folders: Path) -> None:
        """Move folders away at once, and delete them in the background with whatever else is left in the trash."""
        for folder in folders:
            self._move_to_trash(folder)
        if any(self.folder.glob("trash/*")):
            threading.Thread(target=self._empty_trash, name="script trash", daemon=True).start()

    async def wait_for_empty_trash(self) -> None:
        await trio.to_thread.run_sync(self._empty_trash, abandon_on_cancel=True)  # type: ignore[call-arg]

    def _empty_trash(self) -> None:
        with self._trash_lock:
            for folder in list(self.folder.glob("trash/*")):
                command = ["nice", "rm", "-rf", "--", str(folder)]
                if not _run_tool(command):
                    self._unlock(folder, "u+rwX")
                    if not _run_tool(command):
                        log.warning("a script's folder cannot be deleted", folder=str(folder))

    def _move_to_trash(self, folder: Path) -> None:
        trash = self.folder / "trash"
        try:
            folder.chmod(0o700)  # Moving a folder needs the permission to write to it.
            trash.mkdir(exist_ok=True)
            folder.rename(trash / secrets.token_hex(8))
        except FileNotFoundError:
            pass
        except OSError:  # The disk is too full even for that.
            threading.Thread(target=_run_tool, args=(["rm", "-rf", "--", str(folder)],), daemon=True).start()

    def _unlock(self, folder: Path, mode: str) -> None:
        with suppress(OSError):
            folder.chmod(0o700)
        _run_tool(bubblewrap(self.folder, ["--bind", str(folder), "/data"], ["/bin/chmod", "-R", mode, "/data"]))


def _run_tool(command: list[str]) -> bool:
    quiet = subprocess.DEVNULL
    try:
        return not subprocess.call(command, stdin=quiet, stdout=quiet, stderr=quiet, env=_TOOL_VARIABLES)
    except OSError:
        return False


async def _disk_usage(folder: Path) -> int | None:
    """Return a folder's size, or None if a part is unreadable. Files that vanish meanwhile do not matter."""
    # The filter bounds the output, which could otherwise have a line for each of a script's folders.
    script = """nice du -sk -- "$1" 2>&1 | grep -m1 -oE '^[0-9]+|Permission denied$'"""
    command = ["sh", "-c", script, "sh", str(folder)]
    process = await trio.run_process(command, capture_stdout=True, check=False, env=_TOOL_VARIABLES)
    return None if process.stdout.startswith(b"P") else 1_024 * int(process.stdout or 0)
