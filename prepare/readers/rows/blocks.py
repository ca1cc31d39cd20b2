"""Consecutive rows as Arrow columns, and the kernels that look at their cells without a loop over the rows."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np
import pyarrow
from numpy.typing import NDArray
from pyarrow import compute

from ....protocol.errors import LocalError
from ..arrow_buffers import Mask, Strings, as_arrow, as_filter, as_mask, bytes_of, offsets_of, strings_of
from ..layout.cells import Row
from ..layout.table import ESCAPED_FORMULA

_FEW_TEXTS = 32
_FIRST_BLOCK_ROWS = 512
_BLOCK_CELLS = 1 << 17
_BLOCK_CHARS = 1 << 22


@dataclass(frozen=True, slots=True)
class Block:
    """Rows that are cut or filled up to the table's width."""

    lines: NDArray[np.int64]
    columns: Sequence[Strings]
    odd_rows: Mapping[int, Row] = field(default_factory=dict)  # By line: those with another width, or with a note.

    def __len__(self) -> int:
        return len(self.lines)

    def rows(self, indices: NDArray[np.intp]) -> list[Row]:
        """Return some rows as they are written."""
        if not len(indices):
            return []
        positions = as_arrow(indices)
        records = zip(*(column.take(positions).to_pylist() for column in self.columns), strict=True)
        rows = zip(self.lines[indices].tolist(), records, strict=True)
        return [self.odd_rows.get(line) or (line, list(cells), "") for line, cells in rows]

    def without(self, mask: Mask) -> Block:
        if not mask.any():
            return self
        is_kept = as_filter(~mask)
        return Block(self.lines[~mask], [column.filter(is_kept) for column in self.columns], self.odd_rows)

    def joined(self, other: Block) -> Block:
        columns = [pyarrow.concat_arrays(pair) for pair in zip(self.columns, other.columns, strict=True)]
        return Block(np.concatenate([self.lines, other.lines]), columns, {**self.odd_rows, **other.odd_rows})

    def are_empty(self, places: Iterable[int]) -> Mask:
        """Return which rows have nothing in these columns."""
        mask = np.ones(len(self), bool)
        for place in places:
            if not (mask := mask & are_blank(self.columns[place])).any():
                break
        return mask


def blocks_of(rows: Iterable[Row], width: int) -> Iterator[Block]:
    """Gather rows in blocks that grow to a bound, so the first ones come soon. Rows above an error come before it."""
    gathered = list[Row]()
    char_count = 0
    rows_max = _FIRST_BLOCK_ROWS
    try:
        for row in rows:
            gathered.append(row)
            char_count += len("".join(row[1])) + len(row[1])
            if len(gathered) == rows_max or len(gathered) * width >= _BLOCK_CELLS or char_count >= _BLOCK_CHARS:
                yield _block_of(gathered, width)
                rows_max = max(rows_max, 2 * len(gathered))
                gathered, char_count = [], 0
    except LocalError:
        if gathered:
            yield _block_of(gathered, width)
        raise
    if gathered:
        yield _block_of(gathered, width)


def _block_of(rows: Sequence[Row], width: int) -> Block:
    odd_rows = {row[0]: row for row in rows if len(row[1]) != width or row[2]}
    records = (cells if len(cells) == width else cells[:width] + [""] * (width - len(cells)) for _, cells, _ in rows)
    columns = [strings_of(cells) for cells in zip(*records, strict=True)]
    return Block(np.array([row[0] for row in rows], np.int64), columns, odd_rows)


def trimmed(cells: Strings) -> Strings:
    """Return cells without their outer spaces."""
    may_have_spaces = bytes_of(cells).view(np.int8).min(initial=127) <= ord(" ")  # Bytes beyond ASCII are negative.
    return compute.utf8_trim_whitespace(cells) if may_have_spaces else cells


def are_blank(cells: Strings) -> Mask:
    offsets = offsets_of(trimmed(cells))
    return np.equal(offsets[1:], offsets[:-1])


def matching(cells: Strings, pattern: str) -> Mask:
    """Return which cells have a match of a regular expression for words, in any case. Python must understand it too."""
    if bytes_of(cells).max(initial=0) < ord("A") or not _has_letters(bytes_of(cells)):
        return np.zeros(len(cells), bool)
    texts = compute.unique(cells)
    # Arrow compiles the pattern at each call, which takes longer than Python needs for a few categories.
    if len(texts) < _FEW_TEXTS and not any(re.search(pattern, text, re.IGNORECASE) for text in texts.to_pylist()):
        return np.zeros(len(cells), bool)
    matches = texts.filter(compute.match_substring_regex(texts, pattern, ignore_case=True))
    return as_mask(compute.is_in(cells, matches)) if len(matches) else np.zeros(len(cells), bool)


def _has_letters(data: NDArray[np.uint8]) -> bool:
    """Return whether UTF-8 may have letters. Signs such as € and £ begin with the bytes E2 and C2."""
    return bool((((data >= ord("A")) & (data <= ord("z"))) | ((data > 0xC2) & (data != 0xE2))).any())


def cleaned(cells: Strings) -> Strings:
    """Trim cells, undo the escaping of formulas, and normalize Unicode to NFC so that equal texts compare equal."""
    text = bytes_of(cells).tobytes()
    if b"'" in text:
        cells = compute.replace_substring_regex(cells, ESCAPED_FORMULA, r"\1")
    if not text.isascii() and not unicodedata.is_normalized("NFC", text.decode()):
        encoded = cells.dictionary_encode()  # Arrow's own kernel does not compose.
        texts = [unicodedata.normalize("NFC", cell) for cell in encoded.dictionary.to_pylist()]
        cells = strings_of(texts).take(encoded.indices)
    return trimmed(cells)
