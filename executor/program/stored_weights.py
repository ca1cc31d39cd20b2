"""Frozen weights that stay in the type they are stored in, and are converted only while an operator uses them.

A graph may compute in float32 with weights that are stored in bf16 or NF4. Autograd would keep every converted copy
until the backward pass. `pack` and `unpack` are hooks that keep the stored form instead, and convert it again there.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from .nf4 import Nf4Weight

_SOURCE = "_stored_weight"  # attribute of a converted copy


@dataclass(frozen=True, slots=True)
class StoredWeight:
    """Stands for `source` converted to `dtype`."""

    source: Tensor | Nf4Weight | StoredWeight
    dtype: torch.dtype

    @property
    def shape(self) -> torch.Size:
        """As of a tensor."""
        return self.source.shape

    def materialize(self) -> Tensor:
        """A new tensor with its numbers, for which `pack` keeps only this object."""
        source = self.source
        if isinstance(source, Nf4Weight):
            copy = source.dequantize()
        else:
            source = source.materialize() if isinstance(source, StoredWeight) else source
            # a write, which a juror's perturbation leaves alone: every machine converts alike
            copy = torch.empty_like(source, dtype=self.dtype).copy_(source)
        return mark_converted(copy.data, self)  # `data` is neither a view nor written to, as far as autograd knows


Weight = Tensor | StoredWeight


def mark_converted(copy: Tensor, weight: StoredWeight) -> Tensor:
    """Note that `copy` holds the numbers of `weight`, and return it."""
    setattr(copy, _SOURCE, weight)
    return copy


def source_of(tensor: Tensor) -> StoredWeight | None:
    """What a converted copy was made of, unless it was written to since."""
    return None if tensor._version else getattr(tensor, _SOURCE, None)


def before_widening(weight: Weight) -> Weight:
    """The same numbers in the type that they are stored in, where only a conversion to float32 is pending."""
    if isinstance(weight, StoredWeight) and isinstance(weight.source, Tensor) and weight.dtype == torch.float32:
        return weight.source
    return weight


def deferred_cast(weight: Weight, *, dtype: torch.dtype) -> Weight:
    """A frozen weight in another floating-point type. Nothing is computed yet."""
    weight = before_widening(weight)
    return weight if weight.dtype == dtype else StoredWeight(weight, dtype)


def materialized(value: Any) -> Any:
    """An argument with tensors in the place of stored weights."""
    if type(value) is list:
        return [materialized(one) for one in value]
    return value.materialize() if type(value) is StoredWeight else value


def embedding(weight: Weight, *args: Any, **named: Any) -> Tensor:
    """Converts the rows that it looks up, and not the whole table."""
    if isinstance(weight, StoredWeight) and not isinstance(weight.source, Nf4Weight):
        return embedding(weight.source, *args, **named).to(weight.dtype)
    rows: Tensor = torch.ops.aten.embedding.default(materialized(weight), *materialized(list(args)), **named)
    return rows


Packed = Callable[[], Tensor]


def pack(saved: Tensor) -> Packed:
    """What autograd keeps in the place of a tensor that it saves for the backward pass."""
    weight = source_of(saved if saved._base is None else saved._base)
    if weight is None:
        kept = saved.detach()
        return _checked(kept, lambda: kept)
    view = saved.shape, saved.stride(), saved.storage_offset()
    convert: Packed = lambda: weight.materialize().as_strided(*view)  # noqa: E731
    return _checked(weight.source, convert) if isinstance(weight.source, Tensor) else convert


def unpack(packed: Packed) -> Tensor:
    """The tensor that was saved."""
    return packed()


def _checked(tensor: Tensor, give: Packed) -> Packed:
    """Autograd leaves its check for later writes to whoever installs hooks."""
    version = tensor._version

    def checked() -> Tensor:
        if tensor._version != version:
            raise RuntimeError("a tensor needed for the gradient has been modified by an inplace operation")
        return give()

    return checked
