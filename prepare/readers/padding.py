"""Pads planned batches to a few shapes, since each shape is traced into a graph of its own.

Examples are stored at the largest size, and a node cuts them to their batch's shape. Padding therefore only writes pad
values behind the examples, and gives batches larger shapes in the plan.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from ...executor.data.columns import IGNORED, Columns
from ...executor.data.plan import BatchPlan, BatchShape
from ...executor.data.tensors import Array

PADDED_SHAPES = 6  # Only batches with different numbers of examples can make more shapes than this.
_SAVING_MIN = 0.03  # The fraction of all values that a further shape must save.
_SIZE_SPREAD_MAX = 4  # The largest batch over the mean. Nodes allow the square of it in cost.
_THRESHOLDS_MAX = 32  # The number of sizes of one dimension at which a split is tried.


def is_label_column(name: str, column: Array) -> bool:
    """Return whether a column holds token labels, which transformers pads with -100."""
    return name.endswith("labels") and column.dtype.kind == "i"


def fill_padding(columns: Columns, plan: BatchPlan) -> None:
    """Write each column's pad value behind its examples, in place. The batches of `plan` stay as they are."""
    for index, (name, column) in enumerate(columns.items()):
        if len({shape[index][1:] for shape in plan.shapes}) == 1:
            continue
        value = _pad_value(name, column, _batches_of(plan, index))
        for rows, sizes in _batches_of(plan, index):
            for axis, size in enumerate(sizes):
                np.moveaxis(column, 1 + axis, 1)[rows, size:] = value


def _batches_of(plan: BatchPlan, column_index: int) -> Iterator[tuple[Array, list[int]]]:
    """Yield the rows of each batch, and the size of its examples in one column."""
    for entry in plan.entries.reshape(-1, plan.entries.shape[2]):
        rows, *sizes = plan.shapes[entry[0]][column_index]
        yield entry[1 : 1 + rows], sizes


def _pad_value(name: str, column: Array, batches: Iterator[tuple[Array, list[int]]]) -> Any:
    """Infer what the collator pads with: by the column's name, or as the value that examples repeat at their end."""
    if is_label_column(name, column):
        return IGNORED
    if name.endswith(("attention_mask", "completion_mask")) or column.ndim != 2:
        return 0
    repeats = Counter[Any]()
    for rows, (size,) in batches:
        if size > 1:
            last_values = column[rows, size - 1]
            repeats.update(last_values[last_values == column[rows, size - 2]].tolist())
    return repeats.most_common(1)[0][0] if repeats else 0


def padded_shapes(plan: BatchPlan) -> list[BatchShape]:
    """Return the shape to which each of the plan's shapes is padded.

    Batches with equally many examples start as one group. The split that saves the most padding is then repeated.
    """
    counts = dict(zip(plan.shapes, np.bincount(plan.entries[..., 0].ravel()).tolist(), strict=True))
    by_rows = defaultdict[int, list[BatchShape]](list)
    for shape in plan.shapes:
        by_rows[shape[0][0]].append(shape)
    groups = list(by_rows.values())
    total_min = max(size_of(enclosing_shape(group)) for group in groups) * sum(counts.values()) / _SIZE_SPREAD_MAX
    while len(groups) < PADDED_SHAPES:
        total = _total_size(groups, counts)
        best_saving = _SAVING_MIN * total
        best_groups = None
        for group in groups:
            group_size = _total_size([group], counts)
            for halves in _splits_of(group):
                saving = group_size - _total_size(halves, counts)
                if best_saving < saving <= total - total_min:
                    best_saving = saving
                    best_groups = [*(other for other in groups if other is not group), *halves]
        if best_groups is None:
            break
        groups = best_groups
    targets = dict[BatchShape, BatchShape]()
    for group in groups:
        targets |= dict.fromkeys(group, enclosing_shape(group))
    return [targets[shape] for shape in plan.shapes]


def size_of(shape: BatchShape) -> int:
    """Return the number of values in a batch."""
    return sum(map(math.prod, shape))


def enclosing_shape(shapes: Sequence[BatchShape]) -> BatchShape:
    """Return the smallest shape that holds each of `shapes`."""
    return tuple(tuple(map(max, zip(*column, strict=True))) for column in zip(*shapes, strict=True))


def _total_size(groups: Sequence[Sequence[BatchShape]], counts: Mapping[BatchShape, int]) -> int:
    return sum(size_of(enclosing_shape(group)) * sum(counts[shape] for shape in group) for group in groups)


def _splits_of(group: Sequence[BatchShape]) -> Iterator[list[list[BatchShape]]]:
    """Yield ways to divide the shapes in two by the size of one dimension."""
    flat_shapes = [[size for column in shape for size in column] for shape in group]
    for sizes in dict.fromkeys(zip(*flat_shapes, strict=True)):
        thresholds = sorted(set(sizes))[:-1]
        for threshold in thresholds[:: 1 + len(thresholds) // _THRESHOLDS_MAX]:
            smaller = [shape for shape, size in zip(group, sizes, strict=True) if size <= threshold]
            larger = [shape for shape, size in zip(group, sizes, strict=True) if size > threshold]
            yield [smaller, larger]
