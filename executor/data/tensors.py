"""Reads untrusted safetensors blobs as NumPy views, and writes them in a canonical form.

The reader is stricter than the format: it accepts only the dtypes in TYPES, no metadata, a bounded header, and tensors
that fill the blob without gaps. The caller decides whether an invalid blob is the user's fault or a peer's.
"""

from __future__ import annotations

import json
import math
import struct
from collections.abc import Mapping
from mmap import mmap
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ...protocol.envelope.codec import read_json
from ..limits import TENSOR_NAME_MAX_CHARS, TENSORS_MAX, WEIGHTS_HEADER_MAX_BYTES

Array = NDArray[Any]
Layout = dict[str, tuple[str, tuple[int, ...]]]  # maps a name to its dtype (a key of TYPES) and shape

BFLOAT16 = np.dtype([("bfloat16", "<u2")])
"""The raw bits of bfloat16, which NumPy lacks. The structured dtype prevents accidental arithmetic on them."""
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
"""The dtypes allowed in a blob, by their names in torch."""
TYPES_BY_CODE = {code: name for name, (code, _) in _KINDS.items()}
FLOAT8 = "float8_e4m3fn"
CHECKPOINT_TYPES = TYPES | {FLOAT8: np.dtype([(FLOAT8, "u1")])}
"""The dtypes allowed in a published model's files."""
CHECKPOINT_TYPES_BY_CODE = TYPES_BY_CODE | {"F8_E4M3": FLOAT8}
FORMAT_HEADER_MAX_BYTES = 100_000_000  # the limit of the safetensors format
_RANK_MAX = 8
_ELEMENTS_MAX = 1 << 40  # NumPy limits the product of the nonzero dimensions even of an empty tensor


class BadTensors(ValueError):
    """Raised for a blob that is not an acceptable safetensors file, with a one-line reason."""


class TensorLocation(NamedTuple):
    """A tensor's type, its shape, and its offset from the start of its file."""

    dtype: np.dtype[Any]
    shape: tuple[int, ...]
    offset: int

    @property
    def is_float(self) -> bool:
        return self.dtype.kind == "f" or self.dtype == BFLOAT16

    def read(self, file: bytes | memoryview, rows: slice = slice(None)) -> NDArray[np.float32]:
        """Return a float32 copy of the tensor, or of some of its rows."""
        view = np.frombuffer(file, self.dtype, math.prod(self.shape), self.offset).reshape(self.shape)
        return as_numeric(view[rows]).astype(np.float32, copy=self.dtype != BFLOAT16)


def type_name(array: Array | TensorLocation) -> str:
    """Return the array's key in CHECKPOINT_TYPES, or NumPy's name for any other dtype."""
    if array.dtype == CHECKPOINT_TYPES[FLOAT8]:
        return FLOAT8
    return "bfloat16" if array.dtype == BFLOAT16 else array.dtype.name


def as_numeric(array: Array) -> Array:
    """Convert a bfloat16 array to float32, so that NumPy can compute with it. Other arrays are unchanged."""
    return (array.view("<u2").astype(np.uint32) << 16).view(np.float32) if array.dtype == BFLOAT16 else array


def read_tensors(blob: bytes | memoryview | mmap, header_max_bytes: int = WEIGHTS_HEADER_MAX_BYTES) -> dict[str, Array]:
    """Return the blob's tensors as views, by name. Raises BadTensors if it is invalid."""
    return _tensors_in(blob, *_read_header(blob, header_max_bytes, TENSORS_MAX))


def read_saved_tensors(blob: bytes | memoryview | mmap) -> tuple[dict[str, Array], dict[str, str]]:
    """Return the tensors and the metadata of a weights file on its owner's machine. Raises BadTensors."""
    header, base = _read_header(blob, FORMAT_HEADER_MAX_BYTES, TENSORS_MAX + 1)
    metadata = header.pop("__metadata__", {})
    if not isinstance(metadata, dict) or not all(isinstance(text, str) for text in metadata.values()):
        raise BadTensors("has metadata that is not a table of texts")
    return _tensors_in(blob, header, base), metadata


def _tensors_in(blob: bytes | memoryview | mmap, header: Mapping[str, Any], base: int) -> dict[str, Array]:
    tensors: dict[str, Array] = {}
    spans: list[tuple[int, int]] = []
    for name, entry in header.items():
        dtype, shape, first, last = _parse_entry(name, entry, TYPES_BY_CODE)
        if last > len(blob) - base or math.prod(shape) * dtype.itemsize != last - first:
            raise BadTensors(f"tensor {name[:40]!a} has a shape that does not match its bytes")
        spans.append((first, last))
        tensors[name] = np.frombuffer(blob, dtype, math.prod(shape), base + first).reshape(shape)
        if dtype == np.bool_ and tensors[name].view(np.uint8).max(initial=0) > 1:
            raise BadTensors(f"tensor {name[:40]!a} has boolean values other than 0 and 1")
    end = 0
    for first, last in sorted(spans):
        if first != end:
            raise BadTensors("tensors overlap or leave a gap")
        end = last
    if end != len(blob) - base:
        raise BadTensors(f"{len(blob) - base - end} bytes follow the last tensor")
    return tensors


