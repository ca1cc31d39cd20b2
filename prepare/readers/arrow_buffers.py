"""Passes arrays between Arrow and NumPy as buffers.

Arrow's own conversions import pandas, which takes about as long as reading a million rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow
from numpy.typing import NDArray

Strings = Any  # An Arrow array of strings without nulls.
Mask = NDArray[np.bool_]


def strings_of(texts: Sequence[str]) -> Strings:
    encoded = [text.encode(errors="replace") for text in texts]
    return strings_from(b"".join(encoded), np.cumsum([0, *map(len, encoded)]))


def strings_from(data: Any, offsets: NDArray[Any]) -> Strings:
    """Return the cells that lie between these offsets in some UTF-8."""
    buffers = [None, pyarrow.py_buffer(offsets.astype(np.int32, copy=False)), pyarrow.py_buffer(data)]
    return pyarrow.Array.from_buffers(pyarrow.string(), len(offsets) - 1, buffers)


def bytes_of(cells: Strings) -> NDArray[np.uint8]:
    """Return the UTF-8 of all cells, without copying it."""
    offsets = _stored_offsets(cells)
    return np.frombuffer(cells.buffers()[2] or b"", np.uint8)[offsets[0] : offsets[-1]]


def offsets_of(cells: Strings) -> NDArray[np.int32]:
    """Return where each cell begins in `bytes_of`, followed by the end of the last one."""
    offsets = _stored_offsets(cells)
    return np.asarray(offsets - offsets[0])


def _stored_offsets(cells: Strings) -> NDArray[np.int32]:
    return np.frombuffer(cells.buffers()[1], np.int32, len(cells) + 1, 4 * cells.offset)


def as_mask(booleans: Any) -> Mask:
    return np.from_dlpack(booleans.cast(pyarrow.uint8())).astype(bool)


def as_filter(mask: Mask) -> Any:
    bits = pyarrow.py_buffer(np.packbits(mask, bitorder="little"))
    return pyarrow.Array.from_buffers(pyarrow.bool_(), len(mask), [None, bits])


def as_arrow(numbers: NDArray[Any]) -> Any:
    buffers = [None, pyarrow.py_buffer(np.ascontiguousarray(numbers))]
    return pyarrow.Array.from_buffers(pyarrow.from_numpy_dtype(numbers.dtype), len(numbers), buffers)
