"""Safetensors, read with suspicion and written in one canonical form. No torch, no pickle, numpy views only.

The reader accepts less than the format allows: the types of TYPES, no metadata, tensors that lie back to back and fill
the blob to its last byte, a bounded header. Whoever calls it decides whether a bad blob is our fault or a peer's.
"""

from __future__ import annotations

import json
import math
import struct
from collections.abc import Mapping
from mmap import mmap
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ...protocol.envelope.codec import read_json
from ..limits import TENSOR_NAME_MAX_CHARS, TENSORS_MAX, WEIGHTS_HEADER_MAX_BYTES

Array = NDArray[Any]
Layout = dict[str, tuple[str, tuple[int, ...]]]  # name -> (type, a key of TYPES, and shape)

BFLOAT16 = np.dtype([("bfloat16", "<u2")])
"""numpy has no such numbers: these are their 16 bits, under a name, so that nobody counts with them by mistake."""
_KINDS: dict[str, tuple[str, np.dtype[Any]]] = {
    "float64": ("F64", np.dtype("<f8")),
    "float32": ("F32", np.dtype("<f4")),
    "float16": ("F16", np.dtype("<f2")),
    "bfloat16": ("BF16", BFLOAT16),
    "complex64": ("C64", np.dtype("<c8")),
    "int64": ("I64", np.dtype("<i8")),
    "int32": ("I32", np.dtype("<i4")),
    "int16": ("I16", np.dtype("<i2")),
    "int8": ("I8", np.dtype("i1")),
    "uint8": ("U8", np.dtype("u1")),
    "bool": ("BOOL", np.dtype("?")),
}
TYPES = {name: kind for name, (_, kind) in _KINDS.items()}
"""What may stand in a blob, by the names that torch and numpy share."""
TYPES_BY_CODE = {code: name for name, (code, _) in _KINDS.items()}
_RANK_MAX = 8
_NUMBERS_MAX = 1 << 40  # Numpy counts the sides of an empty tensor, too, and cannot have more than fit into memory


class BadTensors(ValueError):
    """A blob that is not an acceptable safetensors file. The text says why, in one line."""


def type_name(array: Array) -> str:
    """The key of `array` in TYPES; of any other type, numpy's name."""
    return "bfloat16" if array.dtype == BFLOAT16 else array.dtype.name


def as_numeric(array: Array) -> Array:
    """An array that numpy can count with: bfloat16 as the float32 of the same value."""
    return (array.view("<u2").astype(np.uint32) << 16).view(np.float32) if array.dtype == BFLOAT16 else array


def read_tensors(blob: bytes | memoryview | mmap, header_max_bytes: int = WEIGHTS_HEADER_MAX_BYTES) -> dict[str, Array]:
    """Views into `blob`, by name. Raises BadTensors on anything unusual."""
    header, base = _header(blob, header_max_bytes)
    tensors: dict[str, Array] = {}
    spans: list[tuple[int, int]] = []
    for name, entry in header.items():
        kind, shape, first, last = _entry(name, entry)
        if last > len(blob) - base or math.prod(shape) * kind.itemsize != last - first:
            raise BadTensors(f"tensor {name[:40]!a} has a shape that does not match its bytes")
        spans.append((first, last))
        tensors[name] = np.frombuffer(blob, kind, math.prod(shape), base + first).reshape(shape)
        if kind == np.bool_ and tensors[name].view(np.uint8).max(initial=0) > 1:
            raise BadTensors(f"tensor {name[:40]!a} has boolean values other than 0 and 1")
    end = 0
    for first, last in sorted(spans):
        if first != end:
            raise BadTensors("tensors overlap or leave a gap")
        end = last
    if end != len(blob) - base:
        raise BadTensors(f"{len(blob) - base - end} bytes follow the last tensor")
    return tensors


