"""Converts a PyTorch DataLoader's batches to columns, and copies loaders with a different batch sampler.

The user's dataset, sampler and collate function run here as they would in the user's own loop, workers included.
"""

from __future__ import annotations

import copy
import operator
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ...executor.limits import EXAMPLE_MAX_BYTES
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.joining import open_spool
from .arrays import columns_of

_PADDING_FIX = "let collate_fn pad all batches to one length"


def has_indices(loader: Any) -> bool:
    """Return whether the loader uses a batch sampler over a map-style dataset of known length."""
    from torch.utils.data import IterableDataset

    dataset = loader.dataset
    return loader.batch_sampler is not None and hasattr(dataset, "__len__") and not isinstance(dataset, IterableDataset)


def with_batches(loader: Any, batches: Iterable[Sequence[Any]]) -> Any:
    """Return a copy of the loader with another batch sampler."""
    new_loader = copy.copy(loader)
    # DataLoader forbids assigning `batch_sampler` as an attribute.
    vars(new_loader).update(batch_sampler=batches, in_order=True, _iterator=None)
    return new_loader


def with_batch_transform(loader: Any, transform: Callable[[Any], Any]) -> Any:
    """Return a copy of the loader that passes each collated batch through `transform`."""
    new_loader = copy.copy(loader)
    vars(new_loader).update(collate_fn=partial(_collate_and_transform, loader.collate_fn, transform), _iterator=None)
    return new_loader


def _collate_and_transform(collate: Callable[[Any], Any], transform: Callable[[Any], Any], examples: Any) -> Any:
    return transform(collate(examples))


def row_numbers(indices: Sequence[Any], length: int) -> Array | None:
    """Return a batch's indices as an array, or None unless they are all valid row numbers."""
    try:
        rows = np.array([operator.index(index) for index in indices], np.int64)
    except (TypeError, OverflowError):
        return None
    return rows if ((rows >= 0) & (rows < length)).all() else None


class _WatchedSampler:
    """Wraps a batch sampler and queues the indices it yields, since workers prefetch ahead of the loop."""

    def __init__(self, batches: Iterable[Sequence[Any]]) -> None:
        self._batches = batches
        self.pending = deque[list[Any]]()

    def __iter__(self) -> Iterator[list[Any]]:
        self.pending.clear()
        return map(self._record, self._batches)

    def _record(self, indices: Sequence[Any]) -> list[Any]:
        self.pending.append(list(indices))
        return self.pending[-1]


class WatchedLoader:
    """Iterates one epoch of a loader, yielding each batch with its dataset indices if those are known."""

    def __init__(self, loader: Any) -> None:
        self._sampler = _WatchedSampler(loader.batch_sampler) if has_indices(loader) else None
        self._loader = loader if self._sampler is None else with_batches(loader, self._sampler)

    def __iter__(self) -> Iterator[tuple[list[Any] | None, Columns]]:
        for batch in self._loader:
            pending = None if self._sampler is None else self._sampler.pending
            yield pending.popleft() if pending else None, batch_columns(batch)


def batch_columns(batch: Any) -> Columns:
    """Convert one collated batch to `Columns`. Raises LocalError for nested or inconsistent fields."""
    batch = tuple(batch) if isinstance(batch, list) else batch
    parts = batch if isinstance(batch, Mapping) else dict(enumerate(batch if isinstance(batch, tuple) else (batch,)))
    for name, part in parts.items():
        if isinstance(part, Mapping) or (
            isinstance(part, list | tuple) and any(hasattr(item, "detach") for item in part)
        ):
            message = f"field {name!r} of a batch is a {type(part).__name__} of tensors"
            fix = 'let a batch be a flat tuple or dict of tensors; for Hugging Face, call dataset.with_format("torch")'
            raise LocalError(message, field="data", fix=fix)
    sizes = {name: len(part) for name, part in parts.items() if getattr(part, "ndim", 0)}
    if len(set(sizes.values())) > 1:
        message = shortened(f"the fields of a batch differ in their first dimension: {sizes}", 200)
        raise LocalError(
            message,
            field="data",
            fix="put the batch dimension first in all of them, as pad_sequence(batch_first=True) does",
        )
    return columns_of(batch)


def loader_columns(loader: Any) -> Columns:
    """Read one epoch as examples of a single shape, since validation and prediction each have only one graph."""
    order: list[Any] | None = []
    with open_spool(ragged=True) as spool:
        for indices, batch in WatchedLoader(loader):
            spool.add(batch)
            if indices is None or order is None or spool.rows * spool.row_bytes > EXAMPLE_MAX_BYTES:
                order = None
            else:
                order += indices
        if not spool.ragged:
            return spool.columns()
    if order is None:
        message = "has batches of different shapes, and they cannot all be collated as one"
        raise LocalError(message, field="data", fix=_PADDING_FIX)
    # only the user's collate function knows the pad value and the side
    all_examples = batch_columns(next(iter(with_batches(loader, [order]))))
    return replace(
        all_examples, notes=("for validation and prediction, collate_fn pads all examples to the longest one",)
    )
