"""Tells a workbook's texts from its numbers. The rows of a sheet give `1.061` for both, but only a text can be 1061."""

from __future__ import annotations

import warnings
from collections.abc import Collection
from contextlib import closing

from .data_file import DataFile
from .rows.workbook import list_sheets

Position = tuple[int, int]  # a row, counted from 1, and a column, counted from 0


def number_positions(source: DataFile, positions: Collection[Position]) -> set[Position]:
    """Return those of some positions that store a float, in a workbook that has already been read without an error."""
    if not positions:
        return set()
    from openpyxl import load_workbook

    title = list_sheets(source).chosen
    columns = {column for _, column in positions}
    with (
        warnings.catch_warnings(action="ignore"),  # They concern styles and extensions.
        source.path.open("rb") as file,
        closing(load_workbook(file, read_only=True, data_only=True, keep_links=False)) as workbook,
    ):
        rows = workbook[title].iter_rows(1, max(positions)[0], 1, max(columns) + 1, values_only=True)
        return {
            (number, column)
            for number, row in enumerate(rows, 1)
            for column in columns
            if (number, column) in positions and isinstance(row[column], float)
        }
