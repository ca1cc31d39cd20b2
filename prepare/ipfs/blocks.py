"""Parses CIDs and UnixFS blocks from untrusted bytes, following the CID, dag-pb and UnixFS specifications.

Malformed input raises ValueError.
"""

from __future__ import annotations

import hashlib
from base64 import b32decode, b32encode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from io import BytesIO

import varint  # type: ignore[import-untyped]
from blake3 import blake3

RAW = 0x55
DAG_PB = 0x70
IDENTITY = 0x00
SHA2_256 = 0x12
CID_MAX_CHARS = 400  # an inline CID holds up to 128 bytes
DIGEST_MIN_BYTES = 20  # a shorter hash would prove nothing
_HASHES: dict[int, Callable[[bytes], bytes]] = {
    SHA2_256: lambda data: hashlib.sha256(data).digest(),
    0x13: lambda data: hashlib.sha512(data).digest(),
    0x14: lambda data: hashlib.sha3_512(data).digest(),
    0x16: lambda data: hashlib.sha3_256(data).digest(),
    0x1E: lambda data: blake3(data).digest(),
    0xB220: lambda data: hashlib.blake2b(data, digest_size=32).digest(),
}
_BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
_DECODERS: dict[str, Callable[[str], bytes]] = {
    "b": lambda text: b32decode(text + "=" * (-len(text) % 8), casefold=True),
    "f": bytes.fromhex,
    "k": lambda text: _big_endian(int(text, 36)),
    "z": lambda text: _big_endian(sum(_BASE58.index(char) * 58**power for power, char in enumerate(reversed(text)))),
}


@dataclass(frozen=True, slots=True)
class Cid:
    """A content identifier of version 0 or 1. `str` gives version 1 in base32, which names the same block."""

    codec: int
    hash_code: int
    digest: bytes

    @classmethod
    def from_text(cls, text: str) -> Cid:
        text = f"z{text}" if text.startswith("Qm") else text
        decode = _DECODERS.get(text[:1].lower())
        try:
            data = decode(text[1:]) if decode is not None and len(text) <= CID_MAX_CHARS else b""
        except (ValueError, OverflowError):
            data = b""
        return cls.from_bytes(data)

    @classmethod
    def from_bytes(cls, data: bytes) -> Cid:
        if len(data) == 34 and data[:2] == b"\x12\x20":
            return cls(DAG_PB, SHA2_256, data[2:])
        if data[:1] != b"\x01":
            raise ValueError("it is not a CID")
        codec, offset = _read_varint(data, 1)
        hash_code, offset = _read_varint(data, offset)
        length, offset = _read_varint(data, offset)
        if len(data) - offset != length or len(data) > CID_MAX_CHARS:
            raise ValueError("the CID is truncated or too long")
        if codec not in (RAW, DAG_PB):
            raise ValueError(f"the CID has the codec {codec:#x}, so it is not a file or directory")
        if hash_code != IDENTITY and (hash_code not in _HASHES or length < DIGEST_MIN_BYTES):
            raise ValueError(f"the CID has a hash that cannot be verified here ({hash_code:#x}, {length} bytes)")
        return cls(codec, hash_code, data[offset:])

    def matches(self, block: bytes) -> bool:
        """Return whether this is the CID of `block`."""
        if self.hash_code == IDENTITY:
            return block == self.digest
        return _HASHES[self.hash_code](block).startswith(self.digest)

    def __str__(self) -> str:
        head = b"".join(map(varint.encode, (1, self.codec, self.hash_code, len(self.digest))))
        return "b" + b32encode(head + self.digest).decode().lower().rstrip("=")


class NodeType(IntEnum):
    RAW = 0
    DIRECTORY = 1
    FILE = 2
    METADATA = 3
    SYMLINK = 4
    SHARD = 5  # a part of a large directory (HAMT)


@dataclass(frozen=True, slots=True)
class UnixFsNode:
    """A parsed block. A file's content is `data` followed by its linked parts, whose sizes are `link_sizes`."""

    type: NodeType
    data: bytes = b""
    links: tuple[tuple[bytes, Cid], ...] = ()  # name and target
    link_sizes: tuple[int, ...] = ()
    fanout: int = 0  # The number of buckets, if this is a directory shard.

    @property
    def is_file(self) -> bool:
        return self.type in (NodeType.RAW, NodeType.FILE)

    @property
    def is_directory(self) -> bool:
        return self.type in (NodeType.DIRECTORY, NodeType.SHARD)

    @property
    def size(self) -> int:
        """The file's size in bytes."""
        return len(self.data) + sum(self.link_sizes)


def parse_block(cid: Cid, block: bytes) -> UnixFsNode:
    """Parse a block that has already been verified against `cid`."""
    if cid.codec == RAW:
        return UnixFsNode(NodeType.RAW, block)
    links = list[tuple[bytes, Cid]]()
    unixfs = b""
    for number, value in _fields(block):
        if number == 1:
            unixfs = _bytes(value)
        elif number == 2:
            link = dict(_fields(_bytes(value)))
            links.append((_bytes(link.get(2, b"")), Cid.from_bytes(_bytes(link.get(1, b"")))))
    fields = list(_fields(unixfs))
    last_values = dict(fields)
    if last_values.get(1) not in list(NodeType):
        raise ValueError("a block is not UnixFS")
    sizes = tuple(size for number, value in fields if number == 4 for size in _numbers(value))
    kind = NodeType(_number(last_values[1]))
    fanout = _number(last_values.get(6, 0))
    node = UnixFsNode(kind, _bytes(last_values.get(2, b"")), tuple(links), sizes, fanout)
    if node.is_file and (len(sizes) != len(links) or last_values.get(3, node.size) != node.size):
        raise ValueError("the sizes in a block do not add up")
    return node


def _fields(message: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the (field number, value) pairs of a protobuf message."""
    offset = 0
    while offset < len(message):
        key, offset = _read_varint(message, offset)
        if key & 7 not in (0, 2):
            raise ValueError("a block is not dag-pb")
        value, offset = _read_varint(message, offset)
        if key & 7 == 0:
            yield key >> 3, value
            continue
        if offset + value > len(message):
            raise ValueError("a block is truncated")
        yield key >> 3, message[offset : offset + value]
        offset += value


def _bytes(value: int | bytes) -> bytes:
    if isinstance(value, int):
        raise ValueError("a block is not dag-pb")
    return value


def _number(value: int | bytes) -> int:
    if not isinstance(value, int):
        raise ValueError("a block is not UnixFS")
    return value


def _numbers(value: int | bytes) -> Iterator[int]:
    """Yield the integers of a repeated field's entry, which is either one value or a packed list."""
    if isinstance(value, int):
        yield value
        return
    offset = 0
    while offset < len(value):
        number, offset = _read_varint(value, offset)
        yield number


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    stream = BytesIO(data[offset : offset + 10])
    try:
        return varint.decode_stream(stream), offset + stream.tell()
    except TypeError:  # how the library fails at the end of a stream
        raise ValueError("a number in it is truncated") from None


def _big_endian(number: int) -> bytes:
    return number.to_bytes((number.bit_length() + 7) // 8, "big")
