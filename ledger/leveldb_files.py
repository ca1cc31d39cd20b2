"""Reads the records of a LevelDB from its files, so that a store can move to SQLite where plyvel is not installed.

The formats are those of LevelDB's `doc/log_format.md` and `doc/table_format.md`, and of Snappy's format description.
The readers on PyPI are made for forensics, and recover what they can. This one verifies every checksum and reads only
the files that the manifest names, because a missing or outdated record would change a balance.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from itertools import chain
from pathlib import Path
from typing import NamedTuple

_LOG_BLOCK_BYTES = 32_768
_LOG_HEADER = struct.Struct("<IHB")  # checksum, length and kind of a fragment
_WHOLE, _FIRST, _MIDDLE, _LAST = range(1, 5)
_FOOTER_BYTES = 48
_TABLE_MAGIC = struct.pack("<Q", 0xDB4775248B80FB57)
_UNCOMPRESSED, _SNAPPY = range(2)


class DamagedLevelDb(Exception):
    """A file of the database is missing or does not hold what LevelDB wrote."""


class _Write(NamedTuple):
    sequence: int
    key: bytes
    value: bytes | None  # None deletes the key


@dataclass(slots=True)
class _Manifest:
    """The numbers of the files that make up the database. A table is a pair of its level and its number."""

    first_log: int | None = None
    tables: set[tuple[int, int]] = field(default_factory=set)


class _Cursor:
    """Reads values from bytes, one after the other."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset = 0

    def has_more(self) -> bool:
        return self._offset < len(self._data)

    def take(self, count: int) -> bytes:
        start = self._offset
        self._offset += count
        if self._offset > len(self._data):
            raise DamagedLevelDb("a record is cut short")
        return self._data[start : self._offset]

    def integer(self, byte_count: int) -> int:
        return int.from_bytes(self.take(byte_count), "little")

    def varint(self) -> int:
        number = 0
        for shift in range(0, 64, 7):
            byte = self.integer(1)
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                return number
        raise DamagedLevelDb("a number is too long")

    def string(self) -> bytes:
        return self.take(self.varint())


def read_records(folder: Path) -> dict[bytes, bytes]:
    """Return all records in key order, without changing any file. Raises DamagedLevelDb or OSError."""
    manifest = _read_manifest(folder)
    if manifest.first_log is None:
        raise DamagedLevelDb("its manifest is incomplete")
    logs = {int(path.stem) for path in folder.glob("*.log") if path.stem.isdecimal()}
    if manifest.first_log:  # LevelDB creates a log before the manifest names it
        logs.add(manifest.first_log)
    sources = [_table_writes(folder / f"{number:06}.ldb") for _, number in manifest.tables]
    sources += [_log_writes(folder / f"{number:06}.log") for number in logs if number >= manifest.first_log]
    newest: dict[bytes, _Write] = {}
    for write in chain.from_iterable(sources):
        if write.sequence >= newest.get(write.key, write).sequence:
            newest[write.key] = write
    return {key: write.value for key, write in sorted(newest.items()) if write.value is not None}


