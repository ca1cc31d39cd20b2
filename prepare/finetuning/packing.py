"""Groups shuffled examples into batches, by their lengths alone.

A batch takes the next examples of the shuffled order. Only the space that is then left is filled by length, from the
few examples that follow. So every batch is a random sample, and has little padding.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Sequence
from itertools import islice

import numpy as np
from numpy.typing import NDArray

from .widths import MULTIPLE, Lengths, round_up_width

Group = list[int]  # The indices of the examples in one batch.
Order = NDArray[np.int64]  # The shuffled indices of all examples in an epoch.
_LOOKAHEAD = 64  # The number of upcoming examples considered when filling a row.
_ROW_EXAMPLES_MAX = 1_024
_LONG_WIDTHS_MAX = 3
_FEW_ROWS = 64  # In an epoch with more rows, a half-empty last one does not matter.


def pack_by_tokens(order: Order, lengths: Lengths, tokens: int) -> list[Group]:
    """Pack all examples into rows of up to `tokens`. A longer example gets a wider row, which others fill."""
    capacities = _capacities(tokens, int(lengths[order].max()))
    length_of = lengths.tolist()
    upcoming = iter(order.tolist())
    window = list(islice(upcoming, _LOOKAHEAD))
    rows = []
    while window:
        space = capacities[bisect_left(capacities, length_of[window[0]])]
        row: Group = []
        while window and len(row) < _ROW_EXAMPLES_MAX:
            example = window[0]
            if length_of[example] > space:
                if not (fitting := [other for other in window if length_of[other] <= space]):
                    break
                example = max(fitting, key=length_of.__getitem__)
            window.remove(example)
            window.extend(islice(upcoming, 1))
            row.append(example)
            space -= length_of[example]
        rows.append(row)
    return rows


def _capacities(tokens: int, longest: int) -> list[int]:
    """Return row widths from `tokens` up to the longest example, each about twice the previous one."""
    if longest <= tokens:
        return [tokens]
    count = min(_LONG_WIDTHS_MAX, max(1, round(math.log2(longest / tokens))))
    return [round_up_width(round(size)) for size in np.geomspace(tokens, longest, count + 1)]


def pack_epochs(orders: Sequence[Order], lengths: Lengths, tokens: int, rows_min: int = 1) -> list[list[Group]]:
    """Pack each epoch into the same number of rows, which is at least `rows_min` if there are enough examples."""
    epochs = [pack_by_tokens(order, lengths, tokens) for order in orders]
    count = max(min(rows_min, len(orders[0])), *map(len, epochs))
    # Find the smallest width that needs no extra rows, so that the last row is full too.
    used_lengths = lengths[orders[0]]
    low = round_up_width(max(used_lengths.max(), used_lengths.sum() / count)) // MULTIPLE
    high = tokens // MULTIPLE
    while low < high and count <= _FEW_ROWS:
        middle = (low + high) // 2
        narrower = [pack_by_tokens(order, lengths, middle * MULTIPLE) for order in orders]
        if max(map(len, narrower)) <= count:
            epochs = narrower
            high = middle
        else:
            low = middle + 1
    for rows in epochs:
        _split_rows(rows, count)
    return epochs


def _split_rows(rows: list[Group], count: int) -> None:
    """Halve the rows with the most examples until there are `count` rows."""
    while len(rows) < count:
        for row in sorted(rows, key=len, reverse=True)[: count - len(rows)]:
            if len(row) > 1:
                rows.append(row[1::2])
                del row[1::2]


def pack_by_count(order: Order, lengths: Lengths, size: int, widths: Lengths) -> list[Group]:
    """Pack rows of `size` examples. The last example of each is the one that best fills the row to one of `widths`."""
    order = order.copy()
    lookahead = min(_LOOKAHEAD, len(order) // 4)  # With more choice, small data would form the same rows every epoch.
    if size > 1 and len(widths) > 1 and lookahead:
        for last in range(size - 1, len(order), size):
            totals = lengths[order[last - size + 1 : last]].sum() + lengths[order[last : last + lookahead]]
            padding = widths.take(widths.searchsorted(totals), mode="clip") - totals
            best = last + np.where(padding < 0, totals, padding // MULTIPLE).argmin()
            order[last : best + 1] = np.roll(order[last : best + 1], 1)
    rows: list[Group] = order.reshape(-1, size).tolist()
    return rows


def group_within_steps(order: Order, lengths: Lengths, size: int, batches_per_step: int) -> list[Group]:
    """Make batches of `size` examples that each have their own row.

    Each step is a random sample. It is sorted by length before it is cut into batches, which does not change the sum
    of their gradients. A last step with fewer examples has batches that are not full.
    """
    groups: list[Group] = []
    for first in range(0, len(order), size * batches_per_step):
        sample = order[first : first + size * batches_per_step]
        sample = sample[np.argsort(lengths[sample], kind="stable")]
        groups += [part.tolist() for part in np.array_split(sample, min(len(sample), batches_per_step))]
    return groups
