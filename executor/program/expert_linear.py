"""A linear layer of a mixture of experts: each row is multiplied with the weight of its own expert only.

Rows are sorted by expert, so there is one product for each expert in use, and no weight is copied for a row. ATen's
`_grouped_mm` does the products too, but leaves rows uninitialized when it gets false offsets, and cannot be traced in
float32.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from .upcasting import has_fast_bf16


def expert_linear(input: Tensor, weight: Tensor, experts: Tensor) -> Tensor:
    """`weight[experts[row]] @ input[row]` for each row, in the type of `input`. The result of a row whose number is no
    expert is NaN. The host waits for the device, to learn how many rows each expert has."""
    result: Tensor = _ExpertFunction.apply(input, weight, experts)  # type: ignore[no-untyped-call]
    return result


def shapes_only(input: Tensor, weight: Tensor, experts: Tensor) -> Tensor:
    """For fake tensors: a result of the right form that depends on the same operands."""
    return input @ weight[0].T.to(input.dtype)


class _ExpertFunction(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, input: Tensor, weight: Tensor, experts: Tensor) -> Tensor:
        numbers, order = experts.sort(stable=True)
        bounds = torch.searchsorted(numbers, torch.arange(len(weight) + 1, device=experts.device)).cpu()
        # saved with the order: recomputed under a juror's perturbation, a row may go to another expert
        ctx.save_for_backward(input if ctx.needs_input_grad[1] else None, weight, order, bounds)
        return _products(input, weight.mT, order, bounds.tolist())

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, outer: Tensor) -> tuple[Tensor | None, Tensor | None, None]:
        input, weight, order, saved_bounds = ctx.saved_tensors
        bounds = saved_bounds.tolist()
        of_input = _products(outer, weight, order, bounds) if ctx.needs_input_grad[0] else None
        of_weight = None
        if input is not None:
            of_weight = torch.zeros_like(weight)
            for expert, rows in _groups(bounds):
                of_weight[expert] = _product(outer[order[rows]].T, input[order[rows]])
        return of_input, of_weight, None


def _products(rows: Tensor, matrices: Tensor, order: Tensor, bounds: Sequence[int]) -> Tensor:
    rows, result = rows.index_select(0, order), rows.new_full((len(rows), matrices.shape[2]), torch.nan)
    for expert, group in _groups(bounds):
        result[group] = _product(rows[group], matrices[expert])
    return result.index_select(0, order.argsort())


def _groups(bounds: Sequence[int]) -> Iterator[tuple[int, slice]]:
    """Each expert in use, with its part of the sorted rows."""
    return ((at, slice(bounds[at], bounds[at + 1])) for at in range(len(bounds) - 1) if bounds[at] < bounds[at + 1])


def _product(left: Tensor, right: Tensor) -> Tensor:
    right = right.to(left.dtype)
    if left.dtype == torch.bfloat16 and not has_fast_bf16(left.device):
        return (left.float() @ right.float()).bfloat16()
    return left @ right