def _header(blob: bytes | memoryview | mmap, max_bytes: int) -> tuple[dict[str, Any], int]:
    if len(blob) < 8:
        raise BadTensors("is shorter than a header")
    (length,) = struct.unpack_from("<Q", blob)
    if length > min(max_bytes, len(blob) - 8):
        raise BadTensors(f"has a header of {length} bytes")
    try:
        header = read_json(bytes(blob[8 : 8 + length]))
    except (ValueError, RecursionError):
        raise BadTensors("has a header that is not JSON") from None
    if not isinstance(header, dict) or len(header) > TENSORS_MAX:
        raise BadTensors("has a header that is not a table of tensors")
    return header, 8 + length


def _entry(name: str, entry: object) -> tuple[np.dtype[Any], tuple[int, ...], int, int]:
    if (
        len(name) > TENSOR_NAME_MAX_CHARS
        or not isinstance(entry, dict)
        or set(entry) != {"dtype", "shape", "data_offsets"}
    ):
        raise BadTensors(f"{name[:40]!a} is not a tensor")
    kind = entry["dtype"]
    shape = entry["shape"]
    offsets = entry["data_offsets"]
    if not isinstance(kind, str) or kind not in TYPES_BY_CODE:
        raise BadTensors(f"tensor {name[:40]!a} has an unknown dtype")
    if (
        not isinstance(shape, list)
        or len(shape) > _RANK_MAX
        or not all(_is_size(side) for side in shape)
        or math.prod(filter(None, shape)) >= _NUMBERS_MAX
    ):
        raise BadTensors(f"tensor {name[:40]!a} has an invalid shape")
    if not isinstance(offsets, list) or len(offsets) != 2 or not all(_is_size(side) for side in offsets):
        raise BadTensors(f"tensor {name[:40]!a} has invalid offsets")
    if offsets[0] > offsets[1]:
        raise BadTensors(f"tensor {name[:40]!a} has invalid offsets")
    return TYPES[TYPES_BY_CODE[kind]], tuple(shape), offsets[0], offsets[1]


def _is_size(value: object) -> bool:
    return type(value) is int and 0 <= value < 1 << 40


def head_of(layout: Layout) -> tuple[bytes, list[str]]:
    """How a blob of this layout begins, and its tensors in their order: wide types first, then by name."""
    names = sorted(layout, key=lambda name: (-TYPES[layout[name][0]].itemsize, name))
    header = {}
    offset = 0
    for name in names:
        kind, shape = layout[name]
        size = math.prod(shape) * TYPES[kind].itemsize
        entry = {"dtype": _KINDS[kind][0], "shape": list(shape), "data_offsets": [offset, offset + size]}
        header[name] = entry
        offset += size
    text = json.dumps(header, separators=(",", ":")).encode()
    if len(text) > WEIGHTS_HEADER_MAX_BYTES:
        raise BadTensors(f"has a header of {len(text)} bytes")
    text += b" " * (-len(text) % 8)
    return struct.pack("<Q", len(text)) + text, names


def layout_of(tensors: Mapping[str, Array]) -> Layout:
    """Types and shapes of `tensors`. Raises BadTensors for a type that has no place in a blob."""
    for name, array in tensors.items():
        if type_name(array) not in TYPES:
            raise BadTensors(f"tensor {name!r} is {type_name(array)}, which cannot be stored in a blob")
    return {name: (type_name(array), array.shape) for name, array in tensors.items()}


def write_tensors(tensors: Mapping[str, Array]) -> bytes:
    """The canonical blob of `tensors`: equal tensors, equal bytes."""
    head, names = head_of(layout_of(tensors))
    return b"".join([head, *(bytes_of_array(tensors[name]) for name in names)])


def bytes_of_array(array: Array) -> memoryview:
    """Its numbers as they stand in a blob, copied only where they lie otherwise."""
    # arrays from files may have the other byte order; those without a dimension or an element cannot be cast
    return np.ascontiguousarray(array, TYPES[type_name(array)]).reshape(-1).view(np.uint8).data
