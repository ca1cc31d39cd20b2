"""Collects the rows that a table's reader has left out or doubted, and words the notes about them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from ...protocol.causes import shortened
from ..datasets.notes import summarize_names
from .layout_cells import Row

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
_KEPT: dict[Reason, str] = {
    "short": "cells are missing at the end of {}, and count as empty",
    "doubtful": "{} is read as an example; if it is a total, remove it",
}
_RANGES_SHOWN = 3
_TEXT_MAX_CHARS = 40


@dataclass(slots=True)
class _Rows:
    first_text: str
    ranges: list[range] = field(default_factory=list)
    further_count: int = 0


class Findings:
    """The rows that are not ordinary examples, by reason. Only the first few of each reason are kept."""

    def __init__(self, row_word: str) -> None:
        self._row_word = row_word
        self._rows = dict[Reason, _Rows]()
        self.merged_names = list[str]()  # The columns in which merged cells were repeated.

    def add(self, reason: Reason, row: Row) -> None:
        """Record a row. Rows of one reason must come in order."""
        line, cells, _ = row
        rows = self._rows.setdefault(reason, _Rows(next(filter(None, map(str.strip, cells)), "")))
        if rows.ranges and (rows.ranges[-1].stop == line or reason in ("above", "below")):
            rows.ranges[-1] = range(rows.ranges[-1].start, line + 1)
        elif len(rows.ranges) < _RANGES_SHOWN:
            rows.ranges.append(range(line, line + 1))
        else:
            rows.further_count += 1

    def notes(self, header_lines: range) -> tuple[str, ...]:
        """Return one note on all that is left out, and one for each doubt about the rows that are read."""
        parts = [f"{text} {self._listing(reason)}" for reason, text in _LEFT_OUT.items() if reason in self._rows]
        clauses = [f"left out: {', '.join(parts)}"] if parts else []
        if len(header_lines) > 1:
            clauses.insert(0, f"{self._row_word}s {_span(header_lines)} are read as the header")
        elif header_lines and "above" in self._rows:
            clauses.insert(0, f"{self._row_word} {header_lines[0]} is read as the header")
        doubts = [text.format(self._listing(reason)) for reason, text in _KEPT.items() if reason in self._rows]
        if self.merged_names:
            names = summarize_names(list(map(repr, self.merged_names)), 8)
            doubts.append(f"merged cells in {names} give their value to each row that they span")
        return tuple(filter(None, ("; ".join(clauses), *doubts)))

    def _listing(self, reason: Reason) -> str:
        rows = self._rows[reason]
        plural = "s" if sum(map(len, rows.ranges)) > 1 else ""
        further = f" and {rows.further_count:,} more" if rows.further_count else ""
        spans = ", ".join(map(_span, rows.ranges))
        return f"{self._row_word}{plural} {spans}{further} ({shortened(rows.first_text, _TEXT_MAX_CHARS)!r})"


def _span(lines: range) -> str:
    return f"{lines[0]}-{lines[-1]}" if len(lines) > 1 else str(lines[0])
