"""Puts the rows that have only separators back among a table's examples, as rows of gaps.

The table, its footer and its totals are found without them. Such a row then belongs to the table if the nearest rows
with values are examples, or the header and an example. Any other one only sets something apart.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import numpy as np
import pyarrow
from numpy.typing import NDArray

from ..arrow_buffers import as_arrow, strings_from
from ..layout.table import Layout
from .blocks import Block
from .spool import RowSpool

_BLOCK_CELLS = 1 << 20


def inner_lines(
    lines: NDArray[np.int64], layout: Layout, spool: RowSpool, left_out: Iterable[int], chosen: Sequence[range]
) -> NDArray[np.int64]:
    """Return those of the ascending lines of empty rows that belong to the table. `chosen` is the option `rows`."""
    if not len(lines):
        return lines
    if chosen:
        lines = lines[np.logical_or.reduce([(lines >= span.start) & (lines < span.stop) for span in chosen])]
    above = layout.header_lines.stop - 1 if layout.header_lines else spool.lines.start
    other_lines = np.array([] if chosen else sorted(left_out), np.int64)
    parts = [lines[:0]]
    for block in spool.blocks(()):
        edges = np.concatenate([[above], block.lines])
        own_lines = lines[slice(*lines.searchsorted([above, edges[-1]]))]
        are_adjacent = np.diff(other_lines.searchsorted(edges)) == 0
        parts.append(own_lines[are_adjacent[block.lines.searchsorted(own_lines)]])
        above = edges[-1]
    return np.concatenate(parts)


def with_empty_rows(blocks: Iterable[Block], lines: NDArray[np.int64]) -> Iterator[Block]:
    """Yield the rows of the blocks, and an empty one for each of the ascending `lines` that is above the last row."""
    for block in blocks:
        count_max = max(1, _BLOCK_CELLS // len(block.columns))
        while len(own_lines := lines[: min(count_max, lines.searchsorted(block.lines[-1]))]):
            lines = lines[len(own_lines) :]
            is_later = block.lines > own_lines[-1]
            yield _merged(block.without(is_later), own_lines)
            block = block.without(~is_later)
        yield block


def _merged(block: Block, lines: NDArray[np.int64]) -> Block:
    all_lines = np.concatenate([block.lines, lines])
    order = all_lines.argsort()
    gaps = strings_from(b"", np.zeros(len(lines) + 1, np.int32))
    return Block(
        all_lines[order], [pyarrow.concat_arrays([cells, gaps]).take(as_arrow(order)) for cells in block.columns]
    )
