"""Writes git's pack and index files, as gitformat-pack(5) and gitformat-index(5) describe them."""

from __future__ import annotations

import hashlib
import struct
import zlib
from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, field

_TYPE_NUMBERS = {"commit": 1, "tree": 2, "blob": 3, "tag": 4}
_ASSUME_UNCHANGED = 0x8000
_HAS_EXTENDED_FLAGS = 0x4000
_INTENT_TO_ADD = 0x2000
_NAME_LENGTH_MAX = 0xFFF


@dataclass(slots=True)
class ObjectStore:
    """Git objects by their hexadecimal ids. `algorithm` is the repository's hash, sha1 or sha256."""

    algorithm: str
    objects: dict[str, tuple[str, bytes]] = field(default_factory=dict)

    def add(self, kind: str, content: bytes) -> str:
        object_id = _digest(self.algorithm, f"{kind} {len(content)}\0".encode() + content).hex()
        self.objects[object_id] = (kind, content)
        return object_id

    def pack_files(self) -> dict[str, bytes]:
        """Return a pack of all objects and its index, by their paths in a `.git` folder."""
        object_ids = sorted(self.objects)
        pack = bytearray(struct.pack(">4sII", b"PACK", 2, len(object_ids)))
        checksums = bytearray()
        offsets = bytearray()
        for object_id in object_ids:
            entry = _pack_entry(*self.objects[object_id])
            checksums += struct.pack(">I", zlib.crc32(entry))
            offsets += struct.pack(">I", len(pack))
            pack += entry
        pack_id = _digest(self.algorithm, bytes(pack))
        first_bytes = [int(object_id[:2], 16) for object_id in object_ids]
        header = struct.pack(">4s257I", b"\xfftOc", 2, *(bisect_right(first_bytes, byte) for byte in range(256)))
        index = header + bytes.fromhex("".join(object_ids)) + checksums + offsets + pack_id
        stem = f"objects/pack/pack-{pack_id.hex()}"
        return {f"{stem}.pack": bytes(pack) + pack_id, f"{stem}.idx": index + _digest(self.algorithm, index)}


@dataclass(frozen=True, slots=True, order=True)
class IndexEntry:
    """A tracked file. Git does not look at one that `is_unchanged`, and so needs no object for it."""

    path: bytes
    mode: int
    object_id: str
    is_unchanged: bool = False
    is_new: bool = False


def index_file(entries: Iterable[IndexEntry], algorithm: str) -> bytes:
    """Return an index without times, sizes and owners, which would differ on another machine."""
    records = []
    for entry in sorted(entries):
        flags = min(len(entry.path), _NAME_LENGTH_MAX) | _ASSUME_UNCHANGED * entry.is_unchanged
        record = struct.pack(">24xI12x", entry.mode) + bytes.fromhex(entry.object_id)
        if entry.is_new:
            record += struct.pack(">HH", flags | _HAS_EXTENDED_FLAGS, _INTENT_TO_ADD)
        else:
            record += struct.pack(">H", flags)
        record += entry.path
        records.append(record + bytes(8 - len(record) % 8))
    content = struct.pack(">4sII", b"DIRC", 3, len(records)) + b"".join(records)
    return content + _digest(algorithm, content)


def _pack_entry(kind: str, content: bytes) -> bytes:
    header = bytearray([_TYPE_NUMBERS[kind] << 4 | len(content) & 0xF])
    size = len(content) >> 4
    while size:
        header[-1] |= 0x80
        header.append(size & 0x7F)
        size >>= 7
    return bytes(header) + zlib.compress(content, 1)


def _digest(algorithm: str, data: bytes) -> bytes:
    return hashlib.new(algorithm, data, usedforsecurity=False).digest()
