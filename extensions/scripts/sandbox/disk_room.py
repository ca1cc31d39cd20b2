"""Decides how much scripts may still write, and deletes what may go when that is too little.

Two things limit them: the disk's free space, and their half of `--max-disk`, which the checkpoints of captured jobs use
too. Results that their buyers have yet to fetch may exceed the blob store's half, and then take that excess from the
scripts' half. So all together stay within `--max-disk`, however many scripts run at a time.

A folder that is too large for `--max-disk` fails at once. One that only lacks room now waits for up to 12 hours.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path, PurePosixPath

from ....protocol.ports.machine import Store
from ....protocol.scripts import FileEntry
from . import limits
from .job_files import JobFiles
from .settings import SandboxSettings
from .storage import Storage


def size_on_disk(files: Sequence[FileEntry]) -> int:
    """Return the space that files take once they are unpacked. Many small ones take far more than their content."""
    folders = sorted({entry.path[: entry.path.rfind("/") + 1] for entry in files})
    # Counting needs no string for each ancestor, of which a hostile manifest can have millions.
    folder_count = sum(
        folder.count("/") - len(PurePosixPath(posixpath.commonpath([previous, folder])).parts)
        for previous, folder in pairwise(["", *folders])
    )
    return limits.BLOCK_BYTES * (folder_count + sum(-(-entry.size // limits.BLOCK_BYTES) for entry in files))


@dataclass(frozen=True, slots=True)
class DiskRoom:
    """The disk space of a node's scripts. `store` is the node's blob store, which lies on the same disk."""

    storage: Storage
    settings: Callable[[], SandboxSettings]
    store: Store | None

    def share_left(self, sizes: dict[Path, int | None]) -> int | None:
        """Return what folders and caches of these sizes leave of the scripts' share, or None without a limit."""
        limit_bytes = self.settings().disk_bytes
        if limit_bytes is None:
            return None
        excess_bytes = self.store.excess_bytes() if self.store else 0
        if excess_bytes:  # A result's blobs are hard links to the files of its folder, and must not count twice.
            folders = map(self.storage.job_folder, self.storage.jobs())
            excess_bytes -= sum(JobFiles(folder).result_bytes() for folder in folders if folder in sizes)
        return limit_bytes - sum(filter(None, sizes.values())) - max(0, excess_bytes) - self._checkpoint_bytes()

    def _checkpoint_bytes(self) -> int:
        size = 0
        for path in folder.glob("*") if (folder := self.settings().checkpoints) else ():
            with suppress(FileNotFoundError):
                size += 512 * path.stat().st_blocks
        return size

    async def overdraft_bytes(self) -> int:
        """Return by how much the node exceeds all of `--max-disk`, if it gives up all that it only caches."""
        await self.storage.wait_for_empty_trash()
        if self.settings().disk_bytes is None:
            return 0
        sizes = await self.storage.measure()
        await self.trim_caches()
        share_left = self.share_left({path: size for path, size in sizes.items() if path.exists()}) or 0
        return max(0, -share_left - (self.store.room() if self.store else 0))

    async def trim_caches(self) -> None:
        """Delete idle caches while the share is exceeded. It is cheap, because it uses the last measurement."""
        while (
            self.share_left({path: size for path, size in self.storage.last_sizes.items() if path.exists()}) or 0
        ) < 0:
            if not await self.storage.evict_cache():
                return

    async def evict(self, size: int = 0) -> bool:
        """Delete something that can be had again, and return whether there was any.

        If the disk lacks `size` bytes above its reserve, fetched results and other cached blobs go first. Otherwise,
        or if there are none, an idle cache goes.
        """
        shortfall_bytes = 0 if self.storage.lacks_inodes() else size - self.storage.free_bytes()  # A blob has just one.
        if self.store and shortfall_bytes > 0 and self.store.evict(shortfall_bytes):
            return True
        return await self.storage.evict_cache()

    async def make_room_on_disk(self, size: int) -> bool:
        """Evict until `size` bytes fit above the disk's reserve, and return whether they do."""
        return await self._may_fit_on_disk(size) and await self._evict_until_fits(size)

    async def _may_fit_on_disk(self, size: int) -> bool:
        """Return whether `size` bytes could fit the disk once the cached blobs and the idle caches are deleted."""
        if size <= max(0, self.storage.free_bytes()) or self.storage.lacks_inodes():
            return True  # A cache may free inodes, whatever its size.
        await self.storage.wait_for_empty_trash()
        sizes = await self.storage.measure()
        cache_sizes = [sizes.get(cache) for cache in self.storage.idle_caches()]
        blob_bytes = max(0, self.store.room() - self.store.unused_bytes()) if self.store else 0
        return None in cache_sizes or size <= self.storage.free_bytes() + blob_bytes + sum(filter(None, cache_sizes))

    async def _evict_until_fits(self, size: int) -> bool:
        while size > max(0, self.storage.free_bytes()):
            if not await self.evict(size):
                return False
        return True

    async def make_room_for_folder(self, folder: Path, size: int) -> bool:
        """Evict until a new folder fits the disk and the scripts' share, and return whether it does."""
        if not await self._may_fit_on_disk(size):
            return False
        if self.settings().disk_bytes is not None:
            sizes = await self.storage.measure() | {folder: 0}  # An interrupted unpacking starts again.
            idle_caches = self.storage.idle_caches()
            kept_sizes = {path: each for path, each in sizes.items() if path not in idle_caches}
            if size > (self.share_left(kept_sizes) or 0):
                return False  # Deleting the caches would not help.
            while size > (self.share_left(sizes) or 0):
                if not await self.storage.evict_cache():
                    return False
                sizes = {path: each for path, each in sizes.items() if path.exists()}
        return await self._evict_until_fits(size)
