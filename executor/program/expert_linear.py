"""A linear layer of a mixture of experts: each row is multiplied with the weight of its own expert only.

Rows are sorted by expert, so there is one product for each expert in use, and no weight is copied for a row. ATen's
`_grouped_mm` does the products too, but leaves rows uninitialized when it gets wrong offsets, and cannot be traced in
float32.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from .stored_weights import Weight, deferred_transpose
from .upcasting import has_fast_bf16


def expert_linear(input: Tensor, weight: Weight, experts: Tensor) -> Tensor:
    """Compute `weight[experts[row]] @ input[row]` for each row, in the dtype of `input`.

    A row with an invalid expert index gives NaN. This synchronizes with the device to count each expert's rows.
    A quantized weight is dequantized one expert at a time, in both passes.
    """
    result: Tensor = _ExpertFunction.apply(input, weight, experts)  # type: ignore[no-untyped-call]
    return result


def shapes_only(input: Tensor, weight: Tensor, experts: Tensor) -> Tensor:
    """Return a result with the right shape, dtype and dependencies, for tracing with fake tensors."""
    return input @ weight[0].T.to(input.dtype)


class _ExpertFunction(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, input: Tensor, weight: Weight, experts: Tensor) -> Tensor:
        sorted_experts, order = experts.sort(stable=True)
        bounds = torch.searchsorted(sorted_experts, torch.arange(weight.shape[0] + 1, device=experts.device)).cpu()
        tensor, ctx.stored_weight = (weight, None) if isinstance(weight, Tensor) else (None, weight)
        # Save the bounds with the order, since a perturbed recomputation may route a row to another expert.
        ctx.save_for_backward(input if ctx.needs_input_grad[1] else None, tensor, order, bounds)
        return _products(input, deferred_transpose(weight), order, bounds.tolist())

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad_output: Tensor) -> tuple[Tensor | None, Tensor | None, None]:
        input, tensor, order, saved_bounds = ctx.saved_tensors
        weight = ctx.stored_weight or tensor
        bounds = saved_bounds.tolist()
        grad_input = _products(grad_output, weight, order, bounds) if ctx.needs_input_grad[0] else None
        grad_weight = None
        if input is not None:
            grad_weight = torch.zeros_like(weight)
            for expert, rows in _groups(bounds):
                grad_weight[expert] = _product(grad_output[order[rows]].T, input[order[rows]])
        return grad_input, grad_weight, None


def _products(rows: Tensor, matrices: Weight, order: Tensor, bounds: Sequence[int]) -> Tensor:
    rows = rows.index_select(0, order)
    result = rows.new_full((len(rows), matrices.shape[2]), torch.nan)
    for expert, group in _groups(bounds):
        matrix = matrices[expert] if isinstance(matrices, Tensor) else matrices.expert(expert).materialize()
        result[group] = _product(rows[group], matrix)
    return result.index_select(0, order.argsort())


def _groups(bounds: Sequence[int]) -> Iterator[tuple[int, slice]]:
    """Yield each used expert with its slice of the sorted rows."""
    return (
        (expert, slice(bounds[expert], bounds[expert + 1]))
        for expert in range(len(bounds) - 1)
        if bounds[expert] < bounds[expert + 1]
    )


def _product(left: Tensor, right: Tensor) -> Tensor:
    right = right.to(left.dtype)
    if left.dtype == torch.bfloat16 and not has_fast_bf16(left.device):
        return (left.float() @ right.float()).bfloat16()
    return left @ right
