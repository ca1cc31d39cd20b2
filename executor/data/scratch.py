"""Arrays that may be larger than memory, backed by anonymous temporary files that are freed with the array."""

from __future__ import annotations

import errno
import math
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import accumulate
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ...protocol.errors import LocalError
from ..limits import LOADED_MAX_BYTES, PIECE_MAX_BYTES
from .tensors import Array, bytes_of_array, head_of, layout_of

_ALIGNMENT = 8  # the size of the widest dtype
_DISK_TMP = Path("/var/tmp")  # stays on disk on the many systems where /tmp is in RAM


def folder() -> Path:
    """Return the folder for scratch files: TMPDIR if it is set, and otherwise /var/tmp if that is writable."""
    return _DISK_TMP if "TMPDIR" not in os.environ and os.access(_DISK_TMP, os.W_OK) else Path(tempfile.gettempdir())


def scratch(size: int) -> NDArray[np.uint8]:
    """Allocate `size` zero bytes, in RAM if small and otherwise on disk. Raises LocalError if the disk is full."""
    if size <= LOADED_MAX_BYTES:
        return np.zeros(size, np.uint8)
    try:
        with tempfile.TemporaryFile(dir=folder()) as file:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), 0, size)  # otherwise a full disk would cause SIGBUS later
            elif shutil.disk_usage(folder()).free < size:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return np.memmap(file, np.uint8, "r+", shape=(size,))
    except OSError as error:
        raise no_space_error(error, size) from None


def no_space_error(error: OSError, size: int) -> LocalError:
    """Build the error for `size` bytes that could not be written or mapped."""
    fix = f"free {size >> 20} MiB there, or set TMPDIR"
    if error.errno == errno.ENOMEM:
        fix = f"allow this process {size >> 20} MiB more address space (ulimit -v)"
    return LocalError(f"has no space left: {error.strerror}", field=str(folder()), fix=fix)


def compute_in_chunks(rows: int, compute: Callable[[slice], Array]) -> Array:
    """Build an array of any size by calling `compute` for a few rows at a time."""
    first = compute(slice(0, 1))
    shape = (rows, *first.shape[1:])
    result = scratch(math.prod(shape) * first.itemsize).view(first.dtype).reshape(shape)
    for piece in in_pieces(result):
        result[piece] = compute(piece)
    return result


def convert_dtype(array: Array, dtype: type[np.generic]) -> Array:
    """Convert an array of any size to `dtype`."""
    return array if array.dtype == dtype else compute_in_chunks(len(array), lambda rows: array[rows].astype(dtype))


def allocate_arrays(rows: int, examples: Sequence[tuple[np.dtype[Any], tuple[int, ...]]]) -> list[Array]:
    """Allocate zeroed arrays of `rows` rows, given the dtype and shape of one row of each.

    The arrays share one buffer, so that many small ones cannot add up to exhaust RAM.
    """
    sizes = [rows * math.prod(shape) * dtype.itemsize for dtype, shape in examples]
    starts = [0, *accumulate(size + -size % _ALIGNMENT for size in sizes)]
    buffer = scratch(starts[-1])
    return [
        buffer[start : start + size].view(dtype).reshape(rows, *shape)
        for start, size, (dtype, shape) in zip(starts, sizes, examples, strict=False)
    ]


def take_rows(arrays: Mapping[str, Array], rows: Array) -> dict[str, Array]:
    """Copy the given rows of each array, in that order."""
    targets = allocate_arrays(len(rows), [(array.dtype, array.shape[1:]) for array in arrays.values()])
    for array, target in zip(arrays.values(), targets, strict=True):
        for piece in in_pieces(target):
            target[piece] = array[rows[piece]]
    return dict(zip(arrays, targets, strict=True))


def spooled_tensors(tensors: Mapping[str, Array]) -> memoryview:
    """Serialize like `write_tensors`, but to disk if the result is large."""
    head, names = head_of(layout_of(tensors))
    return join_arrays([tensors[name] for name in names], head)


def join_arrays(arrays: Sequence[Array], head: bytes = b"") -> memoryview:
    """Concatenate `head` and the arrays' bytes, on disk if the result is large."""
    result = scratch(len(head) + sum(array.nbytes for array in arrays))
    result[: len(head)] = np.frombuffer(head, np.uint8)
    offset = len(head)
    for array in map(np.atleast_1d, arrays):
        for piece in in_pieces(array):
            data = np.frombuffer(bytes_of_array(array[piece]), np.uint8)
            result[offset : offset + len(data)] = data
            offset += len(data)
    return result.data


def in_pieces(array: Array) -> Iterator[slice]:
    """Return slices that cover the array's rows, a few MiB at a time."""
    step = max(1, PIECE_MAX_BYTES * len(array) // max(1, array.nbytes))
    return (slice(first, min(len(array), first + step)) for first in range(0, len(array), step))
