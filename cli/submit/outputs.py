"""Writes a job's predictions as CSV, NumPy or safetensors."""

from __future__ import annotations

import csv
import shutil
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import BinaryIO

import numpy as np

from ...client.requester.delivery import has_content, keep_previous
from ...common.files import output_file
from ...executor.data.tensors import read_tensors
from ...prepare.datasets.export import escape_formula, number_text
from ...prepare.jobs.row_ids import RowIds
from ...protocol.errors import file_errors
from ...protocol.order import OUTPUTS


def write_outputs(result: Path, target: Path, ids: RowIds | None = None) -> None:
    """Convert the result file to `target`, whose suffix selects the format.

    A CSV file has one row per example and one column per output element, after the column of `ids`. A file with other
    content is kept under another name. Raises LocalError if the file cannot be written.
    """
    fix = f"free some disk space, or choose another path; the outputs are in {result}"
    with file_errors(target, field="output", fix=fix):
        content = BytesIO()
        _convert(result, target.suffix, content, ids)
        if _is_plain_file(target) and not has_content(target, content.getbuffer()):
            keep_previous(target.resolve())
        with output_file(target) as file:
            file.write(content.getbuffer())


def _is_plain_file(target: Path) -> bool:
    """Return whether a path is a regular file of its own, unlike /dev/stdout, which may lead to one."""
    return target.is_file() and not target.is_relative_to("/dev/fd") and target.parent != Path("/dev")


def _convert(result: Path, suffix: str, file: BinaryIO, ids: RowIds | None) -> None:
    if suffix == ".safetensors":
        with result.open("rb") as source:
            shutil.copyfileobj(source, file)
        return
    outputs = read_tensors(result.read_bytes())[OUTPUTS]
    if suffix == ".npy":
        np.save(file, outputs)
        return
    rows = outputs.reshape(len(outputs), -1)
    text_of = number_text if rows.dtype.kind == "f" else int
    text = TextIOWrapper(file, "utf-8", newline="")
    writer = csv.writer(text, lineterminator="\n")
    id_names = [escape_formula(ids.name)] if ids else []
    writer.writerow([*id_names, *(f"output_{number}" for number in range(rows.shape[1]))])
    for number, row in enumerate(rows):
        id_cells = [escape_formula(ids.cells[number])] if ids else []
        writer.writerow([*id_cells, *map(text_of, row.tolist())])
    text.detach()
