"""bf16 products on CPUs without bf16 instructions, where they are some ten times slower than in float32.

There a product converts its operands, multiplies in float32 and rounds the result, as tensor cores do. Under the hooks
of `stored_weights`, autograd keeps the bf16 originals and not the float32 copies.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import torch
from torch import Tensor
from torch.autograd.graph import saved_tensors_hooks

from .dataflow import family_of, is_product, result_forms
from .document import GraphNode
from .stored_weights import StoredWeight, mark_converted, pack, source_of, unpack

Function = Callable[..., Any]


@cache
def has_fast_bf16(device: torch.device) -> bool:
    """Whether PyTorch has optimized bf16 products for this device and the instruction set that it is pinned to."""
    if device.type != "cpu":
        return True
    return bool(torch.backends.mkldnn.is_available() and torch.ops.mkldnn._is_mkldnn_bf16_supported())  # type: ignore[no-untyped-call]


def needs_upcast(node: GraphNode, device: torch.device) -> bool:
    """Whether it is a slow bf16 product on this device. The fused attention kernel is quick enough everywhere."""
    if not is_product(node) or family_of(node) == "attention":
        return False
    return any(form.dtype == "bfloat16" for form in result_forms(node)) and not has_fast_bf16(device)


def upcast(function: Function) -> Function:
    """`function` of bf16 tensors, computed in float32 and rounded to bf16 once. The caller installs the hooks."""

    def run(*args: Any, **named: Any) -> Any:
        return _rounded(function(*_widened(args), **{key: _widened(value) for key, value in named.items()}))

    return run


def through_float32(function: Function) -> Function:
    """`upcast` with the hooks, for use outside a graph."""

    def run(*args: Any, **named: Any) -> Any:
        with saved_tensors_hooks(pack, unpack):
            return upcast(function)(*args, **named)

    return run


def _widened(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return [_widened(one) for one in value]
    if isinstance(value, Tensor) and value.dtype == torch.bfloat16:
        return mark_converted(value.float(), StoredWeight(source_of(value) or value.detach(), torch.float32))
    return value


def _rounded(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return tuple(map(_rounded, value))
    return value.bfloat16() if isinstance(value, Tensor) else value
