"""Runs a backward pass without importing SymPy.

`torch.autograd.grad` imports it to compare two shapes, which would take half a second in every single-use worker.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor
from torch.autograd.graph import _engine_run_backward


def backward(output: Tensor, inputs: Sequence[Tensor], grad_output: Tensor) -> list[Tensor]:
    """Return `torch.autograd.grad(output, inputs, grad_output, materialize_grads=True)`."""
    if grad_output.shape != output.shape:  # The engine would sum over a broadcast dimension.
        raise RuntimeError(f"an output of shape {list(output.shape)} has a gradient of shape {list(grad_output.shape)}")
    gradients: Sequence[Tensor | None] = _engine_run_backward(
        (output,),
        grad_tensors=(grad_output,),
        keep_graph=False,
        create_graph=False,
        inputs=tuple(inputs),
        allow_unreachable=True,
        accumulate_grad=False,
    )
    pairs = zip(inputs, gradients, strict=True)
    return [torch.zeros_like(tensor) if gradient is None else gradient for tensor, gradient in pairs]
