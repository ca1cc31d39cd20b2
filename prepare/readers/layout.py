"""Decides from a sample of rows and the user's options where a table lies, and what its columns are called."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from unicodedata import normalize

from ...executor.limits import COLUMNS_MAX
from ...protocol.errors import LocalError
from ..datasets.notes import summarize_names
from .file_options import SPACES, FileOptions
from .layout_cells import Pattern, Row, cell_at, filled_places, kind_of, pattern_of
from .layout_header import Head, find_head
from .layout_keeping import Keeping, keeping_for
from .layout_names import distinct_names, joined_names

_UNNAMED_LAST_COLUMNS_MAX = 2  # More suggest that separators within cells have moved the values to the right.
_ESCAPED_FORMULA = re.compile(r"^'(?='*[-=+@])")  # as `export` and spreadsheets write text that looks like a formula


@dataclass(frozen=True, slots=True)
class Layout:
    """Where a table lies in a file. The rows between and below its examples are found while they are read."""

    options: FileOptions
    separator: str  # Empty in a workbook.
    head: Head
    header_lines: range  # Empty without a header.
    top_rows: tuple[list[str], ...]  # The rows above the first example, which may recur on each page.
    names: tuple[str, ...]  # An index without a name, as pandas saves it, is "".
    places: tuple[int, ...]  # The index of each named column in a row.
    width: int  # The number of cells in a row, including empty columns.
    pattern: Pattern
    keeping: Keeping
    label_words_max: int  # The most words in a sampled cell of the first column.
    notes: tuple[str, ...]

    @property
    def is_workbook(self) -> bool:
        return not self.separator


def row_word(separator: str) -> str:
    """Return what messages call a row: "line" in a text file, and "row" in a workbook."""
    return "line" if separator else "row"


def choose_head(rows: Sequence[Row], options: FileOptions, expected_names: Collection[str]) -> Head:
    """Return the top of the table, which is guessed as far as the options leave it open."""

    def index_of(line: int) -> int:
        return sum(row[0] < line for row in rows)

    if options.header:
        end = index_of(options.header.stop)
        return Head(range(index_of(options.header.start), end), end)
    columns = options.columns or range(COLUMNS_MAX)
    rows = [(line, [""] * columns.start + cells[columns.start : columns.stop], "") for line, cells, _ in rows]
    filled = [index for index, row in enumerate(rows) if filled_places(row[1])]
    if not filled:
        return Head(range(0), 0)
    head = find_head([rows[index] for index in filled], expected_names)
    filled.append(len(rows))
    start = filled[head.header.start]
    if options.header is not None:
        start = 0 if options.rows else start
        return Head(range(start, start), start)
    end = filled[head.header[-1]] + 1 if head.header else start
    return Head(range(start, end), end if options.rows else filled[head.first_example], head.is_certain)


def find_layout(
    rows: Sequence[Row], separator: str, options: FileOptions, expected_names: Collection[str], is_text: bool
) -> Layout:
    """Return the layout of the table that begins in `rows`. Raises LocalError, without a field."""
    word = row_word(separator)
    if wide_row := next((cells for _, cells, _ in rows if any(cells[COLUMNS_MAX:])), None):
        column_count = max(place for place, cell in enumerate(wide_row, 1) if cell)
        raise LocalError(f"has {column_count} columns", fix=f"at most {COLUMNS_MAX}; store arrays as .npz")
    head = choose_head(rows, options, expected_names)
    header = [rows[index] for index in head.header]
    if options.header and not header:
        raise LocalError(f"has no header in {word} {options.header[0]}", fix=f"give a {word} that is not empty")
    top_keys = set(map(tuple, _top_rows(rows, head)))
    examples = [row for row in rows[head.first_example :] if tuple(row[1]) not in top_keys]
    pattern = pattern_of(examples)
    full_rows = [cells for _, cells, _ in examples if pattern.is_wide(cells)]
    fills = Counter(place for cells in full_rows for place in filled_places(cells))
    usual_length = max(Counter(map(len, full_rows)).items(), key=lambda item: item[1], default=(0, 0))[0]
    if header:
        cells = joined_names([cells for _, cells, _ in header])
        cells = cells if is_text else list(clean_cells(cells))
        if separator and not is_text and usual_length == len(cells) + 1 and _has_row_names(full_rows, separator):
            cells.insert(0, "")
        # In a text file, a value that the header has no cell for shows a separator within a cell.
        fills_min = len(full_rows) / 2 if is_text and separator else 1
        unnamed = {place for place in fills if fills[place] >= fills_min and (place < len(cells) or not separator)}
        places = sorted({*filled_places(cells), *unnamed})
        overflow = [place for place in unnamed if fills[place] > len(full_rows) / 2 and not any(cells[place:])]
        if separator and len(overflow) > _UNNAMED_LAST_COLUMNS_MAX and not options.columns:
            message = f"column {min(overflow) + 1} has no name in line {header[-1][0]}, but values below it"
            raise LocalError(message, fix=f"name the columns, and quote cells that contain {separator!r}")
    else:
        used = [place for place in fills if place < usual_length or not separator] or [0]
        cells = []
        places = list(range(min(used), max(used) + 1))
    if options.columns:
        places = [place for place in places if place in options.columns] if header else list(options.columns)
    if not places:
        raise LocalError("has nothing in the chosen columns", fix="give the letters of the table's columns")
    if header:
        has_index = all(re.fullmatch(r"[-+]?\d+", cell_at(row, 0)) for row in full_rows)
        if head.header.start or not cell_at(cells, 1):  # pandas does not write this, so they may be years or ages.
            has_index &= len(full_rows) > 0 and cell_at(full_rows[0], 0) in ("0", "1")
        names, notes = _column_names([cell_at(cells, place) for place in places], places, has_index)
    else:
        names, notes = [f"column_{number}" for number in range(1, len(places) + 1)], []
    if not head.is_certain:
        notes.append(_doubt(rows[head.header.start], word, has_header=bool(header)))
    keeping = keeping_for(dict(zip(names, places, strict=True)), pattern, full_rows, expected_names, is_text)
    kept = (index for index in range(head.header.stop, head.first_example) if keeping.keeps(rows[index][1]))
    head = replace(head, first_example=next(kept, head.first_example))
    has_empty_end = separator and places[-1] < usual_length <= max(len(cells), places[-1] + 2)
    return Layout(
        options=options,
        separator=separator,
        head=head,
        header_lines=range(header[0][0], header[-1][0] + 1) if header else range(0),
        top_rows=_top_rows(rows, head),
        names=tuple(names),
        places=tuple(places),
        width=min(usual_length, COLUMNS_MAX + 1) if has_empty_end else places[-1] + 1,
        pattern=pattern,
        keeping=keeping,
        label_words_max=max((len(cell_at(row, places[0]).split()) for row in full_rows), default=0),
        notes=tuple(notes),
    )


def clean_cells(cells: Sequence[str]) -> Sequence[str]:
    """Strip cells, undo formula escaping, and normalize Unicode to NFC so that equal texts compare equal."""
    text = "".join(cells)
    if "'" in text:
        cells = [_ESCAPED_FORMULA.sub("", cell) for cell in cells]
    if text.isascii():
        return [cell.strip() for cell in cells] if " " in text or "\t" in text else cells
    return [normalize("NFC", cell.strip()) for cell in cells]


def _top_rows(rows: Sequence[Row], head: Head) -> tuple[list[str], ...]:
    return tuple(cells for _, cells, _ in rows[: head.first_example] if "word" in map(kind_of, cells))


def _has_row_names(rows: Sequence[Sequence[str]], separator: str) -> bool:
    """Return whether rows begin with their number or name, for which R writes no cell in the header."""
    first_cells = [cells[0] for cells in rows]
    if len(rows) < 3 or not any(cells[-1] for cells in rows):
        return False
    is_counted = first_cells == [str(number) for number in range(1, len(rows) + 1)]
    return is_counted or (separator == SPACES and len({*first_cells}) == len(rows) and kind_of(rows[0][0]) == "word")


def _column_names(cells: Sequence[str], places: Sequence[int], has_index: bool) -> tuple[list[str], list[str]]:
    """Return distinct names for the cells of a header, and a note if some had to be made up."""
    names = distinct_names(
        [
            cell or ("" if has_index and not place else f"Unnamed: {place - places[0]}")
            for cell, place in zip(cells, places, strict=True)
        ]
    )
    new_names = [repr(name) for name, cell in zip(names, cells, strict=True) if name != cell]
    note = f"columns whose name is missing or repeated are called {summarize_names(new_names)}"
    return names, [note] if new_names else []


def _doubt(row: Row, word: str, *, has_header: bool) -> str:
    if has_header:
        return f"{word} {row[0]} is read as the header, although it has numbers; if it is an example, add one"
    return f"{word} {row[0]} is read as an example, since it is like those below it, so the table has no header"
