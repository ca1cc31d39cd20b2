"""Decides which rows of a table that has been read are totals. A row is one only if its numbers are sums.

Most tables have none, which one column of numbers and the labels show. Only otherwise are all numbers parsed.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from statistics import median

import numpy as np
import pyarrow
from numpy.typing import NDArray
from pyarrow import compute

from ....executor.data import scratch
from ....protocol.errors import LocatedError
from ...datasets.cell_numbers import possible_numbers
from ...datasets.cell_values import plain_digits, split_number
from ..arrow_buffers import Mask, Strings, as_filter, as_mask, bytes_of, offsets_of, strings_from
from ..data_file import DataFile
from ..layout.cells import NAME_WORDS_MAX, SHORT_TABLE_ROWS, Row, cell_at, filled_places
from ..layout.table import Layout
from .blocks import Block, are_blank, matching
from .findings import Findings
from .merged_cells import MergedCells
from .spool import RowSpool
from .sums import (
    BARE,
    FIRM_EVIDENCE,
    MARKED,
    UNMARKED,
    WEAK_EVIDENCE,
    Match,
    Numbers,
    Reader,
    searches_for_sums,
)
from .total_labels import BARE_LABEL, LABEL, is_bare_label

_SAMPLED_ROWS = 64
_SUMMARY_ROWS_MAX = 4
_COLUMNS_MAX = 24  # The columns that are added up.
_LABEL_COLUMNS = 3
_SEARCH_EVIDENCE = 2.5  # With this much in one column, an unmarked row is worth a look at the others.
_NUMBER_MAX = 1e100  # Its square is finite.
_PLAIN_NUMBER = r"^-?(\d+\.?\d*|\.\d+)([eE]-?\d+)?$"
_SCALES = (("k", "e3"), ("K", "e3"), ("M", "e6"), ("B", "e9"), ("bn", "e9"))


def leave_out_totals(
    source: DataFile, layout: Layout, spool: RowSpool, findings: Findings, merged_cells: MergedCells
) -> None:
    """Remove the marked totals from a spool. Raises LocalError if a row has the sums and is not marked as a total."""
    count = len(spool)
    first_rows = spool.rows(range(min(count, _SAMPLED_ROWS)))
    last_rows = spool.rows(range(count)[-_SAMPLED_ROWS:])
    totals = _Search(layout, spool, first_rows, merged_cells).totals()
    rows = spool.rows([total.index for total in totals])
    marked_rows = [row for row, total in zip(rows, totals, strict=True) if total.mark != UNMARKED]
    rows_below = [row for row in last_rows if marked_rows and row[0] > marked_rows[-1][0]]
    if len(rows_below) > _SUMMARY_ROWS_MAX or not all(_is_summary(cells, layout) for _, cells, _ in rows_below):
        rows_below = []
    for row in (*marked_rows, *rows_below):
        findings.add("totals" if layout.pattern.count(row[1])[0] else "below", row)
    spool.remove([row[0] for row in (*marked_rows, *rows_below)])
    if unmarked_rows := [row for row, total in zip(rows, totals, strict=True) if total.mark == UNMARKED]:
        line, cells, _ = unmarked_rows[0]
        label = cells[filled_places(cells)[0]].strip()[:40]
        as_total = findings.rows_option(spool.lines, [row[0] for row in unmarked_rows])
        problem = f" ({label!r}) has the sums of other rows, so it is either a total or an example"
        fix = f"add {as_total} to the file's name if it is a total, or {findings.rows_option(spool.lines)} if not"
        raise LocatedError(f"{layout.row_word} {line}", problem, field=source.name, fix=fix)
    if count > SHORT_TABLE_ROWS and layout.pattern.numbers and not rows_below:
        for row in _doubtful_rows(last_rows):
            if row not in marked_rows:
                findings.add("doubtful", row)


def _is_summary(cells: Sequence[str], layout: Layout) -> bool:
    """Return whether a row below the last total is a mean or a note."""
    return any(map(is_bare_label, cells[:_LABEL_COLUMNS])) or len(filled_places(cells)) == 1 < len(layout.places)


def _doubtful_rows(last_rows: Sequence[Row]) -> Iterator[Row]:
    """Yield the last examples that a user may have meant as a total or a note, although they fit the table."""
    for row in reversed(last_rows[-_SUMMARY_ROWS_MAX:]):
        texts = [row[1][place] for place in filled_places(row[1])]
        is_note = len(texts) == 1 and (":" in texts[0] or len(texts[0].split()) > NAME_WORDS_MAX)
        label = texts[0] if is_note else next(filter(is_bare_label, texts[:_LABEL_COLUMNS]), None)
        if label is None or sum(label in cells for _, cells, _ in last_rows) > 1:
            return
        yield row


class _Search:
    def __init__(self, layout: Layout, spool: RowSpool, sample: Sequence[Row], merged_cells: MergedCells) -> None:
        self._spool = spool
        self._layout = layout
        self._merged_cells = merged_cells
        pattern = layout.pattern
        places = [place for place in layout.places if place in pattern.numbers][-_COLUMNS_MAX:]
        self._samples = {place: [cell_at(cells, place) for _, cells, _ in sample] for place in places}
        self._label_places = [place for place in layout.places if place not in pattern.values][:_LABEL_COLUMNS]
        self._filled_places = {layout.places[0], *(pattern.labels & set(layout.places[:_LABEL_COLUMNS]))}
        self._mark_counts = np.zeros(BARE + 1, int)
        self._ceilings = np.zeros(0)  # For each parsed column: its largest number, or infinity if one is negative.

    def totals(self) -> list[Match]:
        """Return the totals, marked or not, in order."""
        count = len(self._spool)
        if not self._samples or count < SHORT_TABLE_ROWS:
            return []
        with self._parsed([max(self._samples, key=self._amount_rank)]) as read:
            searches = searches_for_sums(read, count, self._ceilings, _SEARCH_EVIDENCE)
            if self._mark_counts[UNMARKED] == count and not any(next(matches, None) for matches in searches):
                return []
        totals = list[Match]()
        with self._parsed(list(self._samples)) as read:

            def read_others(start: int, stop: int) -> Numbers:
                window = read(start, stop)
                window[indices[slice(*np.searchsorted(indices, [start, stop]))] - start] = 0
                return window

            indices = np.zeros(0, int)
            for matches in searches_for_sums(read_others, count, self._ceilings, FIRM_EVIDENCE[UNMARKED]):
                totals += self._confirmed(list(matches), totals, count)
                indices = np.sort([total.index for total in totals]).astype(int)
        return sorted(totals, key=lambda total: total.index)

    def _confirmed(self, matches: list[Match], totals: Sequence[Match], count: int) -> list[Match]:
        """Return the matches of one search if they are no coincidence, and else none."""
        if count <= SHORT_TABLE_ROWS:
            return [match for match in matches if match.evidence >= FIRM_EVIDENCE[UNMARKED]]
        marks = [match.mark for match in (*totals, *matches)]
        if len(matches) > 1 and 0 < 2 * marks.count(BARE) < self._mark_counts[BARE]:
            return []  # Most rows with such a label are no sums, so it is a category.
        if any(match.evidence >= FIRM_EVIDENCE[match.mark] for match in matches):
            return matches
        mark = max((match.mark for match in matches), default=UNMARKED)
        is_enough = sum(match.evidence for match in matches) >= (WEAK_EVIDENCE if mark == BARE else FIRM_EVIDENCE[mark])
        return matches if is_enough and marks.count(mark) == self._mark_counts[mark] else []

    def _amount_rank(self, place: int) -> tuple[bool, bool, float]:
        """Rank a column by how likely it holds amounts or counts, and not ids, years or rates."""
        numbers = [readings[-1] for readings in map(possible_numbers, self._samples[place]) if readings] or [0]
        are_years = all(1800 <= number <= 2200 for number in numbers[1:-1])
        is_id = numbers[1:-1] == sorted(numbers[1:-1]) and place == self._layout.places[0]
        return not are_years, not is_id, median(map(abs, numbers))

    @contextmanager
    def _parsed(self, places: Sequence[int]) -> Iterator[Reader]:
        """Write the marks and the numbers of some columns to a temporary file, and yield its reader."""
        decimal_marks = {place: _decimal_mark(self._samples[place], self._layout.separator) for place in places}
        self._mark_counts[:] = 0
        self._ceilings = np.zeros(len(places))
        with tempfile.TemporaryFile(dir=scratch.folder()) as file:
            for block in self._spool.blocks({*places, *self._label_places, *self._filled_places}):
                window = np.empty((len(block), 1 + len(places)))
                window[:, 0] = marks = self._marks(block)
                self._mark_counts += np.bincount(marks, minlength=BARE + 1)
                for index, place in enumerate(places, 1):
                    is_abbreviated = place in self._layout.pattern.abbreviated
                    numbers = _numbers(block.columns[place], decimal_marks[place], is_abbreviated)
                    window[:, index] = np.where(np.abs(numbers) < _NUMBER_MAX, numbers, 0)
                    if place in self._merged_cells.filled_places:  # A merged cell counts once.
                        are_repeated = [self._merged_cells.is_repeated(line, place) for line in block.lines.tolist()]
                        window[are_repeated, index] = 0
                    ceiling = window[:, index].max() if window[:, index].min() >= 0 else np.inf
                    self._ceilings[index - 1] = max(self._ceilings[index - 1], ceiling)
                file.write(window.data)

            def read(start: int, stop: int) -> Numbers:
                window = np.empty((stop - start, 1 + len(places)))
                file.seek(start * window.strides[0])
                file.readinto(window.data)
                return window

            yield read

    def _marks(self, block: Block) -> NDArray[np.int64]:
        marks = np.zeros(len(block), np.int64)
        for place in self._filled_places:
            marks[are_blank(block.columns[place])] = MARKED
        for place in self._label_places:
            if (has_label := matching(block.columns[place], LABEL)).any():
                marks = np.maximum(marks, has_label * MARKED)
                marks[matching(block.columns[place], BARE_LABEL)] = BARE
        return marks


def _decimal_mark(cells: Sequence[str], separator: str) -> str:
    """Return the decimal mark that reads more of some cells. 1.200 beside 950 adds up only as thousands."""
    digits = [parts[0] for parts in map(split_number, cells) if parts]
    has_thousands = any("." in text for text in digits) and any(text.lstrip("-0").isdecimal() for text in digits)
    marks = ",." if separator == ";" or (separator and has_thousands) else ".,"
    return max(marks, key=lambda mark: sum(bool(plain_digits(text, mark)) for text in digits))


def _numbers(cells: Strings, decimal_mark: str, is_abbreviated: bool) -> Numbers:
    """Return the numbers that cells display, without their units, or 0. They only serve to compare sums."""
    if decimal_mark == "." and (numbers := _cast(cells, ~are_blank(cells))) is not None:
        return numbers
    for letters, replacement in (("\N{MINUS SIGN}", "-"), *(_SCALES if is_abbreviated else ())):
        cells = compute.replace_substring(cells, letters, replacement)
    table = np.zeros(256, np.uint8)
    table[list(f"{decimal_mark}(0123456789eE-".encode())] = list(b".-0123456789eE-")
    data = np.frombuffer(bytes_of(cells).tobytes().translate(table.tobytes()), np.uint8)
    offsets = offsets_of(cells)
    offsets -= np.flatnonzero(data == 0).searchsorted(offsets).astype(np.int32)
    texts = compute.ascii_trim(strings_from(data[data > 0], offsets), "eE")
    if (numbers := _cast(texts, ~are_blank(texts))) is None:
        numbers = _cast(texts, as_mask(compute.match_substring_regex(texts, _PLAIN_NUMBER)))
    return np.zeros(len(cells)) if numbers is None else numbers


def _cast(cells: Strings, mask: Mask) -> Numbers | None:
    """Return the numbers of some cells and 0 for the others, or None if one is no plain number."""
    texts = cells if mask.all() else cells.filter(as_filter(mask))
    numbers = np.zeros(len(cells))
    try:
        texts[:16].cast(pyarrow.float64())  # A cast is slow if it fails for many cells.
        numbers[mask] = np.from_dlpack(texts.cast(pyarrow.float64()))
    except pyarrow.ArrowInvalid:
        return None
    return numbers
