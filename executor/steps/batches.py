"""Loads an order's training batches. The step number alone determines each batch."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from ..data.columns import PLAN
from ..data.examples import Examples
from ..data.plan import cut
from ..data.shuffle import permutation
from ..data.tensors import TYPES
from ..data.token_blob import TokenBlob
from ..device.transfers import byte_view, transfers_for
from ..program.labelled_tokens import UploadedBatch
from .order import CheckedOrder

Batch = dict[str, Tensor]
_DTYPES = {kind: getattr(torch, name) for name, kind in TYPES.items()}


def gather(
    examples: Examples, rows: NDArray[np.int64], device: torch.device, shapes: Sequence[tuple[int, ...]] | None = None
) -> Batch:
    """Copy `rows` of every column into host memory, ready for `upload` to `device`.

    If `shapes` gives a shape for each column, the examples are truncated to it.
    """
    examples.need(rows)
    transfers = transfers_for(device)
    batch = {}
    for index, (name, column) in enumerate(examples.columns.items()):
        shape = (len(rows), *column.shape[1:]) if shapes is None else shapes[index]
        batch[name] = transfers.host_empty(shape, _DTYPES[column.dtype])
        target = byte_view(batch[name]).numpy().view(column.dtype).reshape(shape)
        if shape[1:] == column.shape[1:]:
            np.take(column, rows, axis=0, out=target, mode="clip")  # all rows exist, and "raise" would buffer them
        else:
            target[...] = cut(column, rows, shape[1:])
    return batch


def gather_tokens(blob: TokenBlob, number: int, device: torch.device) -> Batch:
    """Build a batch of a token stream, in host memory from which `upload` can copy it to `device`."""
    batch = {}
    for name, values in blob.batch(number).items():
        batch[name] = transfers_for(device).host_empty(values.shape, torch.int64)
        batch[name].numpy()[...] = values
    return batch


def upload(batch: Mapping[str, Tensor], device: torch.device) -> Batch:
    """Start copying a gathered batch to the device, without waiting for the copy."""
    columns = transfers_for(device).upload(list(batch.values()))
    return UploadedBatch(dict(zip(batch, columns, strict=True)), batch)


class TrainingBatches:
    """Provides an order's batches on one device. Batches are numbered `step * accumulation + part`."""

    def __init__(self, checked: CheckedOrder, device: torch.device) -> None:
        self._examples = checked.train
        self._seed = checked.order.seed
        self._device = device
        self._checked = checked
        self._rows = checked.program.training.rows
        self.steps_per_epoch = checked.batches_per_epoch // checked.order.accumulation
        self._per_epoch = self.steps_per_epoch * checked.order.accumulation
        self._shuffled = -1, np.empty(0, np.int64)
        self._thread: ThreadPoolExecutor | None = None
        self._next: tuple[int, Future[Batch]] | None = None

    @contextmanager
    def prefetching(self) -> Iterator[None]:
        """Gather each next batch in a background thread within this block, except on a CPU, which gains nothing."""
        with ThreadPoolExecutor(1, "prefetch") as thread:
            self._thread = None if self._device.type == "cpu" else thread
            try:
                yield
            finally:
                self._thread = self._next = None

    def get(self, number: int) -> Batch:
        """Return batch `number` on the device."""
        prefetched = self._next
        self._next = None
        batch = prefetched[1].result() if prefetched is not None and prefetched[0] == number else self._gather(number)
        if self._thread is not None:
            next_number = number + self._checked.order.ranks  # other ranks take those in between
            self._next = next_number, self._thread.submit(self._gather, next_number)
        return upload(batch, self._device)

    def _gather(self, number: int) -> Batch:
        epoch, position = divmod(number, self._per_epoch)
        if isinstance(self._examples, TokenBlob):
            epochs, per_epoch = self._examples.shape_numbers.shape
            return gather_tokens(self._examples, epoch % epochs * per_epoch + position, self._device)
        if (plan := self._examples.plan) is not None:
            index = epoch % self._examples.plan_epochs * self._checked.batches_per_epoch + position
            plan.need(np.array([index]))
            entry = plan.columns[PLAN][index]
            graph = self._checked.program.passes[entry[0]]
            return gather(self._examples, entry[1 : 1 + graph.rows].astype(np.int64), self._device, graph.shapes)
        shuffled = self._shuffled  # read once: the thread may replace it
        if shuffled[0] != epoch:
            shuffled = self._shuffled = epoch, permutation(self._seed, epoch, len(self._examples))
        return gather(self._examples, shuffled[1][position * self._rows : (position + 1) * self._rows], self._device)
