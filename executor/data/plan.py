"""The batch plan: which examples each batch of a training has, and in which shape (ADR 0047).

It is one more tensor in the training blob, int32 [epochs, batches, 1 + rows of the largest batch]. An entry is the
number of the batch's shape in `Program.passes`, then its rows, then zeros. A batch takes the start of each example, as
much as its shape says. A training with more epochs than the plan repeats it. Without a plan, nodes shuffle by the seed.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from ..limits import DATASET_MAX_BYTES
from .columns import IGNORED, PLAN, Columns, blob
from .scratch import computed
from .shuffle import permutation
from .tensors import Array

BatchShape = tuple[tuple[int, ...], ...]  # of each column, rows first
_TRIMMED_LENGTHS = 4  # each is traced, which takes a language model some seconds
_TRIMMED_SHARE_MIN = 1 / 6  # of the longest, so that no batch costs many times the mean
_TRIMMED_MULTIPLE = 8


@dataclass(frozen=True, slots=True, eq=False)
class BatchPlan:
    """A plan on the buyer's machine."""

    entries: NDArray[np.int32]
    shapes: tuple[BatchShape, ...]

    @property
    def batches_per_epoch(self) -> int:
        """All epochs have as many."""
        return int(self.entries.shape[1])

    def batch(self, columns: Mapping[str, Array], entry: NDArray[np.int32]) -> dict[str, Array]:
        """The batch that one entry stands for."""
        return {
            name: cut(column, entry[1 : 1 + shape[0]], shape[1:])
            for (name, column), shape in zip(columns.items(), self.shapes[entry[0]], strict=True)
        }

    def first_of_each_shape(self) -> NDArray[np.int32]:
        """An entry for each shape, in the order of their numbers."""
        flat = self.entries.reshape(-1, self.entries.shape[2])
        return flat[np.unique(flat[:, 0], return_index=True)[1]]

    def following(self, before: Columns, after: Columns) -> BatchPlan:
        """The same batches once columns have been chosen, made into x and y, or given or freed of sides of 1."""
        origins = {name: name for name in after}
        if after.target is not None and before.target is None:
            origins = {"x": next(iter(after.inputs)), "y": after.target}
        places = {name: place for place, name in enumerate(before)}

        def shape_of(name: str, batch: BatchShape) -> tuple[int, ...]:
            own = batch[places[origins[name]]]
            padded = before[origins[name]].shape[1:]
            sides = iter([side for side, whole in zip(own[1:], padded, strict=True) if whole != 1])
            return own[0], *(whole if whole == 1 else next(sides, whole) for whole in after[name].shape[1:])

        shapes = [tuple(shape_of(name, batch) for name in after) for batch in self.shapes]
        return _numbered(self.entries.copy(), shapes)

    def split(self, parts: int) -> BatchPlan:
        """Each batch as `parts` consecutive ones, whose sizes differ by one at most. Each needs so many examples."""
        entries = np.zeros((*self.entries.shape[:2], parts, 1 + -(-(self.entries.shape[2] - 1) // parts)), np.int32)
        shapes: list[BatchShape] = []
        for number, shape in enumerate(self.shapes):
            chosen = self.entries[..., 0] == number
            first = 1
            for part in range(parts):
                rows = len(range(part, shape[0][0], parts))
                entries[chosen, part, 0] = len(shapes)
                entries[chosen, part, 1 : 1 + rows] = self.entries[chosen, first : first + rows]
                shapes.append(tuple((rows, *column[1:]) for column in shape))
                first += rows
        return _numbered(entries.reshape(len(entries), -1, entries.shape[3]), shapes)

    def share(self, columns: Columns, epochs: range, batches: Array) -> tuple[Columns, BatchPlan]:
        """Some batches of some epochs as a training of their own, with only the examples that they use."""
        entries = self.entries[:, batches][[epoch % len(self.entries) for epoch in epochs]]
        used, renumbered = np.unique(entries[..., 1:], return_inverse=True)
        entries[..., 1:] = renumbered.reshape(entries[..., 1:].shape)
        return columns.take(used), replace(self, entries=entries)


def plan_of(shapes: Sequence[BatchShape], rows: Array, epochs: int, accumulation: int) -> BatchPlan:
    """Batches in their order, as epochs of equal length. `rows` are those of all batches, one after another."""
    count = len(shapes) // (epochs * accumulation) * epochs * accumulation
    numbers = {shape: number for number, shape in enumerate(dict.fromkeys(shapes[:count]))}
    sizes = np.array([shape[0][0] for shape in shapes[:count]])
    entries = np.zeros((count, 1 + sizes.max()), np.int32)
    entries[:, 0] = [numbers[shape] for shape in shapes[:count]]
    entries[:, 1:][np.arange(sizes.max()) < sizes[:, None]] = rows[: sizes.sum()]
    return _numbered(entries.reshape(epochs, count // epochs, -1), list(numbers))


def _numbered(entries: NDArray[np.int32], shapes: Sequence[BatchShape]) -> BatchPlan:
    """Each shape once, the largest examples first: capture learns the most from those. Changes `entries`."""
    ordered = sorted(set(shapes), key=lambda shape: (sum(math.prod(one[1:]) for one in shape), shape), reverse=True)
    entries[..., 0] = np.array([ordered.index(shape) for shape in shapes])[entries[..., 0]]
    return BatchPlan(entries, tuple(ordered))


def shuffled_plan(columns: Columns, batch: int, epochs: int, seed: int, copies: int = 1) -> BatchPlan:
    """The batches that nodes make without a plan. `columns` has the examples `copies` times, one copy an epoch."""
    rows = columns.rows // copies
    entries = np.zeros((epochs, rows // batch, 1 + batch), np.int32)
    for epoch in range(epochs):
        order = permutation(seed, epoch, rows)[: rows - rows % batch] + epoch % copies * rows
        entries[epoch, :, 1:] = order.reshape(-1, batch)
    return BatchPlan(entries, (tuple((batch, *column.shape[1:]) for column in columns.values()),))


def trimmed_plan(columns: Columns, batch: int, epochs: int, seed: int) -> BatchPlan | None:
    """The same batches, each cut behind its last label and rounded up to one of a few lengths. No token of a causal
    model depends on later ones, so its loss stays the same. None if all batches come out whole."""
    labels = columns.get("labels")
    if labels is None or labels.ndim != 2:
        raise columns.refusal("has no column 'labels' of tokens to trim by", "remove trim_padding")
    if epochs * columns.rows > DATASET_MAX_BYTES // 64 or not labels.shape[1]:  # the plan itself would be huge
        return None
    plan = shuffled_plan(columns, batch, epochs, seed)
    width = labels.shape[1]
    lengths = computed(len(labels), lambda rows: width - (labels[rows, ::-1] != IGNORED).argmax(1))
    needed = np.stack([lengths[epoch[:, 1:]].max(1) for epoch in plan.entries])
    cuts = np.quantile(needed, np.arange(1, _TRIMMED_LENGTHS + 1) / _TRIMMED_LENGTHS, method="higher")
    cuts = np.ceil(np.maximum(cuts, _TRIMMED_SHARE_MIN * width) / _TRIMMED_MULTIPLE) * _TRIMMED_MULTIPLE
    cuts = np.unique(np.minimum(cuts, width).astype(np.int64))
    if cuts[0] == width:
        return None
    used, plan.entries[..., 0] = np.unique(np.searchsorted(cuts, needed), return_inverse=True)
    whole = plan.shapes[0]
    shapes = [
        tuple((batch, cut, *one[2:]) if one[1:2] == (width,) else one for one in whole) for cut in cuts[used].tolist()
    ]
    return _numbered(plan.entries, shapes)


def cut(column: Array, rows: Array, shape: tuple[int, ...]) -> Array:
    """The start of some examples, as much as `shape` says."""
    return column[:, *(slice(side) for side in shape)][rows]


def training_blob(columns: Columns, plan: BatchPlan | None) -> bytes | memoryview:
    """The training data as nodes get it."""
    if plan is not None and PLAN in columns:
        raise columns.refusal(f"has a column called {PLAN!r}, a name that is reserved", "rename it")
    return blob(columns) if plan is None else blob(columns, **{PLAN: plan.entries})
