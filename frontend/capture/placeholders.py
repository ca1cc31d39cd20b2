"""Frozen weights of which only dtype and shape are on this machine.

A placeholder says that it is on the CPU, not on the meta device, so libraries such as peft put real adapter weights
beside it. It can be copied and cast. Every computation with it and every write to it raises, so it can never stand for
other numbers than those at its source.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import torch
from torch import Tensor, nn
from torch._subclasses.fake_tensor import FakeTensor

from ...protocol.errors import LocalError

_aten = torch.ops.aten
_COPIES = (_aten.detach.default, _aten.alias.default, _aten.clone.default)
_FLOATS = (torch.float32, torch.bfloat16, torch.float16)
_WEIGHTS_FOLLOW = ContextVar("weights_follow", default=False)


class NeedsWeights(LocalError):
    """A model cannot be captured from its shapes, and perhaps can with its weights."""


class Placeholder(Tensor):
    """A tensor without memory. `source` says where its numbers are, and `stored` in which dtype."""

    source: object
    stored: torch.dtype
    __torch_function__ = torch._C._disabled_torch_function_impl  # type: ignore[assignment]

    @staticmethod
    def __new__(cls: Any, shape: Sequence[int], dtype: torch.dtype, source: object, stored: torch.dtype) -> Any:
        tensor: Any = Tensor._make_wrapper_subclass(cls, tuple(shape), dtype=dtype, device=torch.device("cpu"))
        tensor.source = source
        tensor.stored = stored
        return tensor

    def __repr__(self, *, tensor_contents: object = None) -> str:  # type: ignore[override]
        return f"Placeholder({self.source}, shape={list(self.shape)}, dtype={self.dtype})"

    @property
    def data(self) -> Tensor:
        """As of any tensor. Assigning other numbers raises: PyTorch would keep treating the tensor as a placeholder."""
        return self.detach()

    @data.setter
    def data(self, value: Tensor) -> None:
        if not isinstance(value, Placeholder) or value.source is not self.source:
            raise self._refusal("assigning to .data")
        Tensor.data.__set__(self, value)  # type: ignore[attr-defined]

    @classmethod
    def __torch_dispatch__(cls, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:  # type: ignore[override]
        first = next(one for one in torch.utils._pytree.tree_leaves((args, kwargs)) if isinstance(one, Placeholder))
        dtype = (kwargs or {}).get("dtype") or first.dtype
        device = (kwargs or {}).get("device") or first.device
        # nodes cast once, from the stored dtype: a cast after one that has rounded would give other numbers
        exact = dtype == first.dtype or (dtype in _FLOATS and first.dtype in (first.stored, torch.float32))
        if func in _COPIES or (func is _aten._to_copy.default and exact and device.type == "cpu"):
            return Placeholder(first.shape, dtype, first.source, first.stored)
        raise first._refusal(func.__name__.partition(".")[0])

    def _refusal(self, what: str) -> LocalError:
        fix = "to use or change this weight here, name it in from_hub(..., load=[...]), or use from_pretrained"
        return NeedsWeights(f"{what} needs the values of {self.source}, which are on the hub", field="model", fix=fix)


def has_numbers(tensor: Tensor) -> bool:
    """False for a placeholder, for the fake tensor that stands for it in a capture, and for results of it."""
    return not isinstance(tensor, Placeholder | FakeTensor)


def is_shapes_only(module: nn.Module) -> bool:
    """Whether some of its weights are not on this machine."""
    return not all(map(has_numbers, module.parameters()))


@contextmanager
def weights_follow() -> Iterator[None]:
    """For a check of a job that will be captured again with its weights: nothing is refused for their absence."""
    token = _WEIGHTS_FOLLOW.set(True)
    try:
        yield
    finally:
        _WEIGHTS_FOLLOW.reset(token)


def stays_shapes_only(module: nn.Module) -> bool:
    """Whether it will never run on this machine."""
    return not _WEIGHTS_FOLLOW.get() and is_shapes_only(module)
