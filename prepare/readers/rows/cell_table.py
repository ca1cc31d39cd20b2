"""Reads the cells of a CSV or Excel table as Arrow strings, for training, fine-tuning, the editor and predictions.

The file is read once. Its cells wait in a temporary file, from which later stages read them as often as they need,
so that neither the time for parsing nor the memory grows with the number of passes or rows.
"""

from __future__ import annotations

import tempfile
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import NamedTuple, TypeVar

import numpy as np
from numpy.typing import NDArray

from ....executor.data import scratch
from ....executor.limits import EXAMPLES_MAX
from ....protocol.errors import LocalError
from ...datasets.empty_rows import empty_rows_notes
from ...datasets.notes import summarize_names
from ..arrow_buffers import Strings
from ..data_file import EXCEL_SUFFIXES, DataFile
from ..file_options import FileOptions
from ..layout.cells import Row
from ..layout.table import Layout, choose_head, find_layout
from ..record import OnBadLine, refuse_line
from .blocks import Block, blocks_of, cleaned
from .body import Body
from .empty_rows import inner_lines, with_empty_rows
from .findings import Findings
from .merged_cells import MergedCells
from .spool import RowSpool
from .text_rows import open_text_rows
from .totals import leave_out_totals
from .workbook import Sheet, open_sheet

_SAMPLED_ROWS = 400
_SAMPLED_CELLS = 20_000
_SAMPLED_CHARS = 1 << 22
_SAMPLED_ROWS_MIN = 12  # However wide they are.
_HEADER_LINE_MAX = 10_000
_NO_LINES = np.zeros(0, np.int64)
_Item = TypeVar("_Item")


class CellBatch(NamedTuple):
    """Some consecutive examples."""

    lines: NDArray[np.int64]  # The line, or the row of a sheet, in which each example begins.
    cells: Mapping[str, Strings]  # Unless they are read with `is_text`, they have no outer spaces and are in NFC.


@dataclass(frozen=True, slots=True)
class CellTable:
    """The examples of a table that has been read, without what stood around them."""

    layout: Layout
    spool: RowSpool
    sheet: Sheet | None
    notes: tuple[str, ...]
    quote_notes: Mapping[int, str]  # For each line whose quotes are doubtful.
    empty_lines: NDArray[np.int64]  # The table's rows without any value, which the spool lacks.
    error: LocalError | None  # What ended the reading early. The caller must raise it, after the examples above it.

    @property
    def names(self) -> tuple[str, ...]:
        return self.layout.names

    def without_empty_rows(self) -> CellTable:
        """Return the table for a training, to which a row without any value is no example."""
        notes = empty_rows_notes(self.empty_lines, self.layout.row_word)
        return replace(self, notes=(*self.notes, *notes), empty_lines=_NO_LINES)

    def batches(self, names: Sequence[str]) -> Iterator[CellBatch]:
        """Yield the examples with these columns."""
        places = dict(zip(self.names, self.layout.places, strict=True))
        for block in with_empty_rows(self.spool.blocks([places[name] for name in names]), self.empty_lines):
            yield CellBatch(block.lines, {name: block.columns[places[name]] for name in names})


@contextmanager
def read_cells(source: DataFile, expected_names: Collection[str] = ()) -> Iterator[CellTable]:
    """Read a whole table of values, which must have no bad row. Its notes include those on quotes."""
    with read_table(source, expected_names, refuse_line, is_text=False) as table:
        if table.error:
            raise table.error
        places_by_note = defaultdict[str, list[str]](list)
        for line, note in table.quote_notes.items():
            places_by_note[note].append(f"line {line}")
        quote_notes = (f"{summarize_names(places)}: {note}" for note, places in places_by_note.items())
        yield replace(table, notes=(*table.notes, *quote_notes))


