"""Reads the cells of a CSV or Excel table as lists."""

from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.rows.cell_table import read_cells


def read_rows(path):
    """Return a table's names followed by its examples, and its notes."""
    with read_cells(parse_file(path)) as table:
        rows = [list(table.names)]
        for batch in table.batches(table.names):
            rows += map(list, zip(*(cells.to_pylist() for cells in batch.cells.values()), strict=True))
        assert len(rows) == len(table.spool) + len(table.empty_lines) + 1
        return rows, table.notes
