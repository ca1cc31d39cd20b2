"""Stores a dataset on disk as a folder with a manifest and one row-major file per column.

The folder is written under a temporary name and renamed when complete. Columns are memory-mapped, so only the pages
that are accessed are read. `verify` checks every byte against the manifest.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
from msgspec import UNSET

from ...common.files import move_durably
from ...executor.data.columns import Columns, check_same_schema
from ...executor.data.mapped import map_file
from ...executor.data.tensors import TYPES, Array, bytes_of_array, type_name
from ...executor.limits import DATASET_MAX_BYTES, EXAMPLES_MAX, NOTE_MAX_CHARS, NOTES_MAX, PIECE_MAX_BYTES
from ...protocol.causes import shortened
from ...protocol.envelope.cid import cid_of_stream
from ...protocol.errors import ExecutionFailed, LocalError
from .cell_values import is_missing
from .manifest import Column, Manifest, decode_manifest, encode_manifest
from .number_formats import NumberFormat
from .problem_groups import valid_unicode
from .statistics import RunningMoments
from .table_columns import TableColumns, check_same_units, date_order_of, merged_formats

MANIFEST = "manifest.json"


def write_dataset(folder: Path, pieces: Iterable[Columns]) -> Manifest:
    """Write all pieces of a source as a dataset in `folder`, which must not exist yet."""
    temporary_folder = folder.with_name(f".{folder.name}.new")
    try:
        shutil.rmtree(temporary_folder, ignore_errors=True)
        temporary_folder.mkdir(parents=True)
        manifest = _write(temporary_folder, pieces)
        (temporary_folder / MANIFEST).write_bytes(encode_manifest(manifest))
        move_durably(temporary_folder, folder)
    except OSError as error:
        raise LocalError(
            f"cannot be written: {error.strerror}", field=str(folder), fix="choose another folder"
        ) from None
    finally:
        shutil.rmtree(temporary_folder, ignore_errors=True)
    return manifest


def _write(folder: Path, pieces: Iterable[Columns]) -> Manifest:
    first: Columns | None = None
    moments = dict[str, RunningMoments]()
    missing_classes = dict[str, list[int]]()
    rows = 0
    size = 0
    validation_rows = 0
    notes = dict[str, None]()
    number_formats = dict[str, NumberFormat]()
    for piece in pieces:
        if first is None:
            first = piece
            for name, labels in piece.classes.items():
                missing_classes[name] = [index for index, label in enumerate(labels) if is_missing(label)]
        notes |= dict.fromkeys(valid_unicode(shortened(note, NOTE_MAX_CHARS)) for note in piece.notes)
        check_same_schema(first, piece)
        check_same_units(first, piece)
        number_formats = merged_formats(number_formats, first, piece)
        if dict(piece.classes) != dict(first.classes):
            raise piece.refusal(
                "has text labels that first appear late in the data", "convert them to class indices first"
            )
        rows = rows + piece.rows
        size = size + sum(array.nbytes for array in piece.values())
        if rows > EXAMPLES_MAX or size > DATASET_MAX_BYTES:
            raise piece.refusal("is too large", f"at most {EXAMPLES_MAX} examples, and {DATASET_MAX_BYTES >> 30} GiB")
        validation_rows += piece.held_out
        for index, (name, array) in enumerate(piece.items()):
            moments.setdefault(name, RunningMoments()).add(array, missing_classes.get(name, ()))
            with (folder / _column_filename(index)).open("ab") as file:
                file.write(bytes_of_array(array))
    if first is None:
        raise LocalError("has no examples", field="data", fix="provide at least one")
    columns = [
        Column(
            name,
            type_name(array),
            array.shape[1:],
            _cid(folder / _column_filename(index)),
            moments[name].statistics(),
            first.classes.get(name, ()),
            number_formats.get(name, UNSET),
        )
        for index, (name, array) in enumerate(first.items())
    ]
    return Manifest(
        source=valid_unicode(first.source),
        rows=rows,
        splits={"train": (0, rows - validation_rows)}
        | ({"validation": (rows - validation_rows, rows)} if validation_rows else {}),
        as_tuple=first.as_tuple,
        columns=tuple(columns),
        notes=tuple(notes)[:NOTES_MAX],
        picture_size=first.size,
        date_order=date_order_of(first) or UNSET,
    )


def _column_filename(column: int) -> str:
    return f"{column:04}.column"


def _cid(path: Path) -> str:
    with path.open("rb") as file:
        return cid_of_stream(file, path.stat().st_size)


class Dataset:
    """A dataset stored in `folder`. The constructor raises LocalError if the folder contains none."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        try:
            data = (folder / MANIFEST).read_bytes()
        except OSError as error:
            raise LocalError(f"is not a dataset: {error.strerror}", field=str(folder), fix="cyxnode data ls") from None
        self.manifest = decode_manifest(data, str(folder))

    def columns(self) -> Columns:
        """Return all columns, memory-mapped. Raises LocalError if the dataset is damaged."""
        manifest = self.manifest
        arrays = {column.name: self._array(index, column) for index, column in enumerate(manifest.columns)}
        classes = {column.name: column.classes for column in manifest.columns if column.classes}
        validation_rows = manifest.rows - manifest.splits.get("validation", (manifest.rows,))[0]
        formats = {column.name: column.number_format for column in manifest.columns if column.number_format}
        columns = TableColumns(arrays, manifest.source, classes, held_out=validation_rows, as_tuple=manifest.as_tuple)
        return replace(
            columns,
            notes=manifest.notes,
            size=manifest.picture_size,
            number_formats=formats,
            date_order=manifest.date_order or "",
        )

    def _array(self, index: int, column: Column) -> Array:
        path = self._folder / _column_filename(index)
        size = column.row_bytes * self.manifest.rows
        try:
            if (actual_size := path.stat().st_size) != size:
                raise self._damage_error(index, f"has {actual_size} bytes and not {size}")
            # A symlink in an untrusted folder could point to any local file, which would then be sent to other nodes.
            if path.is_symlink():
                raise self._damage_error(index, "is a link, and symbolic links are not followed")
            data = map_file(os.open(path, os.O_RDONLY | getattr(os, "O_NOFOLLOW", 0)), size)
        except (OSError, ExecutionFailed) as error:
            raise self._damage_error(index, str(error)) from None
        return np.frombuffer(data, TYPES[column.dtype]).reshape(self.manifest.rows, *column.shape)

    def pieces(self) -> Iterator[Columns]:
        """Yield all rows in pieces of bounded size."""
        columns = self.columns()
        rows = max(1, PIECE_MAX_BYTES * columns.rows // max(1, self.manifest.size))
        return (columns.take(slice(first, first + rows)) for first in range(0, columns.rows, rows))

    def verify(self) -> None:
        """Compare every byte with the manifest. Raises LocalError that names the first file that is damaged."""
        for index, column in enumerate(self.manifest.columns):
            self._array(index, column)
            if _cid(self._folder / _column_filename(index)) != column.cid:
                raise self._damage_error(index, "has changed since it was added")

    def _damage_error(self, index: int, reason: str) -> LocalError:
        return LocalError(f"{_column_filename(index)} {reason}", field=str(self._folder), fix="add the dataset again")
