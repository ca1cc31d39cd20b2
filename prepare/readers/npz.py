"""Reads `.npy` files and the common layouts of `.npz` archives, in pieces and without pickle.

Array names identify inputs and targets (`x` and `y`, or `images` and `labels`), optionally with a split, as in
`x_train` or `val_images`. A test split serves as the validation set if there is none, and is otherwise ignored.
Unrecognized names are kept as column names.
"""

from __future__ import annotations

import io
import math
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from tokenize import TokenError
from typing import IO

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ...executor.limits import COLUMNS_MAX, DATASET_MAX_BYTES, EXAMPLE_MAX_BYTES, EXAMPLES_MAX, PIECE_MAX_BYTES
from ...protocol.errors import LocalError
from ..datasets.notes import summarize_names
from .arrays import columns_of
from .data_file import reporting_read_errors
from .parts import part_of

_INPUTS = frozenset({"x", "images", "image", "data", "features", "inputs", "arr_0"})
_TARGETS = frozenset({"y", "labels", "label", "target", "targets", "classes", "arr_1"})
_LAYOUTS = "store x and y, or x_train, y_train, x_validation, y_validation"
_DAMAGE_FIX = "write it with numpy.savez, without objects"
_HEADER_MAX_BYTES = 10_000  # as in numpy
_READ_ERRORS = (
    *(OSError, ValueError, EOFError, KeyError, zipfile.BadZipFile, zlib.error, NotImplementedError, RuntimeError),
    *(TokenError, SystemError),
)
"""The exceptions that a damaged file raises.

An unterminated header causes TokenError, and invalid characters cause SystemError.
"""


def npz_pieces(path: Path, keeps_digits: bool = False) -> Iterator[Columns]:
    """Yield the arrays of an archive in pieces, with the validation split last."""
    with reporting_read_errors(path, _READ_ERRORS, _DAMAGE_FIX), ExitStack() as stack:
        archive = stack.enter_context(zipfile.ZipFile(path))
        parts, notes = _find_splits([name.removesuffix(".npy") for name in archive.namelist()], str(path))
        for part, names in parts.items():
            streams = {member: stack.enter_context(archive.open(f"{member}.npy")) for member in names.values()}
            members = {name: _open(member, streams[member]) for name, member in names.items()}
            for piece in _read_pieces(members, str(path), is_validation=part != "train", keeps_digits=keeps_digits):
                yield replace(piece, notes=notes)


def npy_pieces(path: Path) -> Iterator[Columns]:
    """Yield the array of an `.npy` file in pieces, as the column `x`."""
    with reporting_read_errors(path, _READ_ERRORS, _DAMAGE_FIX), path.open("rb") as file:
        yield from _read_pieces({"x": _open("it", file)}, str(path), is_validation=False)


def _find_splits(members: list[str], source: str) -> tuple[dict[str, dict[str, str]], tuple[str, ...]]:
    """Return `{split: {column: archive member}}` with the training split first, and a note about unused members."""
    if len(members) > COLUMNS_MAX:
        raise LocalError(f"holds {len(members)} arrays", field=source, fix=_LAYOUTS)
    splits: dict[str, dict[str, str]] = {}
    for member in members:
        part, name = part_of(member)
        if name in _INPUTS:
            column = "x"
        elif name in _TARGETS:
            column = "y"
        else:
            column = member if part is None else name
        split_members = splits.setdefault(part or "train", {})
        if column in split_members:
            raise LocalError(f"holds both {split_members[column]!r} and {member!r}", field=source, fix=_LAYOUTS)
        split_members[column] = member
    validation = splits.get("validation") or splits.get("test") or {}
    if "train" not in splits or (validation and set(validation) != set(splits["train"])):
        message = f"holds {', '.join(map(repr, members[:6])) or 'nothing'}, which are not inputs with their targets"
        raise LocalError(message, field=source, fix=_LAYOUTS)
    train = dict(sorted(splits["train"].items())) if {"x", "y"} == set(splits["train"]) else splits["train"]
    unused = (
        [member for member in members if member not in {*train.values(), *validation.values()}]
        if len(splits) > 2
        else []
    )
    notes = (f"the test set is left out: {summarize_names(unused)}",) if unused else ()
    return {"train": train} | ({"validation": {name: validation[name] for name in train}} if validation else {}), notes


