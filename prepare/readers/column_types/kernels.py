"""Works on whole arrays of cells, so that Python handles only their distinct values or distinct shapes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any

import numpy as np
import pyarrow
from pyarrow import compute

from ....executor.data.tensors import Array
from ...datasets.cell_values import is_gap_marker, plain_digits, split_number, split_scale
from ...datasets.number_formats import NumberFormat
from ..arrow_buffers import as_arrow, bytes_of, offsets_of, strings_from

_ZERO = ord("0")
_ONE = ord("1")
_DROPPED = ord(" ")
_TO_ONES = str.maketrans("23456789", "11111111")  # A cell is a gap if its shape is one.


def shapes_of(cells: Any) -> Any:
    """Return the cells with each digit replaced by 1, except for a zero that begins or ends a run of digits.

    A million amounts have a few dozen shapes, and a shape tells all that matters for a number's format: `2.050,70 €`
    becomes `1.010,10 €`.
    """
    offsets, data = offsets_of(cells), bytes_of(cells)
    is_digit = data - _ZERO < 10  # Smaller bytes wrap around.
    follows_digit = np.zeros(len(data) + 1, np.bool_)
    follows_digit[1:] = is_digit
    follows_digit[offsets] = False
    is_inner = follows_digit[:-1] & follows_digit[1:]
    is_inner[:-1] &= is_digit[1:]
    is_replaced = is_inner | (data - _ONE < 9)
    return strings_from(data - (data - _ONE) * is_replaced.view(np.uint8), offsets)


class DistinctCells:
    """The distinct values of some cells, in the order in which they first appear."""

    def __init__(self, cells: Any) -> None:
        encoded = cells.dictionary_encode()
        self.texts: list[str] = encoded.dictionary.to_pylist()
        self.indices: Array = np.from_dlpack(encoded.indices)

    def counted(self) -> Iterator[tuple[str, int]]:
        """Yield each value with the number of its cells."""
        return zip(self.texts, np.bincount(self.indices).tolist(), strict=True)

    def first_rows(self) -> Array:
        """Return the row in which each value first appears."""
        return np.searchsorted(np.maximum.accumulate(self.indices), np.arange(len(self.texts), dtype=np.int32))


def exceed_int64(cells: Any) -> bool:
    """Return whether a cell has an integer that does not fit in int64."""
    try:
        cells.filter(compute.match_substring_regex(cells, r"^[-+]?(9\d{18}|\d{20,})$")).cast(pyarrow.int64())
    except pyarrow.ArrowInvalid:
        return True
    return False


def class_indices(cells: Any, indices: Mapping[str, int]) -> Array:
    """Return the index of each cell's class."""
    distinct = DistinctCells(cells)
    return np.array([indices[text] for text in distinct.texts], np.int64).take(distinct.indices)


def integer_lengths(cells: Any) -> set[int] | None:
    """Return the lengths of the cells if all are digits without leading zeros, and otherwise None."""
    offsets, data = offsets_of(cells), bytes_of(cells)
    lengths = np.diff(offsets)
    if not lengths.all() or not (data - _ZERO < 10).all() or ((data[offsets[:-1]] == _ZERO) & (lengths > 1)).any():
        return None
    return set(np.flatnonzero(np.bincount(lengths)).tolist())


def count_decimals(cells: Any) -> int | None:
    """Return how many cells are not empty, if all of these are numbers like -12.5, and otherwise None."""
    offsets, data = offsets_of(cells), bytes_of(cells)
    lengths = np.diff(offsets)
    starts = offsets[:-1][lengths > 0]
    ends = offsets[1:][lengths > 0]
    is_point = data == ord(".")
    is_digit = data - _ZERO < 10
    other_count = len(data) - np.count_nonzero(is_point | is_digit)
    if other_count != np.count_nonzero(data[starts] == ord("-")) or not is_digit[ends - 1].all():
        return None
    if not 0 < lengths.max() < 256 or np.add.reduceat(is_point.view(np.uint8), starts, dtype=np.uint8).max() > 1:
        return None
    return len(starts)


