"""Tracks the blobs of a store, with their expiry, the space quota and eviction."""

from __future__ import annotations

from collections.abc import Collection

import structlog

from ...protocol.envelope.cid import LEAF_BYTES, chunks_in, is_cid
from ...protocol.errors import DiskFull, LocalError
from ...protocol.hub import HubFile
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.limits.shared import MICRO
from ...protocol.ports.machine import Clock
from ..limits.transport import DISK_SPARE_BYTES, SPACE_ALLOWANCE_DIVISOR, SPACE_COUNTED_BLOBS_MAX, SPACE_RECOUNT_MS
from .backends import BlobStorage
from .stored_blob import DOWNLOAD_MARK, TRAILER, StoredBlob, cid_in, download_key, length_of

_log = structlog.get_logger()
PART = ".part"
NEW = ".new"
_LINK = ".link"


class BlobInventory:
    """The index of a storage's blobs, which is rebuilt at startup. `quota_bytes` limits their total size."""

    def __init__(self, storage: BlobStorage, quota_bytes: int, clock: Clock) -> None:
        self._storage = storage
        self.quota_bytes = quota_bytes
        self._clock = clock
        self.blobs: dict[str, StoredBlob] = {}
        self.pending_bytes = 0
        """Bytes in the storage that belong to no blob yet."""
        self.is_expiry_paused = False
        self.pins: dict[bytes, Collection[str]] = {}
        """The blobs that are never evicted, by the job that needs them."""
        self.pinned_files: tuple[HubFile, ...] = ()
        """The hub files that are never evicted. Their full size counts as used, even before they arrive."""
        self._links: dict[str, str] = {}
        self._unwritten_expiries: set[str] = set()
        self._allowance_bytes = -1
        """What may be stored soon after `_counted_at_ms` without counting the space again, which visits every blob."""
        self._counted_at_ms = 0
        lengths = storage.lengths()
        for name, length in lengths.items():
            self.find(name, length)
        for name in lengths:
            if name.endswith(_LINK):
                self._find_link(name, storage.read(name, 0, lengths[name]).decode(errors="replace"))

    def _find_link(self, name: str, cid: str) -> None:
        if cid in self.blobs:
            self._links[name.removesuffix(_LINK)] = cid
        else:
            self._storage.remove(name)

    def find(self, name: str, length: int) -> None:
        """Add the blob in a stored array to the index, or remove the array if it is unfinished."""
        cid = name.removesuffix(PART)
        is_partial = name.endswith(PART)
        if is_cid(cid_in(cid)) and length >= TRAILER.size:
            until_ms, spare_ms, size = TRAILER.unpack(self._storage.read(name, length - TRAILER.size, TRAILER.size))
            if size <= STORED_MAX_BYTES and length_of(size) == length:
                self.blobs[cid] = StoredBlob(size, until_ms, spare_ms, is_scanned=not is_partial)
                if DOWNLOAD_MARK in cid:
                    self.blobs[cid].missing.update(self._unwritten_chunks(name, size))
                return
        if is_cid(cid_in(cid)) or name.endswith(NEW):
            _log.info("blob_unfinished", name=name, bytes=length)
            self._storage.remove(name)

    def _unwritten_chunks(self, name: str, size: int) -> list[int]:
        leaves = self._storage.read(name, size, LEAF_BYTES * chunks_in(size))
        return [
            index for index in range(chunks_in(size)) if not any(leaves[index * LEAF_BYTES : (index + 1) * LEAF_BYTES])
        ]

    def commit(self, name: str, cid: str, size: int, until_ms: int) -> None:
        """Turn a temporary array into a blob, unless that blob is already complete."""
        blob = self.blobs.setdefault(cid, StoredBlob(size, until_ms, 0, is_scanned=False))
        if not blob.is_complete:
            self._storage.remove(cid + PART)
            self._storage.rename(name, cid)
            blob.missing.clear()
            blob.is_scanned = blob.leaves_verified = True
            previous_until_ms = blob.until_ms
            blob.until_ms = until_ms  # as in the new array's trailer, so that `keep` writes a later expiry to it
            until_ms = max(previous_until_ms, until_ms)
        self.keep(cid, until_ms)

    def key_of(self, file: HubFile) -> str:
        """Return the key of a hub file's blob, which may be unfinished or absent."""
        cid = self._links.get(file.cid, "")
        return cid if cid in self.blobs else download_key(file)

    def available_bytes(self) -> int:
        """Return the bytes that are free or can be evicted. The result is negative if space is overcommitted."""
        return self.free_bytes() + self._evictable_bytes()

    def room(self) -> int:
        """Remove the expired blobs, and return the largest size that a new blob may have."""
        now_ms = self._clock.unix_ms()
        for cid in self._evictable():
            if self.blobs[cid].spare_ms <= now_ms and not self.is_expiry_paused:
                self.drop(cid)
        self._unwritten_expiries = {cid for cid in self._unwritten_expiries if cid in self.blobs}
        for cid in sorted(self._unwritten_expiries):
            blob = self.blobs[cid]
            self._set_expiry(cid, blob, blob.until_ms, blob.spare_ms)
        free = self.available_bytes()
        return max(0, free - (length_of(free) - free)) if free > 0 else 0

    def _evictable(self) -> list[str]:
        """Return the blobs that may be evicted, least recently used first."""
        now_ms = self._clock.unix_ms()
        pinned_keys = set(map(self.key_of, self.pinned_files)).union(*self.pins.values())
        expired_cids = [
            cid
            for cid, blob in self.blobs.items()
            if blob.until_ms <= now_ms and not blob.active_downloads and cid not in pinned_keys
        ]
        return sorted(expired_cids, key=lambda cid: self.blobs[cid].until_ms)

    def _evictable_bytes(self) -> int:
        return sum(self.blobs[cid].bytes - self.blobs[cid].missing_bytes for cid in self._evictable())

    def free_bytes(self) -> int:
        """Return the free bytes under both the quota and the disk. The result is negative if space is overcommitted."""
        pinned_sizes = {self.key_of(file): file.size for file in self.pinned_files}
        reserved_total = sum(length_of(size) for key, size in pinned_sizes.items() if key not in self.blobs)
        used_bytes = self.pending_bytes + reserved_total
        for key, blob in self.blobs.items():
            reserved_bytes = min(blob.missing_bytes, pinned_sizes.get(key, blob.reserved_bytes))
            used_bytes += blob.bytes - blob.missing_bytes + reserved_bytes
            reserved_total += reserved_bytes
        return min(self.quota_bytes - used_bytes, self._storage.free_bytes() - reserved_total - DISK_SPARE_BYTES)

    def link(self, name: str, cid: str) -> None:
        """Give a blob a second name, for as long as it is held."""
        self._storage.write(name + _LINK, 0, cid.encode())
        self._links[name] = cid

    def resolve(self, name: str) -> str:
        """Return the CID that a link points to. Other names are returned unchanged."""
        return self._links.get(name, name)

    def is_linked(self, name: str) -> bool:
        return name in self._links

    def keep(self, cid: str, until_ms: int) -> None:
        """Extend a blob's expiry to `until_ms`. It is never shortened."""
        blob = self.blobs.get(cid)
        if blob is not None and blob.until_ms < until_ms:
            self._set_expiry(cid, blob, until_ms, blob.spare_ms)

    def spare(self, cid: str, until_ms: int) -> None:
        """Cache a blob beyond its expiry until `until_ms`, while its space still counts as available."""
        blob = self.blobs.get(cid)
        if blob is not None and blob.spare_ms < until_ms:
            self._set_expiry(cid, blob, blob.until_ms, until_ms)

    def unspare(self, cid: str) -> None:
        """Stop caching a blob beyond its expiry."""
        blob = self.blobs.get(cid)
        if blob is not None and blob.spare_ms:
            self._set_expiry(cid, blob, blob.until_ms, 0)

    def expire(self, cid: str, at_ms: int) -> None:
        """Bring a blob's expiry forward to `at_ms`."""
        blob = self.blobs.get(cid)
        if blob is not None and blob.until_ms > at_ms:
            self._set_expiry(cid, blob, at_ms, blob.spare_ms)

    def _set_expiry(self, cid: str, blob: StoredBlob, until_ms: int, spare_ms: int) -> None:
        """Change a blob's expiry. On a full copy-on-write disk, which cannot overwrite, `room` stores it later."""
        blob.until_ms = until_ms
        blob.spare_ms = spare_ms
        trailer = TRAILER.pack(until_ms, spare_ms, blob.size)
        try:
            self._storage.write(stored_name(cid, blob), blob.bytes - TRAILER.size, trailer)
        except DiskFull:
            self._unwritten_expiries.add(cid)
        else:
            self._unwritten_expiries.discard(cid)

    def drop(self, cid: str) -> None:
        """Delete a complete or partial blob, unless it is being downloaded."""
        blob = self.blobs.get(cid)
        if blob is not None and not blob.active_downloads:
            self._storage.remove(stored_name(cid, blob))
            del self.blobs[cid]
            for name in [name for name, target in self._links.items() if target == cid]:
                self._storage.remove(name + _LINK)
                del self._links[name]

    def evict_overdraft(self, added_bytes: int = 0) -> None:
        """Evict blobs while space is overcommitted, as far as that is possible, after `added_bytes` were stored."""
        if self._take_allowance(added_bytes):
            return
        if (free := self.free_bytes()) < 0:
            self.evict(-free)
        else:
            self._renew_allowance(free)

    def evict(self, count: int) -> int:
        """Evict blobs until they add up to `count` bytes, as far as that is possible. Return their size."""
        freed_bytes = 0
        for cid in self._evictable():
            if freed_bytes >= count:
                break
            freed_bytes += self.blobs[cid].bytes - self.blobs[cid].missing_bytes
            self.drop(cid)
        return freed_bytes

    def excess_bytes(self) -> int:
        """Evict blobs while the quota is exceeded, and return by how much it still is."""
        excess_bytes = sum(blob.bytes - blob.missing_bytes for blob in self.blobs.values()) - self.quota_bytes
        return max(0, excess_bytes - self.evict(excess_bytes)) if excess_bytes > 0 else 0

    def make_room(self, count: int, *, reserved_bytes: int = 0, written_bytes: int = 0) -> None:
        """Evict blobs until `count` bytes fit, or raise DiskFull. `count` includes the already `reserved_bytes`.

        A blob that exceeds the whole quota together with its `written_bytes` never fits, which is a plain LocalError.
        """
        if self._take_allowance(count):
            return
        self.room()
        free = self.free_bytes() + reserved_bytes
        if count <= free + self._evictable_bytes():
            for cid in self._evictable():
                if count <= free:
                    break
                self.drop(cid)
                free = self.free_bytes() + reserved_bytes
        if count > free:
            free_mb = min(self.quota_bytes, self._storage.free_bytes()) / MICRO
            reserved_mb = DISK_SPARE_BYTES / MICRO
            message = (
                f"{self._storage}: {count / MICRO:.1f} MB do not fit: {free_mb:.0f} MB are free, "
                f"and {reserved_mb:.0f} MB are reserved"
            )
            error_type = LocalError if written_bytes + count > self.quota_bytes else DiskFull
            raise error_type(message, field="disk", fix="free disk space there, or choose another --home")
        self._renew_allowance(free - count)

    def _take_allowance(self, count: int) -> bool:
        """Return whether `count` bytes fit without counting the space again. If not, the allowance ends."""
        fits = count <= self._allowance_bytes and 0 <= self._clock.unix_ms() - self._counted_at_ms < SPACE_RECOUNT_MS
        self._allowance_bytes = self._allowance_bytes - count if fits else -1
        return fits

    def _renew_allowance(self, free_bytes: int) -> None:
        if len(self.blobs) > SPACE_COUNTED_BLOBS_MAX:
            self._allowance_bytes = free_bytes // SPACE_ALLOWANCE_DIVISOR
            self._counted_at_ms = self._clock.unix_ms()


def stored_name(cid: str, blob: StoredBlob) -> str:
    """Return the name of a blob's array in the storage."""
    return cid if blob.is_complete else cid + PART
