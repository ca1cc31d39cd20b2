"""Float32 arithmetic on bf16 tensors, without keeping float32 copies of them for the backward pass.

Two cases need it. A CPU without bf16 instructions multiplies bf16 matrices some ten times slower than float32, so
there a product converts its operands, multiplies in float32 and rounds the result, as tensor cores do. And a juror's
float32 gradient converts each frozen bf16 weight where it is used. Autograd would save all those copies; here it saves
the bf16 original, and converts it again in the backward pass.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import torch
from torch import Tensor
from torch.autograd.graph import saved_tensors_hooks

from .dataflow import Dataflow, family_of, is_product, operands, result_forms
from .document import Document, Graph

Function = Callable[..., Any]
Adapter = Callable[[Function], Function]
_ORIGINAL = "_bf16_original"  # attribute of a float32 copy


@cache
def has_fast_bf16(device: torch.device) -> bool:
    """Whether PyTorch has optimized bf16 products for this device and the instruction set that it is pinned to."""
    if device.type != "cpu":
        return True
    return bool(torch.backends.mkldnn.is_available() and torch.ops.mkldnn._is_mkldnn_bf16_supported())  # type: ignore[no-untyped-call]


def adapters(document: Document, graph: Graph, device: torch.device) -> dict[int, Adapter]:
    """By the place of a node, what wraps its function on this device. Empty for a graph without bf16."""
    flow, found = Dataflow(document.tensors, graph), dict[int, Adapter]()
    copies: set[int] = set()  # of frozen bf16 weights
    for place, node in enumerate(graph.nodes):
        read = operands(node)
        if node.operation == "_to_copy.default" and read and flow.is_weight(read[0]):
            if (flow.dtype(read[0]), flow.dtype(flow.first + place)) == ("bfloat16", "float32"):
                copies.add(flow.first + place)
                found[place] = _remembering
        elif is_product(node) and any(form.dtype == "bfloat16" for form in result_forms(node)):
            # the fused attention kernel is quick enough everywhere
            if not has_fast_bf16(device) and family_of(node) != "attention":
                found[place] = through_float32
        elif is_product(node) and any(flow.owners[slot] in copies for slot in read):
            found[place] = _saving_originals
    return found


def through_float32(function: Function) -> Function:
    """`function` of bf16 tensors, computed in float32 and rounded to bf16 once."""
    saving = _saving_originals(function)

    def run(*args: Any, **named: Any) -> Any:
        return _rounded(saving(*_upcast(args), **{key: _upcast(value) for key, value in named.items()}))

    return run


def _upcast(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return [_upcast(one) for one in value]
    if isinstance(value, Tensor) and value.dtype == torch.bfloat16:
        return _remember(value.float(), value)
    return value


def _rounded(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return tuple(map(_rounded, value))
    return value.bfloat16() if isinstance(value, Tensor) else value


def _remember(copy: Tensor, original: Tensor) -> Tensor:
    setattr(copy, _ORIGINAL, original.detach())
    return copy


def _remembering(cast: Function) -> Function:
    return lambda original, **named: _remember(cast(original, **named), original)


def _saving_originals(function: Function) -> Function:
    def run(*args: Any, **named: Any) -> Any:
        with saved_tensors_hooks(_pack, _unpack):
            return function(*args, **named)

    return run


_Saved = tuple[Tensor, int, tuple[Any, Any, Any] | None]
"""A tensor, its version, and where the saved view lies in its float32 copy if it stands for one."""


def _pack(saved: Tensor) -> _Saved:
    original: Tensor | None = getattr(saved if saved._base is None else saved._base, _ORIGINAL, None)
    if original is None or saved._version:
        return saved.detach(), saved._version, None
    return original, original._version, (saved.shape, saved.stride(), saved.storage_offset())


def _unpack(packed: _Saved) -> Tensor:
    tensor, version, view = packed
    if tensor._version != version:  # autograd leaves this check to whoever installs hooks
        raise RuntimeError("a tensor needed for the gradient has been modified by an inplace operation")
    return tensor if view is None else tensor.float().as_strided(*view)
