"""Computes the frozen linear layers of a CPU's training step with oneDNN, for the instruction set `avx512-onednn`.

PyTorch multiplies float32 matrices with MKL, which uses AVX-512 only on Intel's CPUs. oneDNN uses it everywhere, and is
twice as fast on AMD's Zen 5. But it compiles a kernel for each shape, which takes about a millisecond and a megabyte
that it never frees. So it gets only the large products with frozen weights, of a job that has few such shapes. That
choice follows from the graph alone, so a replay gives the same bits.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from .dataflow import Dataflow, operands
from .document import Graph

MULTIPLICATIONS_MIN = 2**22
"""A smaller product gains less than the call costs."""
SHAPES_MAX = 32
"""The most shapes of products in all of a job's graphs. Each needs two kernels."""


def onednn_nodes(graph: Graph, flow: Dataflow, frozen: Collection[int], graph_count: int) -> set[int]:
    """Return the slots of the nodes for `frozen_linear`, in one of a job's `graph_count` training graphs."""
    shapes = {}
    for slot, node in enumerate(graph.nodes, flow.first):
        if node.operation != "linear.default" or node.named or node.result is None:
            continue
        _, *parameters = operands(node)
        weight = flow.forms[parameters[0]] if parameters and all(index in frozen for index in parameters) else None
        if weight is not None and math.prod((*node.result.shape[:-1], *weight.shape)) >= MULTIPLICATIONS_MIN:
            shapes[slot] = node.result.shape, weight.shape, len(parameters)
    return set(shapes) if graph_count * len(set(shapes.values())) <= SHAPES_MAX else set()


def frozen_linear(x: Tensor, weight: Tensor, bias: Tensor | None = None) -> Tensor:
    """Return `linear(x, weight, bias)`, with a gradient only for `x`.

    PyTorch's operator takes over for unusual operands, whose errors it reports, and where oneDNN is switched off.
    """
    is_usual = (
        weight.dim() == 2
        and x.shape[-1:] == weight.shape[1:]
        and (bias is None or bias.shape == weight.shape[:1])
        and all(tensor is None or tensor.dtype == torch.float32 for tensor in (x, weight, bias))
    )
    if not is_usual or not torch._C._get_mkldnn_enabled():
        return torch.nn.functional.linear(x, weight, bias)
    function: Any = _FrozenLinear
    rows: Tensor = function.apply(x.reshape(-1, weight.shape[1]), weight, bias)
    return rows.view(*x.shape[:-1], len(weight))


class _FrozenLinear(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, rows: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        ctx.save_for_backward(weight)
        return _product(rows, weight, bias)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor, None, None]:
        (weight,) = ctx.saved_tensors
        return _product(gradient, weight.T, None), None, None


def _product(rows: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
    """Return `rows @ weight.T + bias`. oneDNN reads the weight in place, also if it is transposed."""
    result: Tensor = torch.ops.mkldnn._linear_pointwise(rows.contiguous(), weight, bias, "none", [], "")
    return result
