"""Writes a job's predictions as CSV, NumPy or safetensors."""

from __future__ import annotations

import csv
from collections.abc import Iterable, Iterator
from io import BytesIO, StringIO
from pathlib import Path

import numpy as np

from ...client.requester.delivery import keep_previous
from ...common.files import output_file, read_or_map
from ...executor.data.tensors import Array, bytes_of_array, read_tensors
from ...prepare.datasets.export import escape_formula, number_text
from ...prepare.jobs.row_ids import RowIds
from ...protocol.errors import file_errors
from ...protocol.order import OUTPUTS

_PIECE_BYTES = 1024**2  # Outputs may be larger than the memory, so they are converted in pieces.


def write_outputs(result: Path, target: Path, ids: RowIds | None = None) -> None:
    """Convert the result file to `target`, whose suffix selects the format.

    A CSV file has one row per example and one column per output element, after the column of `ids`. A file with other
    content is kept under another name. Raises LocalError if the file cannot be written.
    """
    fix = f"free some disk space, or choose another path; the outputs are in {result}"
    with file_errors(target, field="output", fix=fix):
        content = memoryview(read_or_map(result))
        if _is_plain_file(target) and not _consists_of(target, _convert(content, target.suffix, ids)):
            keep_previous(target.resolve())
        with output_file(target) as file:
            file.writelines(_convert(content, target.suffix, ids))


def _is_plain_file(target: Path) -> bool:
    """Return whether a path is a regular file of its own, unlike /dev/stdout, which may lead to one."""
    return target.is_file() and not target.is_relative_to("/dev/fd") and target.parent != Path("/dev")


def _consists_of(path: Path, pieces: Iterable[bytes]) -> bool:
    with path.open("rb") as file:
        return all(file.read(len(piece)) == piece for piece in pieces) and not file.read(1)


def _convert(content: memoryview, suffix: str, ids: RowIds | None) -> Iterator[bytes]:
    """Yield the converted file in pieces."""
    if suffix == ".safetensors":
        yield from _split(content)
        return
    outputs = read_tensors(content)[OUTPUTS]
    if suffix == ".npy":
        header = BytesIO()
        np.lib.format.write_array_header_1_0(header, np.lib.format.header_data_from_array_1_0(outputs))
        yield header.getvalue()
        yield from _split(bytes_of_array(outputs))
    else:
        yield from _csv_pieces(outputs.reshape(len(outputs), -1), ids)


def _split(data: memoryview) -> Iterator[bytes]:
    return (bytes(data[offset : offset + _PIECE_BYTES]) for offset in range(0, len(data), _PIECE_BYTES))


def _csv_pieces(rows: Array, ids: RowIds | None) -> Iterator[bytes]:
    text_of = number_text if rows.dtype.kind == "f" else int
    text = StringIO()
    writer = csv.writer(text, lineterminator="\n")
    id_names = [escape_formula(ids.name)] if ids else []
    writer.writerow([*id_names, *(f"output_{number}" for number in range(rows.shape[1]))])
    for number, row in enumerate(rows):
        id_cells = [escape_formula(ids.cells[number])] if ids else []
        writer.writerow([*id_cells, *map(text_of, row.tolist())])
        if text.tell() >= _PIECE_BYTES:
            yield text.getvalue().encode()
            text.seek(0)
            text.truncate()
    yield text.getvalue().encode()