def plain_numbers(cells: Any, is_whole: bool) -> Array:
    """Return the numbers of cells that are written as Python writes them. An empty cell becomes NaN."""
    offsets, data = offsets_of(cells), bytes_of(cells)
    is_filled = offsets[1:] > offsets[:-1]
    if is_filled.all():
        return np.from_dlpack(cells.cast(pyarrow.int64() if is_whole else pyarrow.float64()))
    numbers = np.full(len(cells), 0 if is_whole else np.nan)
    if is_filled.any():
        numbers[is_filled] = plain_numbers(strings_from(data, offsets[np.append(True, is_filled)]), is_whole)
    return numbers


def displayed_numbers(cells: Any, number_format: NumberFormat, is_whole: bool) -> Array:
    """Return the numbers of cells that may have separators and units. A gap becomes NaN.

    Each shape gets a template that says which of its bytes form the plain number.
    """
    shapes = DistinctCells(shapes_of(cells))
    templates, factors = zip(*(_template(shape, number_format) for shape in shapes.texts), strict=True)
    template_array = strings_from(b"".join(templates), np.cumsum([0, *map(len, templates)]))
    pattern = bytes_of(template_array.take(as_arrow(shapes.indices)))
    data = bytes_of(cells)
    data = pattern + (data - pattern) * (pattern == _ONE).view(np.uint8)
    lengths = np.array([len(template.replace(b" ", b"")) for template in templates], np.int32).take(shapes.indices)
    if any(b" " in template for template in templates):
        data = data[pattern != _DROPPED]
    offsets = np.zeros(len(lengths) + 1, np.int32)
    np.cumsum(lengths, out=offsets[1:])
    numbers = np.array(plain_numbers(strings_from(data, offsets), is_whole))
    if len(other_rows := np.flatnonzero(lengths == 0)):  # These are gaps, "inf", or digits of other scripts.
        others = DistinctCells(cells.take(as_arrow(other_rows)))
        texts = [_plain_text(text, number_format)[0] for text in others.texts]
        numbers[other_rows] = np.array(list(map(int if is_whole else float, texts))).take(others.indices)
    if any(factor != 1 for factor in factors):
        numbers *= np.array(factors, numbers.dtype).take(shapes.indices)
    return numbers


@lru_cache(maxsize=4_096)
def _template(shape: str, number_format: NumberFormat) -> tuple[bytes, float]:
    """Return the plain number of a shape, spread out to the places of its bytes, and the factor of that number.

    `1.010,10 €` gives `1 111.11    `. A 1 stands for the cell's own digit, and a space for a byte that is dropped.
    """
    text, factor = _plain_text(shape, number_format)
    plain_bytes = text.encode()
    template = bytearray()
    position = 0
    for byte in shape.encode().replace(b",", b"."):
        is_kept = position < len(plain_bytes) and byte == plain_bytes[position]
        template.append(byte if is_kept else _DROPPED)
        position += is_kept
    if position < len(plain_bytes) or not text.isascii() or not any(map(str.isdigit, text)):
        return b" " * len(template), factor
    return bytes(template).replace(b"0", b"1"), factor


def _plain_text(cell: str, number_format: NumberFormat) -> tuple[str, float]:
    """Return a cell's digits as Python writes them, and the factor for its sign, percent sign and abbreviation."""
    if is_gap_marker(cell.translate(_TO_ONES)):
        return "nan", 1
    text, factor = split_scale(cell) if number_format.is_abbreviated else (cell, 1)
    digits, unit = split_number(text) or ("", "")
    for mark in ",." if number_format.decimal_mark == "," else ".,":
        if digits and (plain := plain_digits(digits, mark)):
            return plain.lstrip("-"), (-factor if plain[0] == "-" else factor) / (100 if unit == "%" else 1)
    return str(float(cell)), 1
