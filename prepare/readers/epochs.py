"""Records the epochs of a DataLoader as examples and a batch plan (ADR 0021).

Nodes never run user code, so every batch is drawn here before the job starts. An example that is identical to its
previous draw is stored once. If augmentation or padding changed it, it is stored again.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.plan import BatchPlan, BatchShape, plan_of
from ...executor.data.tensors import Array, bytes_of_array
from ...executor.limits import DATASET_MAX_BYTES, EXAMPLES_MAX
from ...protocol.errors import LocalError
from ...protocol.limits.compute import STEPS_MAX
from ..datasets.joining import Spool, open_spool
from .loaders import WatchedLoader, batch_columns, has_indices, row_numbers, with_batches

_REPEATS_TRUSTED = 256  # A dataset counts as deterministic after this many identical repeated examples.


@dataclass(frozen=True, slots=True)
class TrainingLength:
    """The settings that determine how many batches a job trains on."""

    epochs: int
    accumulation: int = 1
    max_steps: int | None = None
    drawn_epochs: int | None = None  # The maximum number of epochs to sample. Later epochs repeat them.

    def epochs_for(self, batches_per_epoch: int) -> int:
        """Return the number of epochs that training starts, counting a partial last epoch."""
        if self.max_steps is None:
            return self.epochs
        return -(-self.max_steps // max(1, batches_per_epoch // self.accumulation))


@dataclass(frozen=True, slots=True)
class EpochRecording:
    """The examples and the batch plan that a source produced over all epochs."""

    columns: Columns
    plan: BatchPlan | None
    notes: tuple[str, ...] = ()  # Routine notes. Those in `columns.notes` are shown as warnings.


def check_epochs_drawn(sampled_epochs: int, epochs: int, length: TrainingLength) -> None:
    """Raise LocalError if epochs would repeat earlier ones, unless the user has asked for that."""
    if sampled_epochs < min(epochs, length.drawn_epochs or epochs):
        message = f"gives only {sampled_epochs} of {epochs} epochs before it ends or exceeds the size of a job's data"
        fix = f"give drawn_epochs={sampled_epochs} to let the others repeat them, or train for fewer epochs"
        raise LocalError(message, field="data", fix=fix)


def cost_note(columns: Columns, epochs: int) -> str:
    """Return a note on the upload size that results from sampling each epoch separately."""
    size = sum(column.nbytes for column in columns.values()) / 1e6
    return (
        f"examples differ from epoch to epoch, so {epochs} epochs are sampled on this machine: {columns.rows:,} "
        f"examples, {size:,.1f} MB to upload (drawn_epochs=N samples fewer and repeats them)"
    )


def has_capacity(spool: Spool, rows: int) -> bool:
    """Return whether `rows` more examples fit within the limits of a dataset."""
    return spool.rows + rows <= EXAMPLES_MAX and (spool.rows + rows) * spool.row_bytes <= 0.9 * DATASET_MAX_BYTES


def record_loader(
    loader: Any, length: TrainingLength, set_epoch: Iterable[Any] = (), rows_min: int = 1
) -> EpochRecording:
    """Iterate `loader` as a training loop would, and record its batches.

    Before each epoch, `set_epoch()` is called on the objects in `set_epoch` that have it. A last batch with fewer than
    `rows_min` examples is dropped.
    """
    listeners = [target.set_epoch for target in set_epoch if callable(getattr(target, "set_epoch", None))]
    first_limit = None if length.max_steps is None else length.max_steps * length.accumulation
    shapes = list[BatchShape]()
    rows = array("i")
    counts = list[int]()
    notes = dict[str, None]()
    with open_spool(ragged=True) as spool:
        store = _ExampleStore(loader, spool)
        epochs = 1
        growth = 0
        while len(counts) < min(epochs, length.drawn_epochs or epochs) and has_capacity(spool, growth):
            for listener in listeners:
                listener(len(counts))
            epoch_start = len(shapes)
            rows_before = spool.rows
            for shape, spool_rows in islice(store.epoch(), None if counts else first_limit):
                shapes.append(shape)
                rows.frombytes(spool_rows.astype(np.int32).tobytes())
            for reason, count in _batches_to_drop(shapes, epoch_start, length.accumulation, rows_min):
                notes[reason] = None
                for _ in range(count):
                    del rows[len(rows) - shapes.pop()[0][0] :]
            if len(shapes) == epoch_start:
                break
            counts.append(len(shapes) - epoch_start)
            epochs = length.epochs_for(counts[0])
            growth = spool.rows - rows_before if store.varies else 0
            _check_size(epochs * (counts[0] // length.accumulation), length)
        columns = spool.columns()
    if not counts:
        message = f"has fewer batches than the {length.accumulation} that make one step"
        raise LocalError(message, field="data", fix="use a smaller batch_size or accumulation")
    plan = plan_of(shapes, np.frombuffer(rows, np.int32), len(counts), length.accumulation)
    if len(set(counts)) > 1:
        dropped_batches = len(shapes) - len(counts) * plan.batches_per_epoch
        notes[
            f"epochs have {min(counts)} to {max(counts)} batches; they are trained in order and counted as epochs of"
            f" {plan.batches_per_epoch}, which leaves out the last {dropped_batches}"
        ] = None
    if store.varies and len(counts) > 1:
        notes[cost_note(columns, len(counts))] = None
    check_epochs_drawn(len(counts), epochs, length)
    return EpochRecording(columns, plan, tuple(notes))


def _batches_to_drop(
    shapes: list[BatchShape], epoch_start: int, accumulation: int, rows_min: int
) -> Iterator[tuple[str, int]]:
    """Yield a reason and a count for batches to drop from the end of an epoch.

    The caller must remove them from `shapes` before resuming the generator.
    """
    if len(shapes) > epoch_start + 1 and shapes[-1][0][0] < rows_min <= shapes[-2][0][0]:
        size_text = "one example" if shapes[-1][0][0] == 1 else f"{shapes[-1][0][0]} examples"
        yield f"the last batch of an epoch is left out, since it has only {size_text}", 1
    if remainder := (len(shapes) - epoch_start) % accumulation:
        yield f"batches at the end of an epoch that do not fill a step of {accumulation} are left out", remainder


def _check_size(steps: int, length: TrainingLength) -> None:
    if length.max_steps is None and steps > STEPS_MAX:
        message = f"{length.epochs} epochs have {steps} steps, but at most {STEPS_MAX} are allowed"
        raise LocalError(message, field="batch_size", fix="use a larger batch_size, or fewer epochs")


class _ExampleStore:
    """Writes a loader's batches to a spool, without storing an unchanged example twice."""

    def __init__(self, loader: Any, spool: Spool) -> None:
        from torch.utils.data import DataLoader, default_collate

        self._loader = loader
        self._watched = WatchedLoader(loader)
        self._spool = spool
        self._length = len(loader.dataset) if has_indices(loader) else 0
        self._rows = np.full(self._length, -1, np.int32)  # where each example of the dataset was last stored
        self._digests = np.zeros(self._length, np.int64)
        is_default_loader = type(loader) is DataLoader and loader.collate_fn is default_collate
        self._may_be_constant = is_default_loader and not hasattr(loader.dataset, "set_epoch")
        self._repeats = 0
        self._epochs = 0
        self.varies = False
        self.shapes: dict[BatchShape, BatchShape] = {}

    def epoch(self) -> Iterator[tuple[BatchShape, Array]]:
        """Yield the shape of each batch, and its rows in the spool."""
        is_constant = (
            self._may_be_constant and not self.varies and self._epochs > 1 and self._repeats >= _REPEATS_TRUSTED
        )
        self._epochs += 1
        if is_constant and len({tuple(side[1:] for side in shape) for shape in self.shapes}) == 1:
            yield from self._epoch_of_indices()
        else:
            yield from (self._store(indices, batch) for indices, batch in self._watched)

    def _epoch_of_indices(self) -> Iterator[tuple[BatchShape, Array]]:
        """Yield an epoch by running only the sampler.

        It still runs inside a loader, which draws a seed for its workers, so that it sees the same random numbers.
        """
        loader = self._loader
        example = next(iter(self.shapes))
        sampling = with_batches(loader, loader.batch_sampler)
        vars(sampling).update(dataset=_Indices(), collate_fn=list, num_workers=0, pin_memory=False, timeout=0)
        for indices in loader.batch_sampler if loader.persistent_workers else sampling:
            rows = row_numbers(indices, self._length)
            if rows is None or (self._rows[rows] < 0).any():
                yield self._store(
                    indices, batch_columns(loader.collate_fn([loader.dataset[index] for index in indices]))
                )
            else:
                shape = tuple((len(rows), *side[1:]) for side in example)
                yield self.shapes.setdefault(shape, shape), self._rows[rows]

    def _store(self, indices: list[Any] | None, batch: Columns) -> tuple[BatchShape, Array]:
        batch = replace(batch, arrays={name: batch[name] for name in (*self._spool.names, *batch) if name in batch})
        shape = tuple(column.shape for column in batch.values())
        shape = self.shapes.setdefault(shape, shape)
        numbers = None if indices is None or len(indices) != batch.rows else row_numbers(indices, self._length)
        if numbers is None:
            self.varies = self.varies or self._epochs > 1
            self._spool.add(batch)
            return shape, np.arange(self._spool.rows - batch.rows, self._spool.rows)
        digests = _digests(batch)
        rows = self._rows[numbers]
        is_unchanged = (rows >= 0) & (self._digests[numbers] == digests)
        self._repeats += int(is_unchanged.sum())
        self.varies = self.varies or bool((rows[~is_unchanged] >= 0).any())
        if len(new := np.flatnonzero(~is_unchanged)):
            rows[new] = np.arange(self._spool.rows, self._spool.rows + len(new))
            self._spool.add(replace(batch, places=numbers + 1).take(new))
            last = len(new) - 1 - np.unique(numbers[new][::-1], return_index=True)[1]  # an index may come twice
            latest = new[last]
            self._rows[numbers[latest]] = rows[latest]
            self._digests[numbers[latest]] = digests[latest]
        return shape, rows


class _Indices:
    """A dataset whose examples are their indices."""

    def __getitem__(self, index: Any) -> Any:
        return index


def _digests(batch: Columns) -> Array:
    """Return a hash of each example's shapes and values, valid within this process."""
    parts = []
    for name, column in batch.items():
        if name in batch.classes:
            parts.append(batch.named(name, column).tolist())
        else:
            data = bytes(bytes_of_array(column))
            size = column.itemsize * math.prod(column.shape[1:])
            parts.append([data[row * size : (row + 1) * size] for row in range(batch.rows)])
    layout = str([(column.dtype, column.shape[1:]) for column in batch.values()])
    return np.array([hash((layout, *row)) for row in zip(*parts, strict=True)], np.int64)
