"""Speeds up bf16 matrix products on CPUs without bf16 instructions, where float32 is about ten times faster.

There a product converts its operands, multiplies in float32 and rounds the result, as tensor cores do. Under the hooks
of `stored_weights`, autograd keeps the bf16 originals and not the float32 copies.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import cache
from typing import Any

import torch
from torch import Tensor
from torch.autograd.graph import saved_tensors_hooks

from .dataflow import family_of, is_product, result_specs
from .document import GraphNode
from .stored_weights import StoredWeight, mark_converted, pack, source_of, unpack

Function = Callable[..., Any]


@cache
def has_fast_bf16(device: torch.device) -> bool:
    """Return whether PyTorch has optimized bf16 products for this device and the pinned instruction set."""
    if device.type != "cpu":
        return True
    lacks_instructions = torch.cpu._is_avx512_supported() and not torch.cpu._is_avx512_bf16_supported()
    if lacks_instructions or os.environ.get("ONEDNN_MAX_CPU_ISA") == "AVX512_CORE":
        return False  # oneDNN would emulate bf16, at a third of the speed of float32.
    return bool(torch.backends.mkldnn.is_available() and torch.ops.mkldnn._is_mkldnn_bf16_supported())  # type: ignore[no-untyped-call]


def needs_upcast(node: GraphNode, device: torch.device) -> bool:
    """Return whether `node` is a slow bf16 product on `device`. Fused attention is fast enough everywhere."""
    if not is_product(node) or family_of(node) == "attention":
        return False
    return any(form.dtype == "bfloat16" for form in result_specs(node)) and not has_fast_bf16(device)


def upcast(function: Function) -> Function:
    """Wrap a bf16 operator to compute in float32 and round once. The caller must install the saved-tensor hooks."""

    def run(*args: Any, out: Tensor | None = None, **kwargs: Any) -> Any:
        result = function(*_to_float32(args), **{key: _to_float32(value) for key, value in kwargs.items()})
        return _to_bfloat16(result) if out is None else out.resize_(result.shape).copy_(result)

    return run


def through_float32(function: Function) -> Function:
    """Wrap `function` like `upcast` and install the saved-tensor hooks too, for use outside a graph."""

    def run(*args: Any, **kwargs: Any) -> Any:
        with saved_tensors_hooks(pack, unpack):
            return upcast(function)(*args, **kwargs)

    return run


def _to_float32(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return [_to_float32(item) for item in value]
    if isinstance(value, Tensor) and value.dtype == torch.bfloat16:
        return mark_converted(value.float(), StoredWeight(source_of(value) or value.detach(), torch.float32))
    return value


def _to_bfloat16(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return tuple(map(_to_bfloat16, value))
    return value.bfloat16() if isinstance(value, Tensor) else value