def locate_tensors(head: bytes | memoryview, size: int, max_tensors: int = TENSORS_MAX) -> dict[str, TensorLocation]:
    """Return where the tensors lie in a file of `size` bytes that begins with `head`. Raises BadTensors.

    Unlike `read_tensors`, this accepts FP8 and the metadata that other programs write.
    """
    header, base = _read_header(head, WEIGHTS_HEADER_MAX_BYTES, max_tensors)
    header.pop("__metadata__", None)
    entries = {name: _parse_entry(name, entry, CHECKPOINT_TYPES_BY_CODE) for name, entry in header.items()}
    locations = {}
    end = 0
    for name, (dtype, shape, first, last) in sorted(entries.items(), key=lambda item: item[1][2:]):
        if first != end or last > size - base or math.prod(shape) * dtype.itemsize != last - first:
            raise BadTensors(f"tensor {name[:120]!a} does not match its bytes")
        locations[name] = TensorLocation(dtype, shape, base + first)
        end = last
    return locations


def _read_header(blob: bytes | memoryview | mmap, max_bytes: int, max_tensors: int) -> tuple[dict[str, Any], int]:
    if len(blob) < 8:
        raise BadTensors("is shorter than a header")
    (length,) = struct.unpack_from("<Q", blob)
    if length > min(max_bytes, len(blob) - 8):
        raise BadTensors(f"has a header of {length} bytes")
    try:
        header = read_json(bytes(blob[8 : 8 + length]))
    except (ValueError, RecursionError):
        raise BadTensors("has a header that is not JSON") from None
    if not isinstance(header, dict) or len(header) > max_tensors:
        raise BadTensors("has a header that is not a table of tensors")
    return header, 8 + length


def _parse_entry(name: str, entry: object, types: Mapping[str, str]) -> tuple[np.dtype[Any], tuple[int, ...], int, int]:
    if (
        len(name) > TENSOR_NAME_MAX_CHARS
        or not isinstance(entry, dict)
        or set(entry) != {"dtype", "shape", "data_offsets"}
    ):
        raise BadTensors(f"{name[:40]!a} is not a tensor")
    dtype = entry["dtype"]
    shape = entry["shape"]
    offsets = entry["data_offsets"]
    if not isinstance(dtype, str) or dtype not in types:
        raise BadTensors(f"tensor {name[:40]!a} has an unknown dtype")
    if (
        not isinstance(shape, list)
        or len(shape) > _RANK_MAX
        or not all(_is_size(size) for size in shape)
        or math.prod(filter(None, shape)) >= _ELEMENTS_MAX
    ):
        raise BadTensors(f"tensor {name[:40]!a} has an invalid shape")
    if not isinstance(offsets, list) or len(offsets) != 2 or not all(_is_size(size) for size in offsets):
        raise BadTensors(f"tensor {name[:40]!a} has invalid offsets")
    if offsets[0] > offsets[1]:
        raise BadTensors(f"tensor {name[:40]!a} has invalid offsets")
    return CHECKPOINT_TYPES[types[dtype]], tuple(shape), offsets[0], offsets[1]


def _is_size(value: object) -> bool:
    return type(value) is int and 0 <= value < 1 << 40


def head_of(layout: Layout) -> tuple[bytes, list[str]]:
    """Return the encoded header for `layout`, and the names in storage order: widest dtype first, then by name."""
    names = sorted(layout, key=lambda name: (-TYPES[layout[name][0]].itemsize, name))
    header = {}
    offset = 0
    for name in names:
        dtype, shape = layout[name]
        size = math.prod(shape) * TYPES[dtype].itemsize
        entry = {"dtype": _KINDS[dtype][0], "shape": list(shape), "data_offsets": [offset, offset + size]}
        header[name] = entry
        offset += size
    text = json.dumps(header, separators=(",", ":")).encode()
    if len(text) > WEIGHTS_HEADER_MAX_BYTES:
        raise BadTensors(f"has a header of {len(text)} bytes")
    text += b" " * (-len(text) % 8)
    return struct.pack("<Q", len(text)) + text, names


def layout_of(tensors: Mapping[str, Array]) -> Layout:
    """Return the dtype and shape of each tensor. Raises BadTensors for an unsupported dtype."""
    for name, array in tensors.items():
        if type_name(array) not in TYPES:
            raise BadTensors(f"tensor {name!r} is {type_name(array)}, which cannot be stored in a blob")
    return {name: (type_name(array), array.shape) for name, array in tensors.items()}


def write_tensors(tensors: Mapping[str, Array]) -> bytes:
    """Serialize `tensors` canonically, so that equal tensors give equal bytes."""
    head, names = head_of(layout_of(tensors))
    return b"".join([head, *(bytes_of_array(tensors[name]) for name in names)])


def bytes_of_array(array: Array) -> memoryview:
    """Return the array's contiguous little-endian bytes, copying only if necessary."""
    # Arrays from files may be big-endian. `memoryview.cast` would fail for scalars and empty arrays.
    return np.ascontiguousarray(array, TYPES[type_name(array)]).reshape(-1).view(np.uint8).data
