"""What a reader tells about a table whose columns of text are to be typed."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ....executor.data.tensors import Array

TextBatch = tuple[Array, Mapping[str, Any]]
"""The line of each row, and an Arrow array of strings without nulls for each column."""


class Cell(NamedTuple):
    """A cell that a message may quote."""

    line: int
    text: str


@dataclass(frozen=True, slots=True)
class TextTable:
    """A table's columns of text, which can be read repeatedly."""

    source: str
    names: Sequence[str]  # All columns of text, including those that are not chosen.
    batches: Callable[[Sequence[str]], Iterator[TextBatch]]
    place_word: str = "row"
    locale: str = ""
    option_names: Sequence[str] = ()  # The options that advice may name, of "locale" and "rows".
    has_types: bool = False  # Whether the source could have stored numbers as such, as JSON and Parquet can.
    may_repeat_header: bool = False  # Whether a row of the chosen columns may hold their names.
    has_semicolons: bool = False
    is_workbook: bool = False
    stored_decimals: Mapping[str, tuple[int, str]] = field(default_factory=dict)  # See `Sheet`.
    date_orders: Mapping[str, str] = field(default_factory=dict)
    number_styles: Mapping[str, str] = field(default_factory=dict)

    def quote(self, cell: Cell) -> str:
        """Return a cell with its place, such as "'1,75' in line 12"."""
        return f"{cell.text[:40]!r} in {self.place_word} {cell.line}"