@contextmanager
def read_table(
    source: DataFile,
    expected_names: Collection[str],
    on_bad_line: OnBadLine,
    *,
    is_text: bool,
    rows_needed: int = EXAMPLES_MAX,
) -> Iterator[CellTable]:
    """Find a file's table, and read it into a temporary file. The source may be a pipe. Raises LocalError.

    `expected_names` lists the column names that the caller looks for. With `is_text`, cells are texts for a language
    model: they may be long and are not trimmed, and a workbook's numbers are given as it shows them. The reading may
    end once it has `rows_needed` examples, which may then include totals.
    """
    errors = list[LocalError]()
    sheet = text_rows = None
    is_cut_short = False
    with tempfile.TemporaryFile(dir=scratch.folder()) as file:
        with ExitStack() as stack:
            if source.suffix in EXCEL_SUFFIXES:
                sheet = stack.enter_context(open_sheet(source, is_text=is_text))
                rows, separator = sheet.rows, ""
            else:
                find_first_line = partial(_first_line, source.options, expected_names, is_text)
                text_rows = stack.enter_context(open_text_rows(source, is_text, find_first_line))
                rows, separator = text_rows.rows(), text_rows.separator
            sample = _sample(_until_error(rows, errors), source.options)
            try:
                layout = find_layout(sample, separator, source.options, expected_names, is_text)
            except LocalError as error:
                raise (errors[0] if errors else error.for_field(source.name)) from None
            findings = Findings(layout, sample[: layout.head.first_example])
            merged_cells = MergedCells(sheet.merges if sheet else {})
            first_rows = sample[layout.head.first_example :]
            if text_rows:
                later_blocks = () if errors else text_rows.blocks(layout.width)
                blocks: Iterator[Block] = chain(blocks_of(first_rows, layout.width), later_blocks)
            else:
                blocks = blocks_of(merged_cells.fill(chain(first_rows, rows)), layout.width)
            spool = RowSpool(file, layout.width)
            body = Body(source, layout, findings, on_bad_line)
            for block in filter(None, body.examples(_until_error(blocks, errors))):
                spool.append(block.lines, block.columns if is_text else list(map(cleaned, block.columns)))
                if len(spool) > EXAMPLES_MAX:
                    raise LocalError("has too many lines", field=source.name, fix=f"at most {EXAMPLES_MAX} examples")
                if is_cut_short := len(spool) > max(rows_needed, _SAMPLED_ROWS):
                    break
        if not source.options.rows and not errors and not is_cut_short:
            leave_out_totals(source, layout, spool, findings, merged_cells)
        notes = (*(sheet.notes if sheet else ()), *layout.notes, *findings.notes(spool.lines))
        notes += _merge_notes(layout, merged_cells)
        empty_lines = text_rows.empty_lines(layout.places[-1] + 1) if text_rows and not is_text else _NO_LINES
        empty_lines = inner_lines(empty_lines, layout, spool, findings.left_out_lines(), source.options.rows)
        yield CellTable(layout, spool, sheet, notes, findings.quote_notes, empty_lines, errors[0] if errors else None)


def _first_line(options: FileOptions, expected_names: Collection[str], is_text: bool, rows: list[Row]) -> int:
    if options.header:
        return options.header[0]
    rows = _sample(iter(rows), options)
    return rows[min(len(rows) - 1, choose_head(rows, options, expected_names, is_text).header.start)][0]


def _merge_notes(layout: Layout, merged_cells: MergedCells) -> tuple[str, ...]:
    columns = zip(layout.names, layout.places, strict=True)
    names = [repr(name) for name, place in columns if name and place in merged_cells.filled_places]
    note = f"merged cells in {summarize_names(names, 8)} give their value to each row that they span"
    return (note,) if names else ()


def _until_error(items: Iterator[_Item], errors: list[LocalError]) -> Iterator[_Item]:
    """End at an error, so that reading ahead does not hide the faults above it."""
    try:
        yield from chain(items)  # A generator itself would be closed when the sample is complete.
    except LocalError as error:
        errors.append(error)


def _sample(rows: Iterator[Row], options: FileOptions) -> list[Row]:
    """Read the first rows. Those down to a header that the user has named do not count towards the limits."""
    sample = list[Row]()
    header_end = min(options.header.stop, _HEADER_LINE_MAX) if options.header else 0
    row_count = cell_count = char_count = 0
    for row in rows:
        sample.append(row)
        char_count += sum(map(len, row[1])) + len(row[1])
        if row[0] >= header_end:
            row_count += 1
            cell_count += len(row[1])
        is_full = row_count == _SAMPLED_ROWS or (cell_count > _SAMPLED_CELLS and row_count >= _SAMPLED_ROWS_MIN)
        if is_full or (char_count > _SAMPLED_CHARS and len(sample) > 1):
            break
    return sample
