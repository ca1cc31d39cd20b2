"""A node's in-memory store and journal, on a disk that can be full."""

from __future__ import annotations

from ...executor.inprocess.device import Disk
from ...ledger.journal import MemoryJournal
from ...p2p.store.backends import MemoryStorage


class DiskStorage(MemoryStorage):
    """Blob storage whose arrays cannot grow while the disk is full. They can be overwritten and removed."""

    def __init__(self, disk: Disk) -> None:
        super().__init__()
        self._disk = disk

    def free_bytes(self) -> int:
        return 0 if self._disk.is_full else super().free_bytes()

    def write(self, name: str, start: int, data: bytes) -> None:
        if start + len(data) > len(self._arrays.get(name, b"")):
            self._disk.check_room()
        super().write(name, start, data)


class DiskJournal(MemoryJournal):
    """A journal that refuses every change while the disk is full, since even a deletion is appended to a log."""

    def __init__(self, disk: Disk) -> None:
        super().__init__()
        self._disk = disk

    def put(self, key: bytes, value: bytes) -> None:
        self._disk.check_room()
        super().put(key, value)
