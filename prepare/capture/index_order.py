"""Makes torch's random numbers independent of a tensor's layout, so that a graph can be compared with its source.

Torch fills a tensor in the order of its memory. A graph may lay a value out differently from the user's code, as a
batch norm does with a channels-last image, and would then meet another dropout mask. Nodes draw in index order.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode

from .placeholders import has_values

_ELEMENTWISE = frozenset(
    ("alpha_dropout", "alpha_dropout_", "bernoulli_", "dropout", "dropout_", "exponential_", "normal_", "rand_like",
     "randint_like", "randn_like", "uniform_")
)  # fmt: skip


def call_in_index_order(func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Call `func` so that it draws random numbers in index order. The result keeps its usual memory layout."""
    name = str(getattr(func, "__name__", "")).partition(".")[0]
    x = args[0] if args else None
    if name not in _ELEMENTWISE or not isinstance(x, Tensor) or not has_values(x):
        return func(*args, **kwargs)
    if x.layout != torch.strided or x.is_contiguous():
        return func(*args, **kwargs)
    copy = x.contiguous()
    version = copy._version
    result = func(copy, *args[1:], **kwargs)
    if result is copy:
        return x if copy._version == version else x.copy_(copy)
    keeps_layout = result.shape == x.shape and kwargs.get("memory_format") in (None, torch.preserve_format)
    return torch.empty_like(x, dtype=result.dtype).copy_(result) if keeps_layout else result


class InIndexOrder(TorchFunctionMode):
    """A mode that routes every PyTorch call through `call_in_index_order`."""

    def __torch_function__(
        self, func: Any, types: Sequence[type], args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        return call_in_index_order(func, args, kwargs or {})
