"""Which blobs a store holds and for how long, whether another one fits, and which are evicted for it."""

from __future__ import annotations

import structlog

from ...protocol.envelope.cid import is_cid
from ...protocol.errors import LocalError
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.limits.shared import MICRO
from ...protocol.ports.machine import Clock
from ..limits.transport import DISK_SPARE_BYTES
from .backends import BlobStorage
from .stored_blob import END, StoredBlob, length_of

_log = structlog.get_logger()
PART = ".part"
NEW = ".new"
_LINK = ".link"


class BlobInventory:
    """The blobs of a storage, as found there at the start. `quota_bytes` bounds everything in it."""

    def __init__(self, storage: BlobStorage, quota_bytes: int, clock: Clock) -> None:
        self._storage = storage
        self._quota = quota_bytes
        self._clock = clock
        self.blobs: dict[str, StoredBlob] = {}
        self.pending_bytes = 0
        """Bytes in the storage that belong to no blob yet."""
        self._links: dict[str, str] = {}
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
        """Record the blob in an array of the storage. An unfinished array is removed."""
        cid = name.removesuffix(PART)
        part = name.endswith(PART)
        if is_cid(cid) and length >= END.size:
            until_ms, spare_ms, size = END.unpack(self._storage.read(name, length - END.size, END.size))
            if size <= STORED_MAX_BYTES and length_of(size) == length:
                self.blobs[cid] = StoredBlob(size, until_ms, spare_ms, looked=not part)
                return
        if is_cid(cid) or name.endswith(NEW):
            _log.info("blob_unfinished", name=name, bytes=length)
            self._storage.remove(name)

    def room(self) -> int:
        """Bytes that another blob may have, once all is removed whose time is over."""
        now_ms = self._clock.unix_ms()
        for cid in [cid for cid in self._unneeded() if self.blobs[cid].spare_ms <= now_ms]:
            self.drop(cid)
        free = self._free() + self._spared()
        return max(0, free - (length_of(free) - free)) if free > 0 else 0

    def _unneeded(self) -> list[str]:
        """What could go, the one first whose last use is longest ago."""
        now_ms = self._clock.unix_ms()
        over = [cid for cid, held in self.blobs.items() if held.until_ms <= now_ms and not held.bringing]
        return sorted(over, key=lambda cid: self.blobs[cid].until_ms)

    def _spared(self) -> int:
        return sum(self.blobs[cid].bytes - self.blobs[cid].owed for cid in self._unneeded())

    def _free(self) -> int:
        """Bytes that quota and disk leave; below 0 when more is promised than there is."""
        used = self.pending_bytes
        owed = 0
        for held in self.blobs.values():
            promised = min(held.owed, held.promised)
            used += held.bytes - held.owed + promised
            owed += promised
        return min(self._quota - used, self._storage.free_bytes() - owed - DISK_SPARE_BYTES)

    def link(self, name: str, cid: str) -> None:
        """Give a blob a second name, for as long as it is held."""
        self._storage.write(name + _LINK, 0, cid.encode())
        self._links[name] = cid

    def resolve(self, name: str) -> str:
        """The CID that a link names; any other name as it is."""
        return self._links.get(name, name)

    def keep(self, cid: str, until_ms: int) -> None:
        """Nobody's need makes another's time shorter."""
        held = self.blobs.get(cid)
        if held is not None and held.until_ms < until_ms:
            held.until_ms = until_ms
            self._note(cid, held)

    def spare(self, cid: str, until_ms: int) -> None:
        """Beyond its time, as a part of the room that others are offered."""
        held = self.blobs.get(cid)
        if held is not None and held.spare_ms < until_ms:
            held.spare_ms = until_ms
            self._note(cid, held)

    def _note(self, cid: str, held: StoredBlob) -> None:
        end = END.pack(held.until_ms, held.spare_ms, held.size)
        self._storage.write(stored_name(cid, held), held.bytes - END.size, end)

    def drop(self, cid: str) -> None:
        """Whole or in part, unless it is just being brought."""
        held = self.blobs.get(cid)
        if held is not None and not held.bringing:
            self._storage.remove(stored_name(cid, held))
            del self.blobs[cid]
            for name in [name for name, target in self._links.items() if target == cid]:
                self._storage.remove(name + _LINK)
                del self._links[name]

    def make_room(self, count: int, *, promised: int = 0) -> None:
        """Evict blobs until so many bytes fit, or raise LocalError. `promised` of them are counted as used already."""
        self.room()
        free = self._free() + promised
        if count <= free + self._spared():
            for cid in self._unneeded():
                if count <= free:
                    break
                self.drop(cid)
                free = self._free() + promised
        if count > free:
            there = min(self._quota, self._storage.free_bytes()) / MICRO
            kept = DISK_SPARE_BYTES / MICRO
            said = (
                f"{self._storage}: {count / MICRO:.1f} MB do not fit: {there:.0f} MB are free, and {kept:.0f} MB are "
                "reserved"
            )
            raise LocalError(said, field="disk", fix="free disk space there, or choose another --home")


def stored_name(cid: str, held: StoredBlob) -> str:
    """The name of a blob's array in the storage."""
    return cid if held.whole else cid + PART
