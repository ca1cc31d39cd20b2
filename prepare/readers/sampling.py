"""Splits a validation set off a DataLoader at its sampler, so that no example is in both sets."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

import numpy as np

from ...executor.data.columns import split_rows
from ...executor.data.tensors import Array
from ...protocol.errors import LocalError
from .loaders import row_numbers, with_batches

_VALIDATION_BATCH_SIZE = 64


@dataclass(frozen=True, slots=True)
class _FilteredSampler:
    """A sampler that skips the validation examples."""

    sampler: Iterable[int]
    is_validation: Array

    def __iter__(self) -> Iterator[int]:
        return (index for index in self.sampler if not self.is_validation[index])


@dataclass(frozen=True, slots=True)
class _FlattenedSampler:
    """The indices of a batch sampler, as a sampler."""

    batches: Iterable[Sequence[int]]

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable(self.batches)


def is_plain(batch_sampler: Any) -> bool:
    """Return whether this is PyTorch's standard `BatchSampler`, which only groups a sampler's indices."""
    from torch.utils.data import BatchSampler

    return type(batch_sampler) is BatchSampler


def with_batch_size(loader: Any, batch_size: int) -> Any:
    """Return a copy of the loader with the same order of examples and a different batch size."""
    from torch.utils.data import BatchSampler

    batch_sampler = loader.batch_sampler
    sampler, drop_last = (
        (batch_sampler.sampler, batch_sampler.drop_last)
        if is_plain(batch_sampler)
        else (_FlattenedSampler(batch_sampler), False)
    )
    return with_batches(loader, BatchSampler(sampler, batch_size, drop_last))


def split_loader(loader: Any, share: float, groups_of: Callable[[Any, Array | None], Array | None]) -> tuple[Any, Any]:
    """Return a training loader, and a validation loader with the fraction `share` of the drawable examples.

    `groups_of` gets a loader of those examples and their `origins_of`, and numbers them so that duplicates are equal.
    It returns None if there are no others than those with one origin. The loader's batch sampler must be plain.
    """
    from torch.utils.data import BatchSampler

    batch_sampler = loader.batch_sampler
    length = len(loader.dataset)
    drawable = _drawable(batch_sampler.sampler, length)
    origins = origins_of(loader.dataset)
    drawable_origins = None if origins is None else origins[drawable]
    all_batches = BatchSampler(drawable.tolist(), _VALIDATION_BATCH_SIZE, drop_last=False)
    groups = groups_of(with_batches(loader, all_batches), drawable_origins)
    validation_rows = drawable[
        split_rows(len(drawable), share, groups=drawable_origins if groups is None else groups)[1]
    ]
    is_validation = np.zeros(length, bool)
    is_validation[validation_rows] = True
    if origins is not None:
        is_validation = np.isin(origins, origins[validation_rows])
    sampler = _sampler_without(batch_sampler.sampler, is_validation, 1 - len(validation_rows) / len(drawable))
    batches = BatchSampler(sampler, batch_sampler.batch_size, batch_sampler.drop_last)
    validation_batches = BatchSampler(np.sort(validation_rows).tolist(), _VALIDATION_BATCH_SIZE, drop_last=False)
    return with_batches(loader, batches), with_batches(loader, validation_batches)


def origins_of(dataset: Any) -> Array | None:
    """Return an id per example that is equal for duplicates made by `Subset` or `ConcatDataset`, or None if none."""
    from torch.utils.data import ConcatDataset, Subset

    starts: dict[int, int] = {}

    def ids_of(source: Any) -> Array:
        if isinstance(source, Subset):
            return ids_of(source.dataset)[np.asarray(source.indices, np.int64)]
        if isinstance(source, ConcatDataset):
            return np.concatenate([ids_of(part) for part in source.datasets])
        return starts.setdefault(id(source), len(starts) << 32) + np.arange(len(source))

    if not isinstance(dataset, Subset | ConcatDataset):
        return None
    ids = ids_of(dataset)
    return ids if len(np.unique(ids)) < len(ids) else None


def _drawable(sampler: Any, length: int) -> Array:
    """Return the sorted indices that a sampler can draw. A custom sampler is run for one epoch to find them."""
    from torch.utils.data import RandomSampler, SequentialSampler, WeightedRandomSampler

    if type(sampler) in (RandomSampler, SequentialSampler):
        return np.arange(min(length, len(sampler.data_source)))
    if type(sampler) is WeightedRandomSampler:
        return np.flatnonzero(sampler.weights.cpu().numpy()[:length])
    if (rows := row_numbers(list(sampler), length)) is None:
        message = "cannot be a fraction, since the DataLoader's sampler does not yield row indices"
        raise LocalError(message, field="validation", fix="pass validation=0, or a separate DataLoader for validation")
    return np.unique(rows)


def _sampler_without(sampler: Any, is_validation: Array, kept_share: float) -> Iterable[int]:
    """Return a sampler that excludes the validation examples.

    Samplers with a fixed number of draws get zero weights instead of a filter, so that all epochs have equally many
    batches.
    """
    import torch
    from torch.utils.data import RandomSampler, WeightedRandomSampler

    if type(sampler) is RandomSampler and (sampler.replacement or len(sampler) < len(is_validation)):
        sampler = WeightedRandomSampler(
            [1.0] * len(is_validation), len(sampler), sampler.replacement, sampler.generator
        )
    if type(sampler) is not WeightedRandomSampler:
        return _FilteredSampler(sampler, is_validation)
    new_sampler = copy.copy(sampler)
    new_sampler.weights = sampler.weights.cpu()[: len(is_validation)] * torch.from_numpy(
        ~is_validation[: len(sampler.weights)]
    )
    new_sampler.num_samples = max(1, round(sampler.num_samples * kept_share))
    return new_sampler
