"""Separates a table's examples from the rows between and below them, in one pass with bounded memory.

Arrow's kernels find the rows of a block that stand out, and Python examines only those. Totals that fit the table are
left for `totals`, which needs all rows.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

import numpy as np

from ....protocol.errors import LocalError, LocatedError
from ...datasets.class_checks import header_key, repeats_header
from ..arrow_buffers import Mask
from ..data_file import DataFile
from ..file_options import SPACES, WIDE_SPACES
from ..layout.cells import SHORT_TABLE_ROWS, Row, cell_at, filled_places, is_comment, is_value, keys_of, kind_of
from ..layout.footer import TAIL_ROWS, footer_start
from ..layout.table import Layout
from ..record import OnBadLine
from .blocks import Block, matching
from .findings import Findings, Reason
from .total_labels import LABEL, is_label

_LABEL_COLUMNS = 3  # Further right, the label of a total is looked for only in rows that stand out anyway.
_TEXT_MAX_CHARS = 30  # A longer text is searched for by its start.


class Body:
    """Filters the rows below a header. It records what it leaves out, and passes bad rows to `on_bad_line`."""

    def __init__(self, source: DataFile, layout: Layout, findings: Findings, on_bad_line: OnBadLine) -> None:
        self._name = source.name
        self._options = source.options
        self._layout = layout
        self._pattern = layout.pattern
        self._findings = findings
        self._on_bad_line = on_bad_line
        self._unnamed_places = sorted(set(range(layout.width)) - set(layout.places))
        self._is_short = False
        self._top_patterns = _top_patterns(layout) if len(layout.places) > 1 else {}

    def examples(self, blocks: Iterable[Block]) -> Iterator[Block]:
        """Yield the examples. Those that the user has chosen with `rows=` are never left out."""
        previous = None
        for block in self._chosen(blocks) if self._options.rows else blocks:
            if previous is None:
                previous = block
            elif len(block) < TAIL_ROWS and len(previous) < 2 * TAIL_ROWS:
                previous = previous.joined(block)
            else:
                is_tail = np.arange(len(previous))[::-1] < TAIL_ROWS - len(block)
                yield self._examples(previous.without(is_tail))
                previous = previous.without(~is_tail).joined(block) if is_tail.any() else block
        if previous:
            self._is_short = len(previous) <= SHORT_TABLE_ROWS
            yield self._examples(previous if self._options.rows else self._without_footer(previous), is_last=True)

    def _chosen(self, blocks: Iterable[Block]) -> Iterator[Block]:
        for block in filter(None, blocks):
            is_chosen = [(block.lines >= lines.start) & (block.lines < lines.stop) for lines in self._options.rows]
            yield block.without(~np.logical_or.reduce(is_chosen))
            if self._layout.separator and all(block.lines[-1] + 1 >= lines.stop for lines in self._options.rows):
                return  # A sheet is read to its end, where its reader may still object.

    def _without_footer(self, block: Block) -> Block:
        rows = block.rows(np.arange(len(block))[-TAIL_ROWS:])
        footer = rows[footer_start(rows, self._layout) :]
        while footer and self._is_marked_total(footer[0][1], anywhere=True):  # The sums decide about it.
            del footer[0]
        for row in footer:
            self._findings.add("below", row)
        return block.without(np.arange(len(block)) >= len(block) - len(footer))

    def _examples(self, block: Block, *, is_last: bool = False) -> Block:
        is_left_out = np.zeros(len(block), bool)
        indices = np.flatnonzero(self._stand_out(block))
        for index, row in zip(indices, block.rows(indices), strict=True):
            if reason := self._reason(row[1]):
                self._findings.add(reason, row)
            elif error := self._error(row, is_last and index == len(block) - 1):
                self._on_bad_line(error)
            else:
                if row[2]:
                    self._findings.quote_notes[row[0]] = row[2]
                continue
            is_left_out[index] = True
        return block.without(is_left_out)

    def _stand_out(self, block: Block) -> Mask:
        """Return which rows may be something other than examples."""
        first_place, *other_places = self._layout.places
        mask = np.isin(block.lines, list(block.odd_rows))
        if not self._options.columns:
            mask |= ~block.are_empty(self._unnamed_places)
        for place, pattern in self._top_patterns.items():
            mask |= matching(block.columns[place], pattern)
        if first_place in self._pattern.values and (are_lone := block.are_empty(other_places)).any():
            mask |= are_lone & matching(block.columns[first_place], r"[^\x00-@]{2}")
        for place in self._pattern.values.intersection(self._layout.places[:_LABEL_COLUMNS]):
            mask |= matching(block.columns[place], LABEL)
        return mask

    def _reason(self, cells: Sequence[str]) -> Reason | None:
        """Return why a row is no example, or None if it is one."""
        layout = self._layout
        if self._options.rows or len(layout.places) == 1:
            return None
        if keys_of(cells) in layout.top_rows:
            return "repeated"
        if self._is_marked_total(cells):
            return "totals"
        if len(cells) < layout.width and layout.separator and is_comment(cells[0]):
            return "between" if not layout.is_text or len(cells) == 1 else None
        first_text = cell_at(cells, layout.places[0])
        if len(layout.places) < 3 or len(filled_places(cells)) > 1 or kind_of(first_text) != "word":
            return None
        is_among_values = self._pattern.count(cells)[1] > 0 and not (self._is_short or first_text[-1].isdigit())
        is_lone = len(cells) == 1 and layout.is_misshapen(cells) and not layout.is_text
        return "between" if is_among_values or is_lone else None

    def _is_marked_total(self, cells: Sequence[str], *, anywhere: bool = False) -> bool:
        """Return whether a row has values, and begins with a word for a total in a column that takes no words."""
        places = filled_places(cells)
        if not self._pattern.count(cells)[0] or self._is_short:
            return False
        if anywhere:
            return any(is_label(cells[place]) for place in places[:_LABEL_COLUMNS])
        label = cells[places[0]].strip()
        is_code = " " not in label and any(map(str.isdigit, label))  # such as ALT-500, unlike "2024 Total"
        return places[0] in self._pattern.values and is_label(label) and not is_code

    def _error(self, row: Row, is_last: bool) -> LocalError | None:
        """Return an error if a row's cells may be in the wrong columns, and otherwise note what is odd about it."""
        line, cells, _ = row
        layout = self._layout
        options = self._options
        outside = [] if options.columns else [place for place in filled_places(cells) if place not in layout.places]
        is_short = layout.is_misshapen(cells) and len(cells) <= layout.places[-1]
        quoting = f"and quote cells that contain {layout.separator!r}"
        if outside and not layout.separator:
            self._findings.add("beside", (line, cells[outside[0] :], ""))
            return None
        if (outside and outside[-1] >= layout.width) or (is_short and not self._ends_early(cells, is_last)):
            problem = f" has {len(cells)} cells, the first line of the table has {layout.places[-1] + 1}"
            fix = f"give each line the same number of cells, {quoting}"
        elif outside:
            problem, fix = f" has a value in column {outside[0] + 1}, which has no name", f"name the column, {quoting}"
        elif layout.header_lines and not options.rows and self._has_names(cells):
            problem, fix = " repeats the header in another order", "give the joined files the same order of columns"
        else:
            if is_short:
                self._findings.add("short", row)
            return None
        return LocatedError(f"{layout.row_word} {line}", problem, field=self._name, fix=fix)

    def _has_names(self, cells: Sequence[str]) -> bool:
        names = self._layout.names
        return repeats_header(names, cells) and any(kind_of(header_key(name)) != "number" for name in names)

    def _ends_early(self, cells: Sequence[str], is_last: bool) -> bool:
        """Return whether the cells that a short row lacks are its last ones."""
        text_places = self._pattern.labels - self._pattern.values
        has_shifted = self._pattern.count(cells)[1] or any(
            kind_of(cell_at(cells, at)) == "number" for at in text_places
        )
        may_lack_any = self._layout.is_text or self._layout.separator in (SPACES, WIDE_SPACES)
        return len(cells) > 1 and not has_shifted and (is_last or not may_lack_any)


def _top_patterns(layout: Layout) -> dict[int, str]:
    """Return for some columns a regular expression that finds the top of the table again, or a name of its header."""
    texts = defaultdict[int, set[str]](set)
    for cells in layout.top_rows.values():
        for place in [place for place, cell in enumerate(cells[: layout.width]) if any(map(str.isalpha, cell))][:1]:
            texts[place].add(cells[place].strip())
    if layout.header_lines:
        texts[layout.places[0]].update(name for name in layout.names if not is_value(name))
    patterns = {}
    for place, place_texts in texts.items():
        options = (
            re.escape(text[:_TEXT_MAX_CHARS]) + r'[\s"]*$' * (len(text) <= _TEXT_MAX_CHARS)
            for text in place_texts
            if text
        )
        if option := "|".join(options):
            patterns[place] = f'^[\\s"\ufeff]*({option})'
    return patterns
