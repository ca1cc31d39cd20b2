"""Holds examples out of a DataLoader before its sampler draws, so that none is both trained on and validated with."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any

import numpy as np

from ...executor.data.columns import split_rows
from ...executor.data.tensors import Array
from ...protocol.errors import LocalError
from .loaders import row_numbers, with_batches

_HELD_OUT_BATCH = 64


@dataclass(frozen=True, slots=True)
class _Without:
    """A sampler, or the indices of a batch sampler, without some examples."""

    batches: Iterable[Sequence[int]]
    held: Array  # bool, for each example of the dataset

    def __iter__(self) -> Iterator[list[int]]:
        """Batches of the same sizes, as long as the remaining examples last."""
        drawn = [list(batch) for batch in self.batches]
        kept = (index for index in chain.from_iterable(drawn) if not self.held[index])
        return filter(None, (list(islice(kept, len(batch))) for batch in drawn))


@dataclass(frozen=True, slots=True)
class _Filtered:
    """A sampler without some examples."""

    sampler: Iterable[int]
    held: Array

    def __iter__(self) -> Iterator[int]:
        return (index for index in self.sampler if not self.held[index])


@dataclass(frozen=True, slots=True)
class _Flattened:
    """The indices of a batch sampler, as a sampler."""

    batches: Iterable[Sequence[int]]

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable(self.batches)


def is_plain(batch_sampler: Any) -> bool:
    """Whether it only cuts what a sampler draws into batches of one size."""
    from torch.utils.data import BatchSampler

    return type(batch_sampler) is BatchSampler


def with_batch_size(loader: Any, batch_size: int) -> Any:
    """The same examples in the same order, in batches of another size."""
    from torch.utils.data import BatchSampler

    own = loader.batch_sampler
    sampler, drop_last = (own.sampler, own.drop_last) if is_plain(own) else (_Flattened(own), False)
    return with_batches(loader, BatchSampler(sampler, batch_size, drop_last))


def split_loader(loader: Any, share: float) -> tuple[Any, Any]:
    """A loader to train with, and one for a share of the examples that `loader` can draw."""
    from torch.utils.data import BatchSampler

    own = loader.batch_sampler
    length = len(loader.dataset)
    drawable = _drawable(own, length)
    origins = origins_of(loader.dataset)
    held_rows = drawable[split_rows(len(drawable), share, groups=None if origins is None else origins[drawable])[1]]
    held = np.zeros(length, bool)
    held[held_rows] = True
    if origins is not None:
        held = np.isin(origins, origins[held_rows])
    batches: Iterable[Sequence[int]] = _Without(own, held)
    if is_plain(own):
        sampler = _sampler_without(own.sampler, held, 1 - len(held_rows) / len(drawable))
        batches = BatchSampler(sampler, own.batch_size, own.drop_last)
    held_batches = BatchSampler(np.sort(held_rows).tolist(), _HELD_OUT_BATCH, drop_last=False)
    return with_batches(loader, batches), with_batches(loader, held_batches)


def origins_of(dataset: Any) -> Array | None:
    """A number for each example that is equal for copies of one example, if `Subset` or `ConcatDataset` repeats any."""
    from torch.utils.data import ConcatDataset, Subset

    starts: dict[int, int] = {}

    def numbered(one: Any) -> Array:
        if isinstance(one, Subset):
            return numbered(one.dataset)[np.asarray(one.indices, np.int64)]
        if isinstance(one, ConcatDataset):
            return np.concatenate([numbered(part) for part in one.datasets])
        return starts.setdefault(id(one), len(starts) << 32) + np.arange(len(one))

    if not isinstance(dataset, Subset | ConcatDataset):
        return None
    numbers = numbered(dataset)
    return numbers if len(np.unique(numbers)) < len(numbers) else None


def _drawable(batch_sampler: Any, length: int) -> Array:
    """The examples that can be drawn, sorted. Of an unknown sampler, those that it draws in one epoch."""
    from torch.utils.data import RandomSampler, SequentialSampler, WeightedRandomSampler

    sampler: Any = batch_sampler.sampler if is_plain(batch_sampler) else _Flattened(batch_sampler)
    if type(sampler) in (RandomSampler, SequentialSampler):
        return np.arange(min(length, len(sampler.data_source)))
    if type(sampler) is WeightedRandomSampler:
        return np.flatnonzero(sampler.weights.cpu().numpy()[:length])
    if (rows := row_numbers(list(sampler), length)) is None:
        message = "cannot be a fraction, since the DataLoader's sampler does not yield row indices"
        raise LocalError(message, field="validation", fix="pass validation=0, or a separate DataLoader for validation")
    return np.unique(rows)


def _sampler_without(sampler: Any, held: Array, kept_share: float) -> Iterable[int]:
    """Samplers that draw a fixed number of times get weights of zero, so that all epochs have as many batches."""
    import torch
    from torch.utils.data import RandomSampler, WeightedRandomSampler

    if type(sampler) is RandomSampler and (sampler.replacement or len(sampler) < len(held)):
        sampler = WeightedRandomSampler([1.0] * len(held), len(sampler), sampler.replacement, sampler.generator)
    if type(sampler) is not WeightedRandomSampler:
        return _Filtered(sampler, held)
    other = copy.copy(sampler)
    other.weights = sampler.weights.cpu()[: len(held)] * torch.from_numpy(~held[: len(sampler.weights)])
    other.num_samples = max(1, round(sampler.num_samples * kept_share))
    return other
