"""Sums up what a column's cells look like, in memory that does not grow with their number."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ....executor.data.tensors import Array
from ...datasets.cell_numbers import INT64_DIGITS, NumberKind, number_kind
from ...datasets.cell_values import is_gap_marker
from .kernels import DistinctCells, count_decimals, exceed_int64, integer_lengths, shapes_of
from .text_table import Cell

_KINDS_MAX = 1_024
_TEXT_SHAPES_MAX = 256
_BARE_ABBREVIATION = NumberKind(is_abbreviated=True)


@dataclass(slots=True)
class ColumnEvidence:
    """The first cell of each kind in a column, and the counts of its numbers and texts."""

    numbers: dict[NumberKind, Cell] = field(default_factory=dict)
    gaps: dict[str, Cell] = field(default_factory=dict)
    first_text: Cell | None = None  # The first cell that is neither a number nor a gap.
    number_count: int = 0
    padded_count: int = 0  # The numbers with leading zeros.
    text_count: int = 0
    exceeds_int64: bool = False
    _text_shapes: set[int] = field(default_factory=set)  # Their hashes, since a text may be long.

    @property
    def is_surely_text(self) -> bool:
        """Whether the column has so many kinds of text that its other cells need not be observed."""
        return len(self._text_shapes) > _TEXT_SHAPES_MAX

    @property
    def has_only_texts(self) -> bool:
        return self.first_text is not None and not self.numbers

    def observe(self, cells: Any, lines: Array) -> None:
        """Add an Arrow array of cells."""
        if (count := self._count_familiar_numbers(cells)) is not None:
            self.number_count += count
            return
        shapes = DistinctCells(shapes_of(cells))

        def first_cell(index: int) -> Cell:
            row = int((shapes.indices == index).argmax())
            return Cell(int(lines[row]), cells[row].as_py())

        for index, (shape, count) in enumerate(shapes.counted()):
            kind = number_kind(shape)
            if kind is not None and (kind in self.numbers or len(self.numbers) < _KINDS_MAX):
                if kind not in self.numbers:
                    self.numbers[kind] = first_cell(index)
                self.number_count += count
                self.padded_count += count * kind.is_padded
            elif shape in self.gaps or (len(self.gaps) < _KINDS_MAX and is_gap_marker(shape)):
                self.gaps[shape] = self.gaps.get(shape) or first_cell(index)
            else:
                self.first_text = self.first_text or first_cell(index)
                self.text_count += count
                self._text_shapes.add(hash(shape))
                if self.is_surely_text:
                    return
        if any(kind.digit_count >= INT64_DIGITS for kind in self.numbers):
            self.exceeds_int64 = self.exceeds_int64 or exceed_int64(cells)

    def _count_familiar_numbers(self, cells: Any) -> int | None:
        """Return the count of numbers, if the cells are plain ones that tell nothing new. Their shapes take longer."""
        kinds = [kind for kind in self.numbers if kind.is_plain and not kind.is_zero and not kind.is_padded]
        if self.decimal_marks == {"."} and any(kind.decimal_mark for kind in kinds):
            count = count_decimals(cells)
            return count if count == len(cells) or "" in self.gaps else None
        known_lengths = {kind.digit_count for kind in kinds if kind.is_digits and kind.digit_count < INT64_DIGITS}
        lengths = integer_lengths(cells) if known_lengths else None
        return len(cells) if lengths and lengths <= known_lengths else None

    def first(self, test: Callable[[NumberKind], object]) -> Cell | None:
        """Return the first number whose kind passes a test."""
        return next((cell for kind, cell in self.numbers.items() if test(kind)), None)

    @property
    def decimal_marks(self) -> set[str]:
        """The decimal marks that some cell certainly has."""
        return {kind.decimal_mark for kind in self.numbers} - {""}

    @property
    def first_misfit(self) -> Cell | None:
        """The first text, or else a cell such as `12B`, unless one like `1.2M` shows that such letters are factors."""
        if self.first_text or self.first(lambda kind: kind.is_abbreviated and kind != _BARE_ABBREVIATION):
            return self.first_text
        return self.first(lambda kind: kind.is_abbreviated)
