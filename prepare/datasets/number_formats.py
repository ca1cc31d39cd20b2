"""How a column writes its numbers, as runs and datasets store it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from .cell_numbers import is_flag
from .cell_values import number_of


class NumberFormat(msgspec.Struct, frozen=True):
    """The arguments with which `number_of` reads a column. A run stores them for its predictions."""

    decimal_mark: Literal["", ".", ","] = ""
    units: tuple[str, ...] = ()  # one currency, percent sign or measure, and any statistical flags
    is_abbreviated: bool = False  # whether K, M and B stand for thousands, millions and billions

    def number(self, cell: str) -> float:
        """Return a cell's number, or NaN for a gap. Raises ValueError."""
        return number_of(cell, self.decimal_mark, self.units, self.is_abbreviated)

    def merged(self, later: NumberFormat) -> NumberFormat:
        """Return a format that also reads the cells of a later file. The earlier decimal mark and unit prevail."""
        units = (*self.units, *(unit for unit in later.units if is_flag(unit) or not self.unit))
        is_abbreviated = self.is_abbreviated or later.is_abbreviated
        return NumberFormat(self.decimal_mark or later.decimal_mark, tuple(dict.fromkeys(units)), is_abbreviated)

    @property
    def unit(self) -> str:
        """The unit that is no flag, or ""."""
        return next((unit for unit in self.units if not is_flag(unit)), "")


TrainedFormats = Mapping[str, NumberFormat | None]  # None for a column of plain numbers
