"""Collects the rows that a table's reader has left out or doubted, and words the notes about them."""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Iterable
from typing import Literal

from ....protocol.causes import shortened
from ...datasets.notes import summarize_names
from ..layout.cells import Row
from ..layout.table import Layout

Reason = Literal["above", "units", "repeated", "between", "totals", "below", "beside", "short", "doubtful"]
_LEFT_OUT: dict[Reason, str] = {
    "above": "the text above the table in",
    "units": "the units or descriptions in",
    "repeated": "the repeated header in",
    "between": "the text between the rows in",
    "totals": "the totals in",
    "below": "the text below the table in",
    "beside": "the text beside the table in",
}
_TEXT_MAX_CHARS = 40


class Findings:
    """The lines that are not ordinary examples, by reason."""

    def __init__(self, layout: Layout, top_rows: Iterable[Row]) -> None:
        self._layout = layout
        self._lines = defaultdict[Reason, "array[int]"](lambda: array("q"))
        self._first_texts = dict[Reason, tuple[int, str]]()
        self.quote_notes = dict[int, str]()  # By line.
        self._header_notes = list[str]()
        for index, row in enumerate(top_rows):
            if index not in layout.head.header:
                self.add("above" if index < layout.head.header.start else "units", row)
            elif row[2]:
                self._header_notes.append(f"line {row[0]}: {row[2]}")

    def add(self, reason: Reason, row: Row) -> None:
        line, cells, _ = row
        self._lines[reason].append(line)
        first_text = line, next(filter(None, map(str.strip, cells)), "")
        self._first_texts[reason] = min(first_text, self._first_texts.get(reason, first_text))

    def left_out_lines(self) -> set[int]:
        return {line for reason in self._lines.keys() & _LEFT_OUT.keys() - {"beside"} for line in self._lines[reason]}

    def rows_option(self, lines: range, other_lines: Iterable[int] = ()) -> str:
        """Return the option that chooses the examples among `lines`, except for `other_lines`."""
        gaps = sorted(filter(lines.__contains__, {*other_lines, *self.left_out_lines()}))
        spans = map(range, [lines.start, *(line + 1 for line in gaps)], [*gaps, lines.stop])
        return f"?rows={','.join(map(_span, filter(None, spans)))}"

    def notes(self, lines: range) -> list[str]:
        """Return one note on all that is left out, and one for each doubt about the examples, which span `lines`."""
        word, header_lines = self._layout.row_word, self._layout.header_lines
        parts = [f"{text} {self._listing(reason)}" for reason, text in _LEFT_OUT.items() if reason in self._lines]
        clauses = [f"left out: {', '.join(parts)}"] if parts else []
        if len(header_lines) > 1:
            clauses.insert(0, f"{word}s {_span(header_lines)} are read as the header")
        elif header_lines and "above" in self._lines:
            clauses.insert(0, f"{word} {header_lines[0]} is read as the header")
        notes = ["; ".join(clauses)] if clauses else []
        if "short" in self._lines:
            notes.append(f"cells are missing at the end of {self._listing('short')}, and count as empty")
        if "doubtful" in self._lines:
            option = self.rows_option(lines, self._lines["doubtful"])
            notes.append(f"{self._listing('doubtful')} is read as an example; if it is none, add {option}")
        return [*self._header_notes, *notes]

    def _listing(self, reason: Reason) -> str:
        spans = list[range]()
        for line in sorted(self._lines[reason]):
            continues = spans and (spans[-1].stop == line or reason in ("above", "below"))
            spans.append(range(spans.pop().start if continues else line, line + 1))
        plural = "s" if len(self._lines[reason]) > 1 else ""
        text = shortened(self._first_texts[reason][1], _TEXT_MAX_CHARS)
        return f"{self._layout.row_word}{plural} {summarize_names(list(map(_span, spans)))} ({text!r})"


def _span(lines: range) -> str:
    return f"{lines[0]}-{lines[-1]}" if len(lines) > 1 else str(lines[0])
