"""Room for data that is larger than memory: on the disk, under no name, and free again when nobody holds it."""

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

_ALIGNMENT = 8  # bytes of the widest number
_LASTING = Path("/var/tmp")  # where /tmp is memory, as on many systems, this is not


def folder() -> Path:
    """Where it lies: TMPDIR, or the system's place for large files."""
    return _LASTING if "TMPDIR" not in os.environ and _LASTING.is_dir() else Path(tempfile.gettempdir())


def scratch(size: int) -> NDArray[np.uint8]:
    """So many zeros to write to, in memory if they are few. Raises LocalError when the disk has no room for them."""
    if size <= LOADED_MAX_BYTES:
        return np.zeros(size, np.uint8)
    try:
        with tempfile.TemporaryFile(dir=folder()) as file:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), 0, size)  # or a full disk would end the process later
            elif shutil.disk_usage(folder()).free < size:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return np.memmap(file, np.uint8, "r+", shape=(size,))
    except OSError as error:
        raise no_space_error(error, size) from None


def no_space_error(error: OSError, size: int) -> LocalError:
    """The error for `size` bytes that could not be written or mapped."""
    fix = f"free {size >> 20} MiB there, or set TMPDIR"
    if error.errno == errno.ENOMEM:
        fix = f"allow this process {size >> 20} MiB more address space (ulimit -v)"
    return LocalError(f"has no space left: {error.strerror}", field=str(folder()), fix=fix)


def computed(rows: int, compute: Callable[[slice], Array]) -> Array:
    """An array of any size, of which `compute` gives a few rows at a time."""
    first = compute(slice(0, 1))
    shape = (rows, *first.shape[1:])
    found = scratch(math.prod(shape) * first.itemsize).view(first.dtype).reshape(shape)
    for piece in in_pieces(found):
        found[piece] = compute(piece)
    return found


def converted(array: Array, dtype: type[np.generic]) -> Array:
    """`array.astype(dtype)`, of any size."""
    return array if array.dtype == dtype else computed(len(array), lambda rows: array[rows].astype(dtype))


def allocated(rows: int, examples: Sequence[tuple[np.dtype[Any], tuple[int, ...]]]) -> list[Array]:
    """Arrays of zeros, by the type and shape of one example. They share a buffer, so that many small ones do not add up
    in memory."""
    sizes = [rows * math.prod(shape) * dtype.itemsize for dtype, shape in examples]
    starts = [0, *accumulate(size + -size % _ALIGNMENT for size in sizes)]
    buffer = scratch(starts[-1])
    return [
        buffer[start : start + size].view(dtype).reshape(rows, *shape)
        for start, size, (dtype, shape) in zip(starts, sizes, examples, strict=False)
    ]


def taken(arrays: Mapping[str, Array], rows: Array) -> dict[str, Array]:
    """Some rows of each array, in that order."""
    found = allocated(len(rows), [(array.dtype, array.shape[1:]) for array in arrays.values()])
    for array, target in zip(arrays.values(), found, strict=True):
        for piece in in_pieces(target):
            target[piece] = array[rows[piece]]
    return dict(zip(arrays, found, strict=True))


def spooled_tensors(tensors: Mapping[str, Array]) -> memoryview:
    """What `write_tensors` gives, of any size."""
    head, names = head_of(layout_of(tensors))
    return joined([tensors[name] for name in names], head)


def joined(arrays: Sequence[Array], head: bytes = b"") -> memoryview:
    """`head`, then the numbers of the arrays one after another. A large result lies on the disk."""
    found = scratch(len(head) + sum(array.nbytes for array in arrays))
    found[: len(head)] = np.frombuffer(head, np.uint8)
    at = len(head)
    for array in map(np.atleast_1d, arrays):
        for piece in in_pieces(array):
            data = np.frombuffer(bytes_of_array(array[piece]), np.uint8)
            found[at : at + len(data)] = data
            at += len(data)
    return found.data


def in_pieces(array: Array) -> Iterator[slice]:
    """Its rows, a few MiB at a time."""
    step = max(1, PIECE_MAX_BYTES * len(array) // max(1, array.nbytes))
    return (slice(first, min(len(array), first + step)) for first in range(0, len(array), step))
