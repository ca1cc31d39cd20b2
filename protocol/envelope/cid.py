"""Computes the content identifier (CID) of a blob.

A CID is what `ipfs add --cid-version=1 --raw-leaves` prints: the file is cut into 256 KiB chunks, each a raw block;
above one chunk, a balanced tree of UnixFS file nodes (dag-pb) with at most 174 links each stands over them. A CID is
text in lower-case base32 with the multibase prefix `b`. Sources: the specifications of CIDv1, dag-pb and UnixFS.

The blob's size and its chunk hashes (the leaves) determine the whole tree. A receiver that has checked both against
the CID can verify each chunk separately, and never has to parse a tree that a peer has built.
"""

from __future__ import annotations

import re
from base64 import b32encode
from functools import lru_cache
from hashlib import sha256
from typing import IO, NamedTuple

import varint  # type: ignore[import-untyped]

CHUNK_BYTES = 256 * 1024
NODE_LINKS_MAX = 174
LEAF_BYTES = 32
_RAW = b"\x01\x55\x12\x20"  # prefix of a chunk's binary CID: version 1, raw codec, SHA-256 of 32 bytes
_DAG_PB = b"\x01\x70\x12\x20"  # prefix of an inner node's binary CID, with the dag-pb codec
_NO_NAME = b"\x12\x00"  # the empty name field of a link
_TEXT = re.compile(r"baf(?:krei|ybei)[a-z2-7]{52}")


class _Node(NamedTuple):
    """A block of the tree: its binary CID, the file bytes below it, and the block bytes of its whole subtree."""

    cid: bytes
    file_bytes: int
    tree_bytes: int


def cid_of(data: bytes | memoryview) -> str:
    """Return the CID of `data` as a file, e.g. 'bafkrei…' up to 256 KiB and 'bafybei…' above."""
    view = memoryview(data)
    chunks = (view[start : start + CHUNK_BYTES] for start in range(0, max(1, len(view)), CHUNK_BYTES))
    return cid_of_leaves(b"".join(map(leaf_of, chunks)), len(view))


def cid_of_stream(file: IO[bytes], size: int) -> str:
    """Return the CID of a file's next `size` bytes, with only one chunk in memory at a time."""
    chunks = (file.read(min(CHUNK_BYTES, size - start)) for start in range(0, max(1, size), CHUNK_BYTES))
    return cid_of_leaves(b"".join(map(leaf_of, chunks)), size)


def leaf_of(chunk: bytes | memoryview) -> bytes:
    """Return a chunk's leaf in the tree, which is its SHA-256."""
    return sha256(chunk).digest()


def chunks_in(size: int) -> int:
    """Return the number of chunks in a file of `size` bytes. An empty file has one empty chunk."""
    return max(1, -(-size // CHUNK_BYTES))


def cid_of_leaves(leaves: bytes, size: int) -> str:
    """Return the CID of a file, given its concatenated chunk hashes and its size."""
    if len(leaves) != LEAF_BYTES * chunks_in(size):
        raise ValueError(f"{len(leaves)} bytes of chunk hashes do not match a size of {size} bytes")
    level = [
        _leaf(leaves[LEAF_BYTES * index : LEAF_BYTES * (index + 1)], min(CHUNK_BYTES, size - CHUNK_BYTES * index))
        for index in range(chunks_in(size))
    ]
    while len(level) > 1:
        level = [_parent(level[start : start + NODE_LINKS_MAX]) for start in range(0, len(level), NODE_LINKS_MAX)]
    return "b" + b32encode(level[0].cid).decode().lower().rstrip("=")


def is_cid(text: str) -> bool:
    """Return whether `text` has the form of a CID that `cid_of` can produce. Safe as a file name when true."""
    return _TEXT.fullmatch(text) is not None


def _leaf(digest: bytes, size: int) -> _Node:
    return _Node(_RAW + digest, size, size)


def _parent(children: list[_Node]) -> _Node:
    links = b"".join(
        _field(0x12, _field(0x0A, child.cid) + _NO_NAME + b"\x18" + _varint(child.tree_bytes)) for child in children
    )
    file_bytes = sum(child.file_bytes for child in children)
    sizes = b"".join(b"\x20" + _varint(child.file_bytes) for child in children)
    block = links + _field(0x0A, b"\x08\x02\x18" + _varint(file_bytes) + sizes)
    tree_bytes = len(block) + sum(child.tree_bytes for child in children)
    return _Node(_DAG_PB + sha256(block).digest(), file_bytes, tree_bytes)


def _field(tag: int, value: bytes) -> bytes:
    return bytes([tag]) + _varint(len(value)) + value


@lru_cache(maxsize=64)  # All chunks but the last have the same size, so a tree repeats few numbers.
def _varint(number: int) -> bytes:
    return bytes(varint.encode(number))
