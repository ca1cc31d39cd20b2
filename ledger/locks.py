"""Lock files between processes. The system releases a lock when its process ends, so none is ever stale."""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

import filelock

from ..common.flock import is_flocked
from ..protocol.errors import LocalError

PROBE_WAIT_S = 0.01  # long enough to outlast another process's `held_by_another`
_POLL_S = 0.001
_held_locks: set[filelock.BaseFileLock] = set()  # `filelock` would release a lock that nothing refers to.


class FileLock:
    """An exclusive lock, which any thread may release."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._lock = filelock.FileLock(path, mode=0o600, thread_local=False, poll_interval=_POLL_S)

    @property
    def held(self) -> bool:
        """Whether this object holds the lock."""
        return self._lock.is_locked

    def acquire(self, wait_s: float = 0.0) -> bool:
        """Take the lock if it is free within `wait_s`. Raises LocalError if its file cannot be used."""
        try:
            self.path.parent.stat()  # `filelock` would create a missing folder, which everybody could read.
            self._lock.acquire(wait_s)
        except filelock.Timeout:
            return False
        except OSError as error:
            fix = "check its owner, its permissions and the free disk space"
            raise LocalError(f"{self.path}: {error.strerror}", field="data dir", fix=fix) from error
        _held_locks.add(self._lock)
        return True

    def release(self, *, remove: bool = False) -> None:
        """Release the lock if it is held."""
        if remove and self.held:
            with suppress(OSError):  # Windows refuses, and `filelock` removes the file there.
                self.path.unlink()
        self._lock.release(force=True)
        _held_locks.discard(self._lock)

    def held_by_another(self) -> bool:
        """Return whether another owner holds the lock. This takes it for an instant, so an `acquire` can fail."""
        if self.held or not self.path.exists():
            return False
        if sys.platform != "win32":
            return is_flocked(self.path)
        with suppress(LocalError):  # such as on a read-only disk, where nobody else can hold it either
            if not self.acquire(PROBE_WAIT_S):
                return True
        self.release()
        return False
