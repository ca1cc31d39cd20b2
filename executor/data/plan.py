"""Batch plans, which list the examples and the shape of every training batch (ADR 0021).

A plan is an extra int32 tensor in the training blob, of shape [epochs, batches, 1 + largest batch size]. Each entry
holds the batch shape's index in `Program.passes`, then the row indices, then zeros. Examples are truncated to the
batch's shape. The plan repeats if the job has more epochs. Without a plan, nodes shuffle by the order's seed.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from ..limits import DATASET_MAX_BYTES
from .columns import IGNORED, PLAN, Columns, blob
from .scratch import compute_in_chunks
from .shuffle import permutation
from .tensors import Array

BatchShape = tuple[tuple[int, ...], ...]  # one shape per column, with the batch dimension first
_TRIMMED_LENGTHS = 4  # each length is traced separately, which takes seconds for a language model
_TRIMMED_SHARE_MIN = 1 / 6  # minimum fraction of the full length, so that no batch costs many times the mean
_TRIMMED_MULTIPLE = 8


@dataclass(frozen=True, slots=True, eq=False)
class BatchPlan:
    """A batch plan with its batch shapes, as built on the buyer's machine."""

    entries: NDArray[np.int32]
    shapes: tuple[BatchShape, ...]

    @property
    def batches_per_epoch(self) -> int:
        """The number of batches in each epoch."""
        return int(self.entries.shape[1])

    def batch(self, columns: Mapping[str, Array], entry: NDArray[np.int32]) -> dict[str, Array]:
        """Build the batch that `entry` describes."""
        return {
            name: cut(column, entry[1 : 1 + shape[0]], shape[1:])
            for (name, column), shape in zip(columns.items(), self.shapes[entry[0]], strict=True)
        }

    def first_of_each_shape(self) -> NDArray[np.int32]:
        """Return the first entry of each shape, in the order of `shapes`."""
        flat = self.entries.reshape(-1, self.entries.shape[2])
        return flat[np.unique(flat[:, 0], return_index=True)[1]]

    def following(self, before: Columns, after: Columns) -> BatchPlan:
        """Adapt the plan to columns that were selected, renamed to x and y, squeezed or unsqueezed."""
        origins = {name: name for name in after}
        if after.target is not None and before.target is None:
            origins = {"x": next(iter(after.inputs)), "y": after.target}
        column_indices = {name: index for index, name in enumerate(before)}

        def shape_of(name: str, batch: BatchShape) -> tuple[int, ...]:
            old_shape = batch[column_indices[origins[name]]]
            full_shape = before[origins[name]].shape[1:]
            sizes = iter([size for size, full_size in zip(old_shape[1:], full_shape, strict=True) if full_size != 1])
            return old_shape[0], *(
                full_size if full_size == 1 else next(sizes, full_size) for full_size in after[name].shape[1:]
            )

        shapes = [tuple(shape_of(name, batch) for name in after) for batch in self.shapes]
        return self.with_shapes(shapes)

    def with_shapes(self, shapes: Sequence[BatchShape]) -> BatchPlan:
        """Return the plan with each of its shapes replaced. Shapes that have become equal are merged."""
        return _with_sorted_shapes(self.entries.copy(), shapes)

    def split(self, parts: int) -> BatchPlan:
        """Split each batch into `parts` nearly equal micro-batches. Each batch must have at least `parts` examples."""
        entries = np.zeros((*self.entries.shape[:2], parts, 1 + -(-(self.entries.shape[2] - 1) // parts)), np.int32)
        shapes: list[BatchShape] = []
        for number, shape in enumerate(self.shapes):
            has_shape = self.entries[..., 0] == number
            first = 1
            for part in range(parts):
                rows = len(range(part, shape[0][0], parts))
                entries[has_shape, part, 0] = len(shapes)
                entries[has_shape, part, 1 : 1 + rows] = self.entries[has_shape, first : first + rows]
                shapes.append(tuple((rows, *column[1:]) for column in shape))
                first += rows
        return _with_sorted_shapes(entries.reshape(len(entries), -1, entries.shape[3]), shapes)

    def share(self, columns: Columns, epochs: range, batches: Array) -> tuple[Columns, BatchPlan]:
        """Extract some batches of some epochs as a separate job, with only the examples that they use."""
        entries = self.entries[:, batches][[epoch % len(self.entries) for epoch in epochs]]
        used_indices, new_indices = np.unique(entries[..., 1:], return_inverse=True)
        entries[..., 1:] = new_indices.reshape(entries[..., 1:].shape)
        return columns.take(used_indices), replace(self, entries=entries)


def plan_of(shapes: Sequence[BatchShape], rows: Array, epochs: int, accumulation: int) -> BatchPlan:
    """Build a plan with epochs of equal length from consecutive batches. `rows` concatenates their row indices."""
    count = len(shapes) // (epochs * accumulation) * epochs * accumulation
    numbers = {shape: number for number, shape in enumerate(dict.fromkeys(shapes[:count]))}
    sizes = np.array([shape[0][0] for shape in shapes[:count]])
    entries = np.zeros((count, 1 + sizes.max()), np.int32)
    entries[:, 0] = [numbers[shape] for shape in shapes[:count]]
    entries[:, 1:][np.arange(sizes.max()) < sizes[:, None]] = rows[: sizes.sum()]
    return _with_sorted_shapes(entries.reshape(epochs, count // epochs, -1), list(numbers))


def _with_sorted_shapes(entries: NDArray[np.int32], shapes: Sequence[BatchShape]) -> BatchPlan:
    """Deduplicate the shapes and renumber `entries` in place. The largest come first, as capture learns most there."""
    sorted_shapes = sorted(
        set(shapes), key=lambda shape: (sum(math.prod(column_shape[1:]) for column_shape in shape), shape), reverse=True
    )
    entries[..., 0] = np.array([sorted_shapes.index(shape) for shape in shapes])[entries[..., 0]]
    return BatchPlan(entries, tuple(sorted_shapes))


def shuffled_plan(columns: Columns, batch: int, epochs: int, seed: int, copies: int = 1) -> BatchPlan:
    """Return the plan of the nodes' default shuffle. `columns` holds `copies` copies of the data, one per epoch."""
    rows = columns.rows // copies
    entries = np.zeros((epochs, rows // batch, 1 + batch), np.int32)
    for epoch in range(epochs):
        order = permutation(seed, epoch, rows)[: rows - rows % batch] + epoch % copies * rows
        entries[epoch, :, 1:] = order.reshape(-1, batch)
    return BatchPlan(entries, (tuple((batch, *column.shape[1:]) for column in columns.values()),))


def trimmed_plan(columns: Columns, batch: int, epochs: int, seed: int) -> BatchPlan | None:
    """Return the default batches, each truncated after its last label and rounded up to one of a few lengths.

    This does not change a causal model's loss, since no token depends on later ones. Returns None if nothing would be
    trimmed.
    """
    labels = columns.get("labels")
    if labels is None or labels.ndim != 2:
        raise columns.refusal("has no column 'labels' of tokens to trim by", "remove trim_padding")
    if epochs * columns.rows > DATASET_MAX_BYTES // 64 or not labels.shape[1]:  # the plan itself would be huge
        return None
    plan = shuffled_plan(columns, batch, epochs, seed)
    width = labels.shape[1]
    lengths = compute_in_chunks(len(labels), lambda rows: width - (labels[rows, ::-1] != IGNORED).argmax(1))
    batch_lengths = np.stack([lengths[epoch[:, 1:]].max(1) for epoch in plan.entries])
    cuts = np.quantile(batch_lengths, np.arange(1, _TRIMMED_LENGTHS + 1) / _TRIMMED_LENGTHS, method="higher")
    cuts = np.ceil(np.maximum(cuts, _TRIMMED_SHARE_MIN * width) / _TRIMMED_MULTIPLE) * _TRIMMED_MULTIPLE
    cuts = np.unique(np.minimum(cuts, width).astype(np.int64))
    if cuts[0] == width:
        return None
    used_indices, plan.entries[..., 0] = np.unique(np.searchsorted(cuts, batch_lengths), return_inverse=True)
    full_shapes = plan.shapes[0]
    shapes = [
        tuple(
            (batch, cut, *column_shape[2:]) if column_shape[1:2] == (width,) else column_shape
            for column_shape in full_shapes
        )
        for cut in cuts[used_indices].tolist()
    ]
    return _with_sorted_shapes(plan.entries, shapes)


def cut(column: Array, rows: Array, shape: tuple[int, ...]) -> Array:
    """Return the given rows of a column, each truncated to `shape`."""
    return column[:, *(slice(size) for size in shape)][rows]


def training_blob(columns: Columns, plan: BatchPlan | None) -> bytes | memoryview:
    """Serialize the training data together with its plan, if it has one."""
    if plan is not None and PLAN in columns:
        raise columns.refusal(f"has a column called {PLAN!r}, a name that is reserved", "rename it")
    return blob(columns) if plan is None else blob(columns, **{PLAN: plan.entries})
