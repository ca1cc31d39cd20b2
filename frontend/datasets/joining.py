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
from ...executor.data.scratch import allocated, folder, no_space_error
from ...executor.data.tensors import TYPES, Array, bytes_of_array, type_name
from ...executor.limits import DATASET_MAX_BYTES, EXAMPLES_MAX, LOADED_MAX_BYTES
from ...protocol.errors import LocalError
from .notes import some_of

_Layout = tuple[tuple[str, tuple[int, ...]], ...]  # type and shape of one example, for each column


def join(pieces: Iterable[Columns], source: str = "data") -> Columns:
    """All pieces, one after another. Raises LocalError if there is none, or if their columns differ."""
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
    """An empty spool. With `ragged`, examples may differ in shape from piece to piece, and are padded with zeros."""
    with tempfile.SpooledTemporaryFile(LOADED_MAX_BYTES, dir=str(folder())) as file:
        yield Spool(file, source, ragged=ragged)


class _ClassNumbers:
    """One numbering for a column whose pieces may each have their own.

    If all training pieces agree, their numbers stay as they are. Otherwise the names are sorted. Classes that only
    held-out pieces have come last, so they never shift a number that the model learns.
    """

    def __init__(self, labels: tuple[str, ...]) -> None:
        self._first = labels
        self._labels = list(labels)
        self._numbers = {label: number for number, label in enumerate(labels)}
        self._trained = len(labels)
        self._agreed = True

    def add(self, piece: Columns, name: str) -> Array:
        """The piece's column in provisional numbers."""
        labels = piece.classes[name]
        if labels is self._first or labels == self._first:
            return piece[name]
        for label in labels:
            if self._numbers.setdefault(label, len(self._labels)) == len(self._labels):
                self._labels.append(label)
        if piece.held_out < piece.rows:
            self._trained = len(self._labels)
            self._agreed = False
        return renumbered(piece[name], np.array([self._numbers[label] for label in labels]))

    @property
    def only_held_out(self) -> list[str]:
        return sorted(self._labels[self._trained :])

    def final(self) -> tuple[tuple[str, ...], Array | None]:
        """The names in their order, and the final number for each provisional one unless they are the same."""
        labels = [*(self._first if self._agreed else sorted(self._labels[: self._trained])), *self.only_held_out]
        numbers = {label: number for number, label in enumerate(labels)}
        return tuple(labels), None if labels == self._labels else np.array([numbers[one] for one in self._labels])


def renumbered(numbers: Array, table: Array) -> Array:
    """Class numbers looked up in `table`. Those that name no class, such as -1 for an unlabelled example, stay."""
    known = (numbers >= 0) & (numbers < len(table))
    return np.where(known, table[np.where(known, numbers, 0).astype(np.int64)], numbers).astype(numbers.dtype)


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
        self._classes: dict[str, _ClassNumbers] = {}
        self._places: list[Array] = []
        self._notes: dict[str, None] = {}
        self.rows = self._held_out = 0

    @property
    def names(self) -> tuple[str, ...]:
        """Its columns, in the order of the first piece."""
        return tuple(self._first or ())

    @property
    def ragged(self) -> bool:
        """Whether examples differ in shape."""
        return len({tuple(shape for _, shape in layout) for layout in self._layouts}) > 1

    @property
    def row_bytes(self) -> int:
        """Size of one example, once it is padded."""
        return sum(TYPES[kind].itemsize * math.prod(shape) for kind, shape in self._widest)

    def add(self, piece: Columns) -> None:
        """Append a piece. Raises LocalError if it does not fit the first one, or if the data grows too large."""
        if self._first is None:
            self._first = piece
            self._classes = {name: _ClassNumbers(labels) for name, labels in piece.classes.items()}
        first = self._first
        if odd := (first.keys() ^ piece.keys()):
            raise first.refusal(
                f"column {min(odd)!r} is missing in some examples", "give all examples the same columns"
            )
        if odd := (first.classes.keys() ^ piece.classes.keys()):
            raise first.refusal(f"column {min(odd)!r} has both text and numbers", "give it values of one type")
        layout = tuple((type_name(piece[name]), piece[name].shape[1:]) for name in first)
        if layout not in self._layouts:
            self._widen(first, layout)
        self._pieces.append((piece.rows, self._layouts.setdefault(layout, layout)))
        self.rows, self._held_out = self.rows + piece.rows, self._held_out + piece.held_out
        if self.rows > EXAMPLES_MAX or self.rows * self.row_bytes > DATASET_MAX_BYTES:
            raise first.refusal("is too large", f"at most {EXAMPLES_MAX} examples, and {DATASET_MAX_BYTES >> 30} GiB")
        self._notes |= dict.fromkeys(piece.notes)
        self._places += [] if piece.places is None else [piece.places]
        try:
            for name in first:
                array = self._classes[name].add(piece, name) if name in self._classes else piece[name]
                self._file.write(bytes_of_array(array))
        except OSError as error:
            raise no_space_error(error, 2 * self.rows * self.row_bytes) from None

    def _widen(self, first: Columns, layout: _Layout) -> None:
        widest = []
        for name, (kind, shape), (new_kind, new_shape) in zip(first, self._widest or layout, layout, strict=True):
            message = f"column {name!r} starts as {kind} {list(shape)} and continues as {new_kind} {list(new_shape)}"
            if kind != new_kind and {kind, new_kind} != {"int64", "float32"}:
                raise first.refusal(message, "give all examples the same type")
            if len(shape) != len(new_shape) or (shape != new_shape and not self._may_be_ragged):
                raise first.refusal(message, "pad all examples to one shape, or give a DataLoader that pads each batch")
            widest.append((kind if kind == new_kind else "float32", tuple(map(max, shape, new_shape))))
        self._widest = tuple(widest)

    def columns(self) -> Columns:
        """All that was added: in memory if it is small, otherwise on the disk."""
        if self._first is None:
            raise LocalError("has no examples", field=self._source, fix="provide at least one")
        empty = allocated(self.rows, [(TYPES[kind], shape) for kind, shape in self._widest])
        arrays = dict(zip(self._first, map(np.asarray, empty), strict=True))
        classes = {name: numbers.final() for name, numbers in self._classes.items()}
        tables = {name: table for name, (_, table) in classes.items() if table is not None}
        self._file.seek(0)
        at = 0
        for rows, layout in self._pieces:
            for name, (kind, shape) in zip(arrays, layout, strict=True):
                data = self._file.read(rows * math.prod(shape) * TYPES[kind].itemsize)
                values = np.frombuffer(data, TYPES[kind]).reshape(rows, *shape)
                values = renumbered(values, tables[name]) if name in tables else values
                arrays[name][at : at + rows, *(slice(side) for side in shape)] = values
            at += rows
        unseen = [
            f"column {name!r} has {some_of(numbers.only_held_out)} only in the validation set"
            for name, numbers in self._classes.items()
            if numbers.only_held_out
        ]
        return replace(
            self._first,
            arrays=arrays,
            classes={name: labels for name, (labels, _) in classes.items()},
            places=np.concatenate(self._places) if len(self._places) == len(self._pieces) else None,
            held_out=self._held_out,
            notes=(*self._notes, *unseen),
        )