@dataclass(frozen=True, slots=True)
class _ArchiveMember:
    """An array inside of an archive, read from its first row to its last."""

    name: str
    kind: np.dtype[np.generic]
    shape: tuple[int, ...]
    stream: IO[bytes]
    preloaded: Array | None = None  # The entire array, if it is in Fortran order and so cannot be streamed by row.

    def rows(self, first: int, end: int) -> Array:
        """Read the rows `first:end`. `first` must be the previous call's `end`."""
        if self.preloaded is not None:
            return self.preloaded[first:end]
        size = (end - first) * math.prod(self.shape[1:]) * self.kind.itemsize
        data = self.stream.read(size)
        if len(data) != size:
            raise EOFError(f"{self.name} is truncated")
        return np.frombuffer(data, self.kind).reshape(end - first, *self.shape[1:])


def _open(name: str, stream: IO[bytes]) -> _ArchiveMember:
    version = np.lib.format.read_magic(stream)
    read = np.lib.format.read_array_header_1_0 if version == (1, 0) else np.lib.format.read_array_header_2_0
    length = stream.read(2 if version == (1, 0) else 4)  # numpy would read a header of any length before it checks it
    if (size := int.from_bytes(length, "little")) > _HEADER_MAX_BYTES:
        raise ValueError(f"{name} has a header of {size} bytes")
    shape, fortran_order, kind = read(io.BytesIO(length + stream.read(size)))
    if min(shape, default=0) < 0:
        raise ValueError(f"{name} has the shape {shape}")
    if kind.hasobject or not shape:
        raise ValueError(f"{name} holds {'objects' if kind.hasobject else 'a single number'}")
    member = _ArchiveMember(name, kind, shape, stream)
    if not fortran_order or len(shape) == 1:
        return member
    if math.prod(shape) * kind.itemsize > 2 * EXAMPLE_MAX_BYTES:
        raise ValueError(f"{name} is too large to convert from Fortran order: store it with numpy.ascontiguousarray")
    transposed = replace(member, shape=shape[::-1])
    return replace(member, preloaded=transposed.rows(0, shape[-1]).T)


def _read_pieces(
    members: dict[str, _ArchiveMember], source: str, *, is_validation: bool, keeps_digits: bool = False
) -> Iterator[Columns]:
    counts = {member.name: member.shape[0] for member in members.values()}
    if len(set(counts.values())) > 1:
        message = " and ".join(f"{name} has {count} examples" for name, count in counts.items())
        raise LocalError(message, field=source, fix="give each example one target")
    count = next(iter(counts.values()))
    size = sum(math.prod(array.shape[1:]) * array.kind.itemsize for array in members.values())
    if count > EXAMPLES_MAX or (size <= EXAMPLE_MAX_BYTES and count * size > 2 * DATASET_MAX_BYTES):
        fix = f"at most {EXAMPLES_MAX} examples, and {DATASET_MAX_BYTES >> 30} GiB"
        raise LocalError(f"is too large: it declares {count} examples", field=source, fix=fix)
    if size > EXAMPLE_MAX_BYTES:
        message = f"declares {size >> 20} MiB for each example"
        raise LocalError(
            message, field=source, fix=f"at most {EXAMPLE_MAX_BYTES >> 20}, with examples along the first dimension"
        )
    converted_row_bytes = sum(math.prod(array.shape[1:]) * max(8, array.kind.itemsize) for array in members.values())
    rows = max(1, PIECE_MAX_BYTES // max(1, converted_row_bytes))
    for first in range(0, max(1, count), rows):
        end = min(count, first + rows)
        piece = columns_of(
            {name: member.rows(first, end) for name, member in members.items()}, source, (), keeps_digits
        )
        yield replace(piece, held_out=end - first if is_validation else 0, as_tuple=list(members) == ["x", "y"])