def _read_file(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        raise DamagedLevelDb(f"its file {path.name} is missing") from None


def _read_manifest(folder: Path) -> _Manifest:
    name = _read_file(folder / "CURRENT")
    if not re.fullmatch(rb"MANIFEST-\d+\n", name):
        raise DamagedLevelDb("its file CURRENT names no manifest")
    manifest = _Manifest()
    for edit in map(_Cursor, _log_records(folder / name.decode().strip())):
        while edit.has_more():
            match edit.varint():
                case 1:  # the name of the comparator
                    edit.string()
                case 2:
                    manifest.first_log = edit.varint()
                case 3 | 4 | 9:  # counters that only a writer needs
                    edit.varint()
                case 5:  # the level and the key at which the next compaction starts
                    edit.varint()
                    edit.string()
                case 6:
                    manifest.tables.discard((edit.varint(), edit.varint()))
                case 7:  # a new table, followed by its size and its first and last key
                    manifest.tables.add((edit.varint(), edit.varint()))
                    edit.varint()
                    edit.string()
                    edit.string()
                case tag:
                    raise DamagedLevelDb(f"its manifest has the unknown field {tag}")
    return manifest


def _log_records(path: Path) -> Iterator[bytes]:
    """Join the fragments of a log. As in LevelDB, a last record that a crash has cut short is left out."""
    fragments: list[bytes] = []
    for kind, fragment in _log_fragments(path):
        if kind not in ((_MIDDLE, _LAST) if fragments else (_WHOLE, _FIRST)):
            raise DamagedLevelDb(f"a part of a record is missing in {path.name}")
        fragments.append(fragment)
        if kind in (_WHOLE, _LAST):
            yield b"".join(fragments)
            fragments.clear()


def _log_fragments(path: Path) -> Iterator[tuple[int, bytes]]:
    data = _read_file(path)
    content_end = len(data.rstrip(b"\0"))  # a power loss can leave zeros at the end
    for offset in range(0, len(data), _LOG_BLOCK_BYTES):
        block_end = offset + _LOG_BLOCK_BYTES
        while offset < content_end and offset + _LOG_HEADER.size <= min(block_end, len(data)):
            checksum, length, kind = _LOG_HEADER.unpack_from(data, offset)
            start = offset + _LOG_HEADER.size
            offset = start + length
            if len(data) < offset <= block_end:
                return
            _verify(data[start - 1 : offset], checksum, path)  # the checksum covers the kind too
            yield kind, data[start:offset]


def _log_writes(path: Path) -> Iterator[_Write]:
    for batch in map(_Cursor, _log_records(path)):
        first_sequence = batch.integer(8)
        for index in range(batch.integer(4)):
            has_value = batch.integer(1)
            key = batch.string()
            yield _Write(first_sequence + index, key, batch.string() if has_value else None)


def _table_writes(path: Path) -> Iterator[_Write]:
    table = _read_file(path)
    if not table.endswith(_TABLE_MAGIC):
        raise DamagedLevelDb(f"{path.name} is cut short")
    footer = _Cursor(table[-_FOOTER_BYTES:])
    _read_block(table, footer, path)  # the first block lists filters, which only speed up searches
    for _, location in _block_entries(_read_block(table, footer, path)):
        for tagged_key, value in _block_entries(_read_block(table, _Cursor(location), path)):
            sequence, has_value = divmod(int.from_bytes(tagged_key[-8:], "little"), 256)
            yield _Write(sequence, tagged_key[:-8], value if has_value else None)


def _read_block(table: bytes, location: _Cursor, path: Path) -> bytes:
    """Read, verify and decompress a block. It is followed by a compression type byte and a checksum of both."""
    offset = location.varint()
    length = location.varint()
    cursor = _Cursor(table[offset : offset + length + 5])
    block = cursor.take(length + 1)
    _verify(block, cursor.integer(4), path)
    if block[-1] not in (_UNCOMPRESSED, _SNAPPY):
        raise DamagedLevelDb(f"{path.name} has an unknown compression")
    return _decompress_snappy(block[:-1]) if block[-1] == _SNAPPY else block[:-1]


def _block_entries(block: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield a block's keys and values.

    Each key is stored without the prefix that it shares with the previous one. The block ends with search offsets,
    which are skipped.
    """
    offset_count = int.from_bytes(block[-4:], "little")
    cursor = _Cursor(block[: -4 * (offset_count + 1)])
    key = b""
    while cursor.has_more():
        prefix_length = cursor.varint()
        suffix_length = cursor.varint()
        value_length = cursor.varint()
        key = key[:prefix_length] + cursor.take(suffix_length)
        yield key, cursor.take(value_length)


def _decompress_snappy(data: bytes) -> bytes:
    cursor = _Cursor(data)
    expected_length = cursor.varint()
    output = bytearray()
    while cursor.has_more():
        size, kind = divmod(cursor.integer(1), 4)
        if kind == 0:  # literal bytes; the other kinds repeat earlier output
            output += cursor.take(1 + (size if size < 60 else cursor.integer(size - 59)))
            continue
        if kind == 1:
            length = size % 8 + 4
            distance = size // 8 * 256 + cursor.integer(1)
        else:
            length = size + 1
            distance = cursor.integer(2 if kind == 2 else 4)
        if not 0 < distance <= len(output):
            raise DamagedLevelDb("a compressed block is invalid")
        start = len(output) - distance
        output += (output[start : start + length] * (length // distance + 1))[:length]
    if len(output) != expected_length:
        raise DamagedLevelDb("a compressed block has the wrong length")
    return bytes(output)


def _verify(data: bytes, checksum: int, path: Path) -> None:
    """Check `data` against LevelDB's checksum, which is a CRC-32C that is rotated and offset by a constant."""
    table = _crc32c_table()
    crc = 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    crc ^= 0xFFFFFFFF
    if ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF != checksum:
        raise DamagedLevelDb(f"a record of {path.name} does not match its checksum")


@cache
def _crc32c_table() -> list[int]:
    table = list(range(256))
    for _ in range(8):
        table = [(entry >> 1) ^ (0x82F63B78 if entry & 1 else 0) for entry in table]
    return table
