"""Reads pandas and pyarrow tables and Hugging Face datasets, all through Arrow."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow

from ...executor.data.columns import Columns
from ...executor.limits import PIECE_MAX_BYTES
from ...protocol.errors import LocalError
from ..datasets.table_columns import formats_for_later_files
from .arrow import ROWS_MAX, ArrowSource, class_labels
from .examples import example_pieces, has_transform
from .parts import splits_of
from .reading import ReadOptions
from .sources import is_instance


def table_pieces(table: Any, reading: ReadOptions) -> Iterator[Columns]:
    """Yield a table of any of these libraries in pieces."""
    if is_instance(table, "pandas", "DataFrame"):
        return _pandas_pieces(table, reading)
    return _arrow_pieces(table, reading) if isinstance(table, pyarrow.Table) else _hugging_face_pieces(table, reading)


def _pandas_pieces(frame: Any, reading: ReadOptions) -> Iterator[Columns]:
    """Yield a DataFrame in pieces, without its index. Categorical text columns keep their codes."""
    if not frame.columns.is_unique:
        duplicate = frame.columns[frame.columns.duplicated()][0]
        raise LocalError(f"has two columns named {str(duplicate)!r}", field="data", fix="rename one of them")
    chosen_names = reading.chosen_names(list(map(str, frame.columns)), "data")
    columns = {}
    for name in (name for name in frame.columns if str(name) in chosen_names):
        series = frame[name].cat.as_ordered() if frame[name].dtype.name == "category" else frame[name]
        try:  # NumPy's numbers are converted piece by piece, since that copies them
            is_numpy = isinstance(series.dtype, np.dtype) and series.dtype.kind in "biuf"
            columns[str(name)] = series.to_numpy() if is_numpy else pyarrow.array(series, from_pandas=True)
        except (pyarrow.ArrowException, TypeError, ValueError, OverflowError):
            raise _mixed_types_error(series.tolist(), str(name)) from None
    rows = _rows_per_piece(len(frame), sum(column.nbytes for column in columns.values()))

    def piece(names: Sequence[str], first: int) -> Any:
        return pyarrow.table({name: columns[name][first : first + rows] for name in names})

    def read(names: Sequence[str]) -> Iterator[Any]:
        return (piece(names, first) for first in range(0, len(frame), rows))

    index_names = [name for name in frame.index.names if name is not None and name not in frame.columns]
    notes = [f"the index {name!r} is not used; to make it a column, call reset_index()" for name in index_names]
    parts = ArrowSource("data", piece(list(columns), 0).schema, read).pieces(reading)
    return (replace(part, notes=(*part.notes, *notes)) for part in parts) if reading.keep is None else parts


def _mixed_types_error(values: list[Any], name: str) -> LocalError:
    """Return the error for a column of mixed types, naming the first row whose type differs."""
    row = next((index for index, value in enumerate(values) if type(value) is not type(values[0])), 0)
    message = f"column {name!r} has {str(values[0])[:40]!r} in row 1, and {str(values[row])[:40]!r} in row {row + 1}"
    return LocalError(message, field="data", fix="give a column values of one type")


def _rows_per_piece(rows: int, size_bytes: int) -> int:
    return max(1, min(ROWS_MAX, PIECE_MAX_BYTES * rows // max(1, size_bytes)))


def _arrow_pieces(table: Any, reading: ReadOptions) -> Iterator[Columns]:
    """Yield a pyarrow table in pieces."""
    rows = _rows_per_piece(table.num_rows, table.nbytes)

    def read(names: Sequence[str]) -> Iterator[Any]:
        return iter(table.select(names).to_batches(rows))

    return ArrowSource("data", table.schema, read).pieces(reading)


def _hugging_face_pieces(dataset: Any, reading: ReadOptions) -> Iterator[Columns]:
    """Yield a `Dataset` or `DatasetDict` in pieces. A test split is used for validation if there is no other."""
    if not isinstance(dataset, Mapping):
        yield from _split_pieces(dataset, reading)
        return
    train, validation, notes = splits_of(dataset)
    train_piece: Columns | None = None
    for train_piece in _split_pieces(train, reading):
        yield replace(train_piece, notes=(*train_piece.notes, *notes))
    if validation is not None and train_piece is not None:
        text_names = list(train_piece.classes.keys() - class_labels(train.features.arrow_schema).keys())
        formats = formats_for_later_files(train_piece, train_piece.keys() - train_piece.classes.keys())
        for piece in _split_pieces(validation, replace(reading, categorical=text_names, number_formats=formats)):
            yield replace(piece, held_out=piece.rows)


def _split_pieces(dataset: Any, reading: ReadOptions) -> Iterator[Columns]:
    if has_transform(dataset):
        return example_pieces(dataset)
    if not dataset.format["output_all_columns"] and set(dataset.format["columns"]) != set(dataset.column_names):
        dataset = dataset.select_columns([name for name in dataset.column_names if name in dataset.format["columns"]])
    rows = _rows_per_piece(dataset.data.table.num_rows, dataset.data.table.nbytes)

    def read(names: Sequence[str]) -> Iterator[Any]:
        return iter(dataset.select_columns(list(names)).with_format("arrow").iter(rows))

    return ArrowSource("data", dataset.features.arrow_schema, read, paths=reading.follows_image_paths).pieces(reading)
