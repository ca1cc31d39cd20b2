"""Slices of one part of a state, with a proof against the part's ordinary BLAKE3 hash.

A request is the indices of the slices: ascending, as little-endian uint32. The answer, an opening, is the size of the
whole part (little-endian uint64), the slices back to back, and the chaining values of the siblings that are needed to
reach the root: level by level from the slices up, each level from left to right.
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Iterable

import numpy as np
from blake3 import blake3

from ..errors import RemoteError
from ..limits.verification import PIECE_BYTES, SLICE_BYTES, SLICES_MAX
from .subtrees import Indices, Words, parents, slice_values

_SIZE = struct.Struct("<Q")
_VALUE_BYTES = 32


def slices_in(size: int) -> int:
    """Return how many slices a part of `size` bytes has."""
    return -(-size // SLICE_BYTES)


def encode_slices(indices: Iterable[int]) -> bytes:
    """Return the request for these slices."""
    return np.array(sorted(set(indices)), "<u4").tobytes()


def decode_slices(request: bytes, size: int) -> Indices:
    """Return the slice indices in a request for a part of `size` bytes, none if it is empty. Raises RemoteError."""
    if not request or len(request) % 4 or len(request) > 4 * SLICES_MAX:
        raise RemoteError(f"a request for slices cannot have {len(request)} bytes")
    indices = np.frombuffer(request, "<u4").astype(np.int64)
    if not size:
        return indices[:0]
    if (np.diff(indices) <= 0).any() or indices[-1] >= slices_in(size):
        raise RemoteError(f"the slices are not in ascending order, or not all among {slices_in(size)}")
    return indices


def open_slices(part: bytes | memoryview, request: bytes, values: Words | None = None) -> Generator[None, None, bytes]:
    """Build the opening of the requested slices.

    Without the chaining `values` of all slices, this hashes the whole part and yields after each piece of it.
    """
    view = memoryview(part)
    indices = decode_slices(request, len(part))
    slices = [view[index * SLICE_BYTES : (index + 1) * SLICE_BYTES] for index in indices.tolist()]
    siblings = []
    if len(indices) < slices_in(len(view)):
        level = values if values is not None else (yield from _all_values(view))
        while len(level) > 1:
            siblings.append(level[_siblings(indices, len(level))].astype("<u4").tobytes())
            level = parents(level)
            indices = np.unique(indices // 2)
    return b"".join([_SIZE.pack(len(view)), *slices, *siblings])


def _all_values(part: memoryview) -> Generator[None, None, Words]:
    pieces = []
    for start in range(0, len(part), PIECE_BYTES):
        piece = part[start : start + PIECE_BYTES]
        pieces.append(slice_values(piece, start // SLICE_BYTES + np.arange(slices_in(len(piece)))))
        yield
    return np.concatenate(pieces)


def check_slices(opening: bytes | memoryview, request: bytes, part_hash: bytes) -> tuple[int, memoryview]:
    """Verify an opening, and return the part's size and the concatenated slices. Raises RemoteError."""
    if len(opening) < _SIZE.size:
        raise RemoteError("the Merkle opening is truncated")
    (size,) = _SIZE.unpack_from(opening)
    if slices_in(size) > 2**32:
        raise RemoteError(f"no part has {size} bytes")
    indices = decode_slices(request, size)
    count = slices_in(size)
    length = len(indices) * SLICE_BYTES - (-size % SLICE_BYTES if count - 1 in indices[-1:] else 0)
    data = memoryview(opening)[_SIZE.size :][:length]
    proof = memoryview(opening)[_SIZE.size + length :]
    if len(data) < length or len(proof) % _VALUE_BYTES:
        raise RemoteError("the Merkle opening is truncated")
    if len(indices) == count and not proof:
        root = blake3(data).digest()
    elif count > 1:
        root = _root(slice_values(data, indices), indices, count, np.frombuffer(proof, "<u4").reshape(-1, 8))
    else:
        raise RemoteError("the proof of the slices is too long")
    if root != part_hash:
        raise RemoteError("the slices do not match the claim")
    return size, data


def _root(values: Words, indices: Indices, count: int, proof: Words) -> bytes:
    while count > 1:
        siblings = _siblings(indices, count)
        if len(proof) < len(siblings):
            raise RemoteError("the proof of the slices is too short")
        values = np.concatenate([values, proof[: len(siblings)]])[np.argsort(np.concatenate([indices, siblings]))]
        values = parents(values, root=count == 2)
        proof = proof[len(siblings) :]
        indices = np.unique(indices // 2)
        count = (count + 1) // 2
    if len(proof):
        raise RemoteError("the proof of the slices is too long")
    return values.astype("<u4").tobytes()


def _siblings(indices: Indices, count: int) -> Indices:
    """Return the nodes that a verifier lacks to compute the parents of `indices`, in a level of `count` nodes."""
    siblings = np.setdiff1d(indices ^ 1, indices)
    return siblings[siblings < count]
