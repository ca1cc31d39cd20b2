"""Joins the pieces of a source into one `Columns` without holding them in memory."""

from __future__ import annotations

import math
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import chain, islice
from typing import IO

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.scratch import allocate_arrays, folder, no_space_error
from ...executor.data.tensors import TYPES, Array, bytes_of_array, type_name
from ...executor.limits import DATASET_MAX_BYTES, EXAMPLES_MAX, LOADED_MAX_BYTES
from ...protocol.errors import LocalError
from .notes import summarize_names
from .number_formats import NumberFormat
from .table_columns import TableColumns, check_same_units, merged_formats

_Layout = tuple[tuple[str, tuple[int, ...]], ...]  # type and shape of one example, for each column


def join(pieces: Iterable[Columns], source: str = "data") -> Columns:
    """Concatenate the pieces. Raises LocalError if there are none, or if their columns differ."""
    remaining = iter(pieces)
    first = list(islice(remaining, 2))
    if len(first) == 1:
        return first[0]
    with open_spool(source) as spool:
        for piece in chain(first, remaining):
            spool.add(piece)
        return spool.columns()


@contextmanager
def open_spool(source: str = "data", *, ragged: bool = False) -> Iterator[Spool]:
    """Open an empty spool. With `ragged`, example shapes may differ between pieces, and are padded with zeros."""
    with tempfile.SpooledTemporaryFile(LOADED_MAX_BYTES, dir=str(folder())) as file:
        yield Spool(file, source, ragged=ragged)


class _ClassIndex:
    """Merges the class indices of a column whose pieces may each number their classes differently.

    If all training pieces agree, their indices are kept. Otherwise the class names are sorted. Classes that occur only
    in validation pieces come last, so they never shift an index that the model learns.
    """

    def __init__(self, labels: tuple[str, ...]) -> None:
        self._first = labels
        self._labels = list(labels)
        self._numbers = {label: number for number, label in enumerate(labels)}
        self._training_class_count = len(labels)
        self._pieces_agree = True

    def add(self, piece: Columns, name: str) -> Array:
        """Register a piece's classes, and return its column with provisional indices."""
        labels = piece.classes[name]
        if labels is self._first or labels == self._first:
            return piece[name]
        for label in labels:
            if self._numbers.setdefault(label, len(self._labels)) == len(self._labels):
                self._labels.append(label)
        if piece.held_out < piece.rows:
            self._training_class_count = len(self._labels)
            self._pieces_agree = False
        return renumbered(piece[name], np.array([self._numbers[label] for label in labels]))

    @property
    def validation_only(self) -> list[str]:
        return sorted(self._labels[self._training_class_count :])

    def final(self) -> tuple[tuple[str, ...], Array | None]:
        """Return the ordered class names, and the table from provisional to final indices (None if they are equal)."""
        labels = [
            *(self._first if self._pieces_agree else sorted(self._labels[: self._training_class_count])),
            *self.validation_only,
        ]
        numbers = {label: number for number, label in enumerate(labels)}
        return tuple(labels), None if labels == self._labels else np.array([numbers[name] for name in self._labels])


def renumbered(numbers: Array, table: Array) -> Array:
    """Map class indices through `table`. Values outside the table, such as -1 for "unlabelled", are kept."""
    is_class = (numbers >= 0) & (numbers < len(table))
    return np.where(is_class, table[np.where(is_class, numbers, 0).astype(np.int64)], numbers).astype(numbers.dtype)


