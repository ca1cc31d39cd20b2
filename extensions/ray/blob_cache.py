"""The blobs that a machine of the cluster has received, so that a dataset or a base model crosses the network once."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path

from ...protocol.errors import DiskFull
from .limits import CACHE_DISK_SHARE


class BlobCache:
    """A disk cache that evicts the least recently used blobs. `bytes_max`, if given, limits their total size."""

    def __init__(self, folder: Path, bytes_max: int | None = None) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self._bytes_max = bytes_max
        self._sizes = dict[str, int]()  # the least recently used first
        self._users = Counter[str]()

    def __contains__(self, cid: str) -> bool:
        return cid in self._sizes

    def path(self, cid: str) -> Path:
        return self.folder / sha256(cid.encode()).hexdigest()

    @contextmanager
    def using(self, cids: Iterable[str]) -> Iterator[None]:
        """Protect these blobs from eviction while the context is open, even those that are added later."""
        used = Counter(cids)
        self._users += used
        try:
            yield
        finally:
            self._users -= used
            for cid in used.keys() & self._sizes.keys():
                self._sizes[cid] = self._sizes.pop(cid)
            self._evict(0)

    async def add(self, cid: str, size: int, write: Callable[[int], Awaitable[None]]) -> None:
        """Add a blob once `write` has filled its file. Raises DiskFull if there is not enough space."""
        self._evict(size)
        if size > self._free_bytes():
            raise DiskFull(f"the disk of this machine has no room for a blob of {size // 10**6} MB")
        file, name = tempfile.mkstemp(dir=self.folder)
        try:
            os.ftruncate(file, size)
            await write(file)
            os.replace(name, self.path(cid))
            self._sizes[cid] = size
        finally:
            os.close(file)
            with suppress(FileNotFoundError):
                os.unlink(name)

    def _free_bytes(self) -> int:
        free = shutil.disk_usage(self.folder).free
        return free if self._bytes_max is None else min(free, self._bytes_max - sum(self._sizes.values()))

    def _evict(self, needed: int) -> None:
        unused = [cid for cid in self._sizes if not self._users[cid]]
        while unused and (CACHE_DISK_SHARE - 1) * sum(self._sizes[cid] for cid in unused) > self._free_bytes() - needed:
            cid = unused.pop(0)
            del self._sizes[cid]
            self.path(cid).unlink(missing_ok=True)
