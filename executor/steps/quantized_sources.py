"""The tables that say where the components of an order's quantized weights are stored.

The uploaded blob holds an int64 table in place of each such weight, with a file, an offset and a size for each
component of each part. The order itself could not hold them, since experts can have 100,000 components.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

import numpy as np

from ...protocol.errors import LocalError
from ..data.scratch import join_arrays
from ..data.tensors import Array
from ..program.document import ModelTensor
from ..program.encoding import Encoding

UPLOADED_BYTES = "cyxnode:quantized"
"""The name of the uploaded tensor that serves as file 0. The order's hub files are numbered from 1."""
Parts = Sequence[Sequence[Array]]  # the bytes of each component of each part


def upload_tables(weights: Mapping[str, Parts]) -> dict[str, Array]:
    """Return the tensors that upload these quantized weights: their tables and their bytes."""
    arrays: dict[str, Array] = {}
    offset = 0
    for name, parts in weights.items():
        sizes = np.array([[len(component) for component in part] for part in parts], np.int64)
        offsets = offset + sizes.cumsum().reshape(sizes.shape) - sizes
        arrays[name] = np.stack([np.zeros_like(sizes), offsets, sizes], -1)
        offset += int(sizes.sum())
    if components := [component for parts in weights.values() for part in parts for component in part]:
        arrays[UPLOADED_BYTES] = np.frombuffer(join_arrays(components), np.uint8)
    return arrays


def locate_parts(
    spec: ModelTensor, encoding: Encoding, table: Array, files: Sequence[tuple[int, Array | None]]
) -> Parts:
    """Return the bytes that an untrusted table refers to, leaving out those of absent files. Raises LocalError.

    `files` holds the size of each file, and its bytes if they are here.
    """
    if table.dtype != np.int64 or table.shape[2:] != (3,) or not table.size:
        raise invalid_quantized(spec.name, "has no table of its components")
    count = math.prod(encoding.shape)
    is_whole = len(table) == 1 and encoding.shape == spec.shape
    is_stack = len(spec.shape) == 3 and len(table) * count == math.prod(spec.shape) and not count % encoding.flat_block
    if not is_whole and not is_stack:
        raise invalid_quantized(spec.name, f"cannot be made of these {len(table)} parts")
    parts = []
    for locations in table.tolist():
        if not encoding.fits([size for _, _, size in locations]):
            raise invalid_quantized(spec.name, "has components of the wrong sizes")
        components = []
        for file, offset, size in locations:
            if not 0 <= file < len(files) or not 0 <= offset <= offset + size <= files[file][0]:
                raise invalid_quantized(spec.name, "lies outside the order's files")
            if (data := files[file][1]) is not None:
                components.append(data[offset : offset + size])
        parts.append(components)
    return parts


def invalid_quantized(name: str, problem: str) -> LocalError:
    """Return the error for an order that describes a quantized weight wrongly."""
    return LocalError(f"{name[:60]!a} {problem}", field="program.quantized", fix="capture the module again")
