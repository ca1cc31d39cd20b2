"""Exports stored datasets to common file formats, piece by piece, with class indices converted back to names."""

from __future__ import annotations

import csv
import itertools
import re
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any

import numpy as np

from ...common.files import move_durably
from ...executor.data.columns import Columns, blob
from ...executor.data.tensors import Array, as_numeric
from ...protocol.errors import LocalError
from .dataset import Dataset
from .manifest import Column

_CSV_CELLS = 65_536  # The number of cells converted to Python objects at a time.
_SIGNED_NUMBER = re.compile(r"[-+][$€£¥]?[\d.,]+([eE][-+]?\d+)? ?[%€]?")


def export(dataset: Dataset, path: Path) -> None:
    """Write the dataset in the format given by the extension of `path`.

    Raises LocalError if the file exists or the format cannot hold the dataset.
    """
    write = _WRITERS.get(path.suffix.lower())
    if write is None:
        raise LocalError("has an unknown file extension", field=str(path), fix=f"use {', '.join(_WRITERS)}")
    if path.exists():
        raise LocalError("already exists", field=str(path), fix="choose another file")
    temporary_path = path.with_name(f".{path.name}.new")
    try:
        write(dataset, temporary_path)
        move_durably(temporary_path, path)
    except OSError as error:
        raise LocalError(f"cannot be written: {error.strerror}", field=str(path), fix="choose another file") from None
    finally:
        temporary_path.unlink(missing_ok=True)


def _decode_columns(columns: Columns) -> dict[str, Array]:
    """Return the columns with class names instead of indices, and with standard NumPy dtypes."""
    return {
        name: columns.named(name, array) if name in columns.classes else as_numeric(array)
        for name, array in columns.items()
    }


def _write_csv(dataset: Dataset, path: Path) -> None:
    for column in dataset.manifest.columns:
        if column.shape:
            message = f"column {column.name!r} has examples of shape {list(column.shape)}, which CSV cannot store"
            raise LocalError(message, field=dataset.manifest.source, fix="use .npz or .parquet")
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow(escape_formula(column.name) for column in dataset.manifest.columns)
        for piece in dataset.pieces():
            rows = max(1, _CSV_CELLS // len(piece))
            for first in range(0, piece.rows, rows):
                arrays = _decode_columns(piece.take(slice(first, first + rows)))
                cells = (
                    map(escape_formula, array.tolist()) if name in piece.classes else array.tolist()
                    for name, array in arrays.items()
                )
                writer.writerows(zip(*cells, strict=True))


def escape_formula(text: str) -> str:
    """Prefix an apostrophe to text that a spreadsheet would otherwise run as a formula. A signed number is none."""
    is_formula = text.lstrip().lstrip("'").startswith(("=", "+", "-", "@")) and not _SIGNED_NUMBER.fullmatch(text)
    return f"'{text}" if is_formula else text


def number_text(number: float) -> str:
    """Return a prediction with the nine digits that tell all float32 values apart, and a large one with its cents."""
    return f"{number:.9g}" if abs(number) < 1e7 else f"{number:.2f}"


def _write_npz(dataset: Dataset, path: Path) -> None:
    splits = dataset.manifest.splits if len(dataset.manifest.splits) > 1 else {"": (0, dataset.manifest.rows)}
    with zipfile.ZipFile(path, "w") as archive:
        for column, (split, (first, end)) in itertools.product(dataset.manifest.columns, splits.items()):
            name = f"{column.name}_{split}.npy" if split else f"{column.name}.npy"
            with archive.open(name, "w", force_zip64=True) as member:
                _write_npy(member, dataset, column, first, end)


def _write_npy(file: IO[bytes], dataset: Dataset, column: Column, first: int, end: int) -> None:
    """Write the rows `first:end` of one column in the .npy format."""
    has_header = False
    offset = 0
    for piece in dataset.pieces():
        rows = _decode_columns(piece)[column.name][max(0, first - offset) : max(0, end - offset)]
        offset += piece.rows
        if len(rows) and not has_header:
            kind = np.lib.format.dtype_to_descr(rows.dtype)
            header = {"descr": kind, "fortran_order": False, "shape": (end - first, *column.shape)}
            np.lib.format.write_array_header_1_0(file, header)
            has_header = True
        file.write(np.ascontiguousarray(rows).tobytes())


def _write_safetensors(dataset: Dataset, path: Path) -> None:
    path.write_bytes(blob(dataset.columns()))


def _write_parquet(dataset: Dataset, path: Path) -> None:
    import pyarrow as arrow
    from pyarrow import parquet

    def table(piece: Columns) -> Any:
        return arrow.table({name: _nested(arrow, array) for name, array in _decode_columns(piece).items()})

    pieces: Iterator[Columns] = dataset.pieces()
    first = table(next(pieces))
    with parquet.ParquetWriter(path, first.schema) as writer:
        writer.write_table(first)
        for piece in pieces:
            writer.write_table(table(piece))


def _nested(arrow: Any, array: Array) -> Any:
    flat = arrow.array(array.reshape(-1))
    for side in reversed(array.shape[1:]):
        flat = arrow.FixedSizeListArray.from_arrays(flat, side)
    return flat


_WRITERS: dict[str, Callable[[Dataset, Path], None]] = {
    ".csv": _write_csv,
    ".npz": _write_npz,
    ".parquet": _write_parquet,
    ".safetensors": _write_safetensors,
}
