"""Decides from a sample of rows and the user's options where a table lies, and what its columns are called."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from unicodedata import normalize

from ....executor.limits import COLUMNS_MAX
from ....protocol.errors import LocalError
from ...datasets.notes import summarize_names
from ..file_options import SPACES, FileOptions
from .cells import Pattern, Row, cell_at, filled_places, keys_of, kind_of, pattern_of
from .header import Head, find_head, joined_names

ESCAPED_FORMULA = r"^'('*[-=+@])"  # as `export` and spreadsheets write text that looks like a formula
_UNNAMED_LAST_COLUMNS_MAX = 2  # More suggest that separators within cells have moved the values to the right.


@dataclass(frozen=True, slots=True)
class Layout:
    """Where a table lies in a file. The rows between and below its examples are found while they are read."""

    separator: str  # Empty in a workbook.
    is_text: bool  # Whether the cells are texts for a language model.
    head: Head
    header_lines: range  # Empty without a header.
    top_rows: Mapping[tuple[str, ...], list[str]]  # The rows above the examples, which may recur, by their `keys_of`.
    names: tuple[str, ...]  # An index without a name, as pandas saves it, is "".
    places: tuple[int, ...]  # The index of each named column in a row.
    width: int  # The number of cells in a row, including empty columns.
    pattern: Pattern
    notes: tuple[str, ...]

    @property
    def row_word(self) -> str:
        """What messages call a row."""
        return "line" if self.separator else "row"

    def is_misshapen(self, cells: Sequence[str]) -> bool:
        """Return whether a row ends early, or has values beyond the table. A workbook stores no empty last cells."""
        return bool(self.separator) and (len(cells) < self.width or any(map(str.strip, cells[self.width :])))


def choose_head(rows: Sequence[Row], options: FileOptions, expected_names: Collection[str], is_text: bool) -> Head:
    """Return the top of the table, which is found as far as the options leave it open."""
    if options.header:
        start, end = (sum(row[0] < line for row in rows) for line in (options.header.start, options.header.stop))
        return Head(range(start, end), end)
    columns = options.columns or range(COLUMNS_MAX)
    rows = [(line, [""] * columns.start + cells[columns.start : columns.stop], "") for line, cells, _ in rows]
    filled = [index for index, row in enumerate(rows) if filled_places(row[1])]
    if not filled:
        return Head(range(0), 0)
    head = find_head([rows[index] for index in filled], expected_names, is_text)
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
    word = "line" if separator else "row"
    if not rows:
        raise LocalError("is empty", fix="give a table with a header")
    if wide_row := next((cells for _, cells, _ in rows if any(cells[COLUMNS_MAX:])), None):
        column_count = max(place for place, cell in enumerate(wide_row, 1) if cell)
        raise LocalError(f"has {column_count} columns", fix=f"at most {COLUMNS_MAX}; store arrays as .npz")
    head = choose_head(rows, options, expected_names, is_text)
    header = [rows[index] for index in head.header]
    if options.header and not header:
        raise LocalError(f"has no header in {word} {options.header[0]}", fix=f"give a {word} that is not empty")
    top_rows = {
        keys_of(cells): cells for _, cells, _ in rows[: head.first_example] if any(map(str.isalpha, "".join(cells)))
    }
    examples = [row for row in rows[head.first_example :] if keys_of(row[1]) not in top_rows]
    pattern = pattern_of(examples)
    full_rows = [cells for _, cells, _ in examples if pattern.is_wide(cells)]
    fills = Counter(place for cells in full_rows for place in filled_places(cells))
    usual_length = max(Counter(map(len, full_rows)).items(), key=lambda item: item[1], default=(0, 0))[0]
    cells = joined_names([cells for _, cells, _ in header]) if header else []
    if not is_text:
        cells = [normalize("NFC", re.sub(ESCAPED_FORMULA, r"\1", cell)) for cell in cells]
        if header and separator and usual_length == len(cells) + 1 and _has_row_names(full_rows, separator):
            cells.insert(0, "")
    if header:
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
        places = list(options.columns or range(min(used), max(used) + 1))
    if not (places := [place for place in places if not options.columns or place in options.columns]):
        raise LocalError("has nothing in the chosen columns", fix="give the letters of the table's columns")
    names, notes = [f"column_{number}" for number in range(1, len(places) + 1)], list[str]()
    if header:
        has_index = all(re.fullmatch(r"[-+]?\d+", cell_at(row, 0)) for row in full_rows)
        if head.header.start or not cell_at(cells, 1):  # pandas does not write this, so they may be years or ages.
            has_index &= len(full_rows) > 0 and cell_at(full_rows[0], 0) in ("0", "1")
        names, notes = _column_names([cell_at(cells, place) for place in places], places, has_index)
    if not head.is_certain:
        line = rows[head.header.start][0]
        reading, other, option = ("the header", "an example", "none") if header else ("an example", "the header", line)
        notes.append(f"{word} {line} is read as {reading}; if it is {other}, add ?header={option} to the file's name")
    has_more_cells = separator and (options.columns or usual_length <= max(len(cells), places[-1] + 2))
    return Layout(
        separator=separator,
        is_text=is_text,
        head=head,
        header_lines=range(header[0][0], header[-1][0] + 1) if header else range(0),
        top_rows=top_rows,
        names=tuple(names),
        places=tuple(places),
        width=max(places[-1] + 1, min(usual_length, COLUMNS_MAX + 1) if has_more_cells else 0),
        pattern=pattern.for_texts(cells, examples, expected_names) if is_text else pattern,
        notes=tuple(notes),
    )


def _has_row_names(rows: Sequence[Sequence[str]], separator: str) -> bool:
    """Return whether rows begin with their number or name, for which R writes no cell in the header."""
    first_cells = [cells[0] for cells in rows]
    if len(rows) < 3 or not any(cells[-1] for cells in rows):
        return False
    is_counted = first_cells == [str(number) for number in range(1, len(rows) + 1)]
    return is_counted or (separator == SPACES and len({*first_cells}) == len(rows) and kind_of(rows[0][0]) == "word")


def _column_names(cells: Sequence[str], places: Sequence[int], has_index: bool) -> tuple[list[str], list[str]]:
    """Return distinct names for the cells of a header, as pandas makes them, and a note if some had to be made up."""
    given_names = [
        cell or ("" if has_index and not place else f"Unnamed: {place - places[0]}")
        for cell, place in zip(cells, places, strict=True)
    ]
    used_names = set(given_names)
    counts = Counter[str]()
    names = list[str]()
    for given_name in given_names:
        name = given_name
        while counts[given_name] and (name := f"{given_name}.{counts[given_name]}") in used_names:
            counts[given_name] += 1
        counts[given_name] += 1
        used_names.add(name)
        names.append(name)
    new_names = [repr(name) for name, cell in zip(names, cells, strict=True) if name != cell]
    note = f"columns whose name is missing or repeated are called {summarize_names(new_names)}"
    return names, [note] if new_names else []
