"""Counts the calls to an RPC endpoint, in memory, or in a file that all processes of a user share.

An endpoint limits an IP address, so a buyer, workers and jurors on one machine spend one budget. The file holds method
names and times, never a URL. It is only a cache: when it is damaged or cannot be used, a process counts alone.
"""

from __future__ import annotations

import os
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path

import msgspec
import trio

from ...protocol.errors import LocalError
from ..limits import BUDGET_FILE_MAX_BYTES
from ..locks import FileLock

_USER = os.getuid() if hasattr(os, "getuid") else None  # on Windows each user has a temporary folder


class Budget(msgspec.Struct):
    """The state of one endpoint's rate limit. Times are seconds on the store's clock."""

    calls: list[tuple[float, str]] = []
    """The expiry time and method of each call in the sliding window."""
    paced_until: dict[str, float] = {}
    """When the admitted calls would all have been sent at an even rate, by method. The key "" covers all methods."""
    paused_until: float = 0.0  # set by a Retry-After header
    limits: dict[str, int] = {}
    """The limits that the endpoint has advertised, by method. The key "" covers all methods."""
    limits_until: float = 0.0
    written_at: float = 0.0


class BudgetStore:
    """A budget for the clients of one process, on trio's clock."""

    def __init__(self) -> None:
        self.budget = Budget()
        """The budget as it was last read."""

    def now(self) -> float:
        return trio.current_time()

    @contextmanager
    def locked(self) -> Iterator[bool]:
        """Lock and reload `budget`, and save its changes on exit. Yields False if another process holds the lock."""
        yield True


class SharedBudgetStore(BudgetStore):
    """A budget in a file, on the machine's monotonic clock. The file appears with the first call that is counted."""

    def __init__(self, origin: str) -> None:
        super().__init__()
        self._folder = Path(tempfile.gettempdir()) / f"cyxnode-rpc-{_USER or 0}"
        self._path = self._folder / sha256(origin.lower().encode()).hexdigest()[:32]
        with suppress(OSError):
            self._check_folder()
            self._read()

    def now(self) -> float:
        return time.monotonic()

    @contextmanager
    def locked(self) -> Iterator[bool]:
        """Lock, reload and save the file. This never blocks, because the lock's holder may be a stopped process."""
        lock = FileLock(self._path.with_suffix(".lock"))
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            self._check_folder()
            is_free = lock.acquire()
        except (OSError, LocalError):
            is_free = None
        if not is_free:
            yield is_free is None
            return
        try:
            self._read()
            yield True
            self.budget.written_at = self.now()
            with suppress(OSError), self._path.open("r+b" if self._path.exists() else "wb") as file:
                file.truncate(file.write(msgspec.msgpack.encode(self.budget)))
        finally:
            lock.release()

    def _check_folder(self) -> None:
        status = self._folder.lstat()
        is_shared = _USER is not None and (status.st_uid != _USER or status.st_mode & 0o022)
        if is_shared or not stat.S_ISDIR(status.st_mode):
            raise PermissionError(f"{self._folder} is not a folder owned by this user")

    def _read(self) -> None:
        with suppress(OSError), self._path.open("rb") as file:
            self._load(file.read(BUDGET_FILE_MAX_BYTES))

    def _load(self, raw: bytes) -> None:
        with suppress(msgspec.MsgspecError, ValueError):
            budget = msgspec.msgpack.decode(raw, type=Budget)
            if budget.written_at <= self.now():  # else it is from before a reboot
                self.budget = budget
