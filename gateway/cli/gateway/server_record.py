"""Tells other commands whether an identity's gateway or studio is running, and at which address."""

from __future__ import annotations

from pathlib import Path

from ....common.files import write_atomically
from ....ledger.locks import FileLock


class ServerRecord:
    """A lock and an address file in an identity's folder. The address is valid only while the lock is held."""

    def __init__(self, folder: Path) -> None:
        self._lock = FileLock(folder / "gateway.lock")
        self._path = folder / "gateway.url"

    def claim(self) -> bool:
        """Become the identity's server, unless another process is."""
        if self._lock.acquire():
            self.withdraw()
        return self._lock.held

    def publish(self, url: str) -> None:
        write_atomically(self._path, url.encode())

    def withdraw(self) -> None:
        self._path.unlink(missing_ok=True)

    def url(self) -> str:
        """Return the address of the process that holds the lock, or "" while it is starting or stopping."""
        try:
            return self._path.read_text("utf-8")
        except FileNotFoundError:
            return ""

    def release(self) -> None:
        if self._lock.held:
            self.withdraw()
            self._lock.release()