class Spool:
    """Collects pieces in a temporary file."""

    def __init__(self, file: IO[bytes], source: str, *, ragged: bool) -> None:
        self._file = file
        self._source = source
        self._may_be_ragged = ragged
        self._first: Columns | None = None
        self._pieces: list[tuple[int, _Layout]] = []
        self._layouts: dict[_Layout, _Layout] = {}
        self._widest: _Layout = ()
        self._classes: dict[str, _ClassIndex] = {}
        self._places: list[Array] = []
        self._notes: dict[str, None] = {}
        self._number_formats: dict[str, NumberFormat] = {}
        self.rows = 0
        self._validation_rows = 0

    @property
    def names(self) -> tuple[str, ...]:
        """The column names, in the order of the first piece."""
        return tuple(self._first or ())

    @property
    def ragged(self) -> bool:
        """Whether examples differ in shape."""
        return len({tuple(shape for _, shape in layout) for layout in self._layouts}) > 1

    @property
    def row_bytes(self) -> int:
        """The size of one padded example."""
        return sum(TYPES[dtype].itemsize * math.prod(shape) for dtype, shape in self._widest)

    def add(self, piece: Columns) -> None:
        """Append a piece. Raises LocalError if it does not fit the first one, or if the data grows too large."""
        if self._first is None:
            self._first = piece
            self._classes = {name: _ClassIndex(labels) for name, labels in piece.classes.items()}
        first = self._first
        if mismatched_names := (first.keys() ^ piece.keys()):
            raise first.refusal(
                f"column {min(mismatched_names)!r} is missing in some examples", "give all examples the same columns"
            )
        if mismatched_names := (first.classes.keys() ^ piece.classes.keys()):
            raise first.refusal(
                f"column {min(mismatched_names)!r} has both text and numbers", "give it values of one type"
            )
        check_same_units(first, piece)
        self._number_formats = merged_formats(self._number_formats, first, piece)
        layout = tuple((type_name(piece[name]), piece[name].shape[1:]) for name in first)
        if layout not in self._layouts:
            self._widen(first, layout)
        self._pieces.append((piece.rows, self._layouts.setdefault(layout, layout)))
        self.rows += piece.rows
        self._validation_rows += piece.held_out
        if self.rows > EXAMPLES_MAX or self.rows * self.row_bytes > DATASET_MAX_BYTES:
            raise first.refusal("is too large", f"at most {EXAMPLES_MAX} examples, and {DATASET_MAX_BYTES >> 30} GiB")
        self._notes |= dict.fromkeys(piece.notes)
        if piece.places is not None:
            self._places.append(piece.places)
        try:
            for name in first:
                array = self._classes[name].add(piece, name) if name in self._classes else piece[name]
                self._file.write(bytes_of_array(array))
        except OSError as error:
            raise no_space_error(error, 2 * self.rows * self.row_bytes) from None

    def _widen(self, first: Columns, layout: _Layout) -> None:
        widest = []
        table_floats = "float64" if isinstance(first, TableColumns) else "float32"  # A table may keep its digits.
        for name, (dtype, shape), (new_dtype, new_shape) in zip(first, self._widest or layout, layout, strict=True):
            message = f"column {name!r} starts as {dtype} {list(shape)} and continues as {new_dtype} {list(new_shape)}"
            if dtype != new_dtype and {dtype, new_dtype} not in ({"int64", "float32"}, {"int64", table_floats}):
                raise first.refusal(message, "give all examples the same type")
            if len(shape) != len(new_shape) or (shape != new_shape and not self._may_be_ragged):
                raise first.refusal(message, "pad all examples to one shape, or give a DataLoader that pads each batch")
            widest.append((new_dtype if dtype == "int64" else dtype, tuple(map(max, shape, new_shape))))
        self._widest = tuple(widest)

    def columns(self) -> Columns:
        """Return all examples added so far: in memory if they are small, and otherwise mapped from disk."""
        if self._first is None:
            raise LocalError("has no examples", field=self._source, fix="provide at least one")
        empty = allocate_arrays(self.rows, [(TYPES[dtype], shape) for dtype, shape in self._widest])
        arrays = dict(zip(self._first, map(np.asarray, empty), strict=True))
        classes = {name: numbers.final() for name, numbers in self._classes.items()}
        tables = {name: table for name, (_, table) in classes.items() if table is not None}
        self._file.seek(0)
        offset = 0
        for rows, layout in self._pieces:
            for name, (dtype, shape) in zip(arrays, layout, strict=True):
                data = self._file.read(rows * math.prod(shape) * TYPES[dtype].itemsize)
                values = np.frombuffer(data, TYPES[dtype]).reshape(rows, *shape)
                values = renumbered(values, tables[name]) if name in tables else values
                arrays[name][offset : offset + rows, *(slice(side) for side in shape)] = values
            offset += rows
        class_notes = [
            f"column {name!r} has {summarize_names(numbers.validation_only)} only in the validation set"
            for name, numbers in self._classes.items()
            if numbers.validation_only
        ]
        first = self._first
        if isinstance(first, TableColumns):
            first = replace(first, number_formats=self._number_formats)
        return replace(
            first,
            arrays=arrays,
            classes={name: labels for name, (labels, _) in classes.items()},
            places=np.concatenate(self._places) if len(self._places) == len(self._pieces) else None,
            held_out=self._validation_rows,
            notes=(*self._notes, *class_notes),
        )
