"""Chaining values of BLAKE3's inner tree, computed with numpy for many nodes at a time.

The `blake3` package gives the root alone, and a proof for a slice needs the nodes below it. Arrays of chaining values
are uint32 with one row of eight words for each node. Source: the BLAKE3 specification, sections 2.1 to 2.5.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from ..limits.verification import SLICE_BYTES

Words = NDArray[np.uint32]
Indices = NDArray[np.int64]

_CHUNK_BYTES = 1_024
_BLOCK_BYTES = 64
_CHUNKS_PER_SLICE = SLICE_BYTES // _CHUNK_BYTES
_CHUNK_START = 1
_CHUNK_END = 2
_PARENT = 4
_ROOT = 8
_BATCH_SLICES = 1_024  # the working set stays in a CPU's second-level cache
_IV = np.array(
    [0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19], np.uint32
)[:, None]
_PERMUTATION = [2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8]
_BY_ONE, _BY_TWO, _BY_THREE = ([(row + by) % 4 for row in range(4)] for by in (1, 2, 3))


def slice_values(data: bytes | memoryview, indices: Indices) -> Words:
    """Return the chaining values of the slices concatenated in `data`, which have these `indices` in the input.

    Only the last slice may be short. The input must have more than one slice, since none of these values is a root.
    """
    view = memoryview(data)
    full_slices = len(data) // SLICE_BYTES
    values = np.empty((len(indices), 8), np.uint32)
    for first in range(0, full_slices, _BATCH_SLICES):
        end = min(full_slices, first + _BATCH_SLICES)
        counters = (indices[first:end, None] * _CHUNKS_PER_SLICE + np.arange(_CHUNKS_PER_SLICE)).reshape(-1)
        nodes = _chunks(view[first * SLICE_BYTES : end * SLICE_BYTES], counters)
        while len(nodes) > end - first:
            nodes = parents(nodes)
        values[first:end] = nodes
    if tail := view[full_slices * SLICE_BYTES :]:
        starts = range(0, len(tail), _CHUNK_BYTES)
        counters = indices[-1:] * _CHUNKS_PER_SLICE
        nodes = np.concatenate(
            [_chunks(tail[start : start + _CHUNK_BYTES], counters + start // _CHUNK_BYTES) for start in starts]
        )
        while len(nodes) > 1:
            nodes = parents(nodes)
        values[full_slices] = nodes[0]
    return values


def parents(nodes: Words, *, root: bool = False) -> Words:
    """Return the next level of the tree. Neighbours are joined, and a last node without a sibling moves up as is."""
    pairs = len(nodes) // 2
    message = np.ascontiguousarray(nodes[: 2 * pairs].reshape(pairs, 16).T)
    flags = _PARENT | (_ROOT if root else 0)
    joined = _compress(np.repeat(_IV, pairs, axis=1), message, np.zeros(pairs, np.int64), _BLOCK_BYTES, flags)
    return np.concatenate([joined.T, nodes[2 * pairs :]])


def _chunks(data: memoryview, counters: Indices) -> Words:
    """Return the chaining values of full chunks, or of a single short chunk."""
    size = len(data) // len(counters)
    padded = bytes(data) + bytes(-size % _BLOCK_BYTES) if size % _BLOCK_BYTES else data
    blocks = np.frombuffer(padded, "<u4").reshape(len(counters), -1, 16)
    values = np.repeat(_IV, len(counters), axis=1)
    for number, start in enumerate(range(0, size, _BLOCK_BYTES)):
        flags = (0 if start else _CHUNK_START) | (_CHUNK_END if start + _BLOCK_BYTES >= size else 0)
        message = np.ascontiguousarray(blocks[:, number].T)
        values = _compress(values, message, counters, min(_BLOCK_BYTES, size - start), flags)
    return values.T


def _compress(values: Words, message: Words, counters: Indices, length: int, flags: int) -> Words:
    """Apply the compression function to each column, which has 8 rows of `values` and 16 of `message`."""
    a = values[:4].copy()
    b = values[4:].copy()
    c = np.repeat(_IV[:4], len(counters), axis=1)
    d = np.empty_like(a)
    d[0] = counters & 0xFFFFFFFF
    d[1] = counters >> 32
    d[2] = length
    d[3] = flags
    order = list(range(16))
    scratch = np.empty_like(a)
    for _ in range(7):
        _mix(a, b, c, d, message[order[0:8:2]], message[order[1:8:2]], scratch)
        b = b[_BY_ONE]
        c = c[_BY_TWO]
        d = d[_BY_THREE]
        _mix(a, b, c, d, message[order[8::2]], message[order[9::2]], scratch)
        b = b[_BY_THREE]
        c = c[_BY_TWO]
        d = d[_BY_ONE]
        order = [order[index] for index in _PERMUTATION]
    return np.concatenate([a ^ c, b ^ d])


def _mix(a: Words, b: Words, c: Words, d: Words, x: Words, y: Words, scratch: Words) -> None:
    """Apply four quarter rounds in parallel, in place."""
    for word, first, second in (x, 16, 12), (y, 8, 7):
        a += b
        a += word
        d ^= a
        _rotate_right(d, first, scratch)
        c += d
        b ^= c
        _rotate_right(b, second, scratch)


def _rotate_right(words: Words, bits: int, scratch: Words) -> None:
    np.left_shift(words, 32 - bits, out=scratch)
    words >>= bits
    words |= scratch
