"""The batch plan: which examples each batch of a training has, and in which shape (ADR 0047).

It is one more tensor in the training blob, int32 [epochs, batches, 1 + rows of the largest batch]. An entry is the
number of the batch's shape in `Program.passes`, then its rows, then zeros. A batch takes the start of each example, as
much as its shape says. A training with more epochs than the plan repeats it. Without a plan, nodes shuffle by the seed.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from .columns import Columns, blob
from .tensors import Array

PLAN = "cyxnode.batch_plan"
BatchShape = tuple[tuple[int, ...], ...]  # of each column, rows first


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

    def share(self, columns: Columns, epochs: range, batches: slice) -> tuple[Columns, BatchPlan]:
        """Some batches of some epochs as a training of their own, with only the examples that they use."""
        entries = self.entries[:, batches][[epoch % len(self.entries) for epoch in epochs]]
        used, renumbered = np.unique(entries[..., 1:], return_inverse=True)
        entries[..., 1:] = renumbered.reshape(entries[..., 1:].shape)
        return columns.take(used), replace(self, entries=entries)


def cut(column: Array, rows: Array, shape: tuple[int, ...]) -> Array:
    """The start of some examples, as much as `shape` says."""
    return column[:, *(slice(side) for side in shape)][rows]


def training_blob(columns: Columns, plan: BatchPlan | None) -> bytes | memoryview:
    """The training data as nodes get it."""
    if plan is not None and PLAN in columns:
        raise columns.refusal(f"has a column called {PLAN!r}, a name that is reserved", "rename it")
    return blob(columns) if plan is None else blob(columns, **{PLAN: plan.entries})
