"""Opens the table in a CSV or Excel file. Training tables, the editor, predictions and records all read it here."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import chain
from operator import itemgetter

from ...protocol.errors import LocalError, LocatedError
from ..datasets.class_checks import header_key, repeats_header
from .csv_splitting import split_csv
from .data_file import EXCEL_SUFFIXES, DataFile
from .excel_merges import MergedCells
from .file_options import FileOptions
from .layout import Layout, choose_head, find_layout, row_word
from .layout_body import Body
from .layout_cells import Row, kind_of, may_repeat
from .layout_notes import Findings
from .rows.workbook import open_sheet

_SAMPLED_ROWS = 400
_SAMPLED_CELLS = 20_000
_SAMPLED_CHARS = 1 << 22
_SAMPLED_ROWS_MIN = 12  # However wide they are.
_HEADER_LINE_MAX = 10_000


@dataclass(frozen=True, slots=True)
class Table:
    """An open table."""

    layout: Layout
    batches: Iterator[list[Row]]  # The examples. They must be checked with `misfit_errors`.
    findings: Findings  # Complete once all batches have been read.
    notes: tuple[str, ...]  # All notes but those of `findings`.


@contextmanager
def open_table(source: DataFile, expected_names: Collection[str] = (), *, is_text: bool = False) -> Iterator[Table]:
    """Find a file's table, and yield it. The file is read once, so it may be a pipe. Raises LocalError.

    `expected_names` lists the column names that the caller looks for. With `is_text`, cells are texts for a language
    model: they may be long, and a workbook's numbers are given as it shows them.
    """
    with ExitStack() as stack:
        if source.suffix in EXCEL_SUFFIXES:
            separator = ""
            sheet = stack.enter_context(open_sheet(source, is_text=is_text))
            rows, merges, options, notes = sheet.rows, sheet.merges, source.options, tuple(sheet.notes)
        else:
            merges, options, notes = {}, source.options, ()
            if options.sheet is not None:
                raise LocalError("is not an Excel file, so it has no sheets", field=source.name, fix="remove sheet=")

            def first_line(sample: list[Row]) -> int:
                if options.header or not sample:
                    return options.header[0] if options.header else 0
                sample = _sample(iter(sample), options)
                return sample[min(len(sample) - 1, choose_head(sample, options, expected_names).header.start)][0]

            separator, rows = stack.enter_context(split_csv(source, is_text=is_text, find_first_line=first_line))
        errors = list[LocalError]()
        rows = _until_error(rows, errors)
        if not (sample := _sample(rows, options)):
            raise errors[0] if errors else LocalError("is empty", field=source.name, fix="give a table with a header")
        try:
            layout = find_layout(sample, separator, options, expected_names, is_text)
        except LocalError as error:
            raise (errors[0] if errors else error.for_field(source.name)) from None
        findings = Findings(row_word(separator))
        head = layout.head
        for index, row in enumerate(sample[: head.first_example]):
            if index not in head.header:
                findings.add("above" if index < head.header.start else "units", row)
            elif row[2]:
                notes += (f"line {row[0]}: {row[2]}",)

        def batches() -> Iterator[list[Row]]:
            body_rows = chain(sample[head.first_example :], rows)
            merged_cells = MergedCells(merges)
            body = Body(layout, findings, is_text, merged_cells.is_repeated)
            yield from body.batches(merged_cells.fill(body_rows) if merges else body_rows)
            columns = zip(layout.names, layout.places, strict=True)
            findings.merged_names = [name for name, place in columns if name and place in merged_cells.filled_places]
            if errors:
                raise errors[0]

        yield Table(layout, batches(), findings, (*notes, *layout.notes))


def misfit_errors(rows: Sequence[Row], layout: Layout, source: DataFile) -> dict[int, LocalError]:
    """Return an error for each row whose cells may be in the wrong columns, by its line."""
    word = row_word(layout.separator)
    errors = dict[int, LocalError]()

    def refuse(line: int, problem: str, fix: str) -> None:
        errors.setdefault(line, LocatedError(f"{word} {line}", problem, field=source.name, fix=fix))

    if set(map(len, map(itemgetter(1), rows))) - {layout.width}:
        fix = f"give each line the same number of cells, and quote cells that contain {layout.separator!r}"
        for line, cells, _ in rows:
            if len(cells) != layout.width:
                refuse(line, f" has {len(cells)} cells, the first line of the table has {layout.places[-1] + 1}", fix)
        rows = [row for row in rows if row[0] not in errors]
    records = list(map(itemgetter(1), rows))
    if not (layout.options.columns or layout.is_workbook):
        for place in set(range(layout.width)).difference(layout.places):
            for line, cells, _ in rows if any(map(itemgetter(place), records)) else ():
                if cells[place].strip():
                    fix = f"name the column, and quote cells that contain {layout.separator!r}"
                    refuse(line, f" has a value in column {place + 1}, which has no name", fix)
    keys = {header_key(name) for name in layout.names if kind_of(name) == "word" and layout.header_lines}
    if keys and not layout.options.rows and may_repeat(keys, map(itemgetter(layout.places[0]), records)):
        for line, cells, _ in rows:
            if header_key(cells[layout.places[0]]) in keys and repeats_header(layout.names, cells):
                refuse(line, " repeats the header in another order", "give the joined files the same order of columns")
    return dict(sorted(errors.items()))


def _until_error(rows: Iterator[Row], errors: list[LocalError]) -> Iterator[Row]:
    """End the rows at an error, so that reading ahead does not keep the rows above it from the caller."""
    try:
        yield from rows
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
