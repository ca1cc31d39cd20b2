"""Reimplements PyTorch functions that a captured graph cannot contain, using supported operators.

Nodes do not offer the CTC kernel, because an invalid label makes it read out of bounds. The replacement computes the
same sum over all alignments with a few operations per frame.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

import torch
from torch import Tensor
from torch.nn import functional

_LOG_ZERO = -1e30  # Stands for log(0), whose gradient would be NaN.


def ctc_loss(
    log_probs: Tensor,
    targets: Tensor,
    input_lengths: Tensor | Sequence[int],
    target_lengths: Tensor | Sequence[int],
    blank: int = 0,
    reduction: Literal["mean", "sum", "none"] = "mean",
    zero_infinity: bool = False,
) -> Tensor:
    """Compute `functional.ctc_loss` for inputs of frames × rows × classes and padded targets of rows × labels."""
    frames = torch.as_tensor(input_lengths)
    labels = torch.as_tensor(target_lengths)
    # Surround each label with blanks. A blank may be skipped between two different labels.
    path = torch.stack([torch.full_like(targets, blank), targets], -1).flatten(1)
    path = functional.pad(path, (0, 1), value=blank)
    skips = functional.pad((path[:, 2:] != path[:, :-2]) & (path[:, 2:] != blank), (2, 0))
    log_alpha = torch.where(torch.arange(path.shape[1]) < 2, log_probs[0].gather(1, path), _LOG_ZERO)
    for frame in range(1, len(log_probs)):
        from_previous = functional.pad(log_alpha[:, :-1], (1, 0), value=_LOG_ZERO)
        from_skip = torch.where(skips, functional.pad(log_alpha[:, :-2], (2, 0), value=_LOG_ZERO), _LOG_ZERO)
        next_log_alpha = torch.logaddexp(torch.logaddexp(log_alpha, from_previous), from_skip) + log_probs[
            frame
        ].gather(1, path)
        log_alpha = torch.where(frame < frames[:, None], next_log_alpha, log_alpha)
    last = 2 * labels[:, None]
    ends_on_label = torch.where(labels > 0, log_alpha.gather(1, (last - 1).clamp(min=0))[:, 0], _LOG_ZERO)
    losses = -torch.logaddexp(log_alpha.gather(1, last)[:, 0], ends_on_label)
    losses = torch.where(losses < -_LOG_ZERO / 2, losses, 0.0 if zero_infinity else torch.inf)
    if reduction == "none":
        return losses
    return losses.sum() if reduction == "sum" else (losses / labels.clamp(min=1)).mean()


def gaussian_nll_loss(
    input: Tensor,
    target: Tensor,
    var: Tensor | float,
    full: bool = False,
    eps: float = 1e-6,
    reduction: Literal["mean", "sum", "none"] = "mean",
) -> Tensor:
    """Compute `functional.gaussian_nll_loss` without its data-dependent check for negative variances."""
    variance = torch.as_tensor(var, dtype=input.dtype)
    if variance.dim() == input.dim() - 1:
        variance = variance.unsqueeze(-1)
    variance = variance + (variance.clamp(min=eps) - variance).detach()  # The gradient ignores the clamp.
    losses = 0.5 * (variance.log() + (input - target).square() / variance) + (
        0.5 * math.log(2 * math.pi) if full else 0
    )
    if reduction == "none":
        return losses
    return losses.sum() if reduction == "sum" else losses.mean()


def masked_scatter(input: Tensor, mask: Tensor, source: Tensor) -> Tensor:
    """Compute `torch.masked_scatter` as a lookup, since its own backward pass has a data-dependent shape.

    A mask that selects whole rows, as for the image tokens of a language model, needs only one index per row.
    """
    shape = torch.broadcast_shapes(input.shape, mask.shape)  # type: ignore[no-untyped-call]
    mask = mask.expand(shape)
    width = shape[-1] if mask.dim() and mask.stride(-1) == 0 else 1
    source_rows = source.numel() // max(width, 1)
    if not source_rows or not mask.numel():
        return input.expand(shape).clone()
    row_mask = mask if width == 1 else mask[..., 0]
    indices = (row_mask.reshape(-1).cumsum(0) - 1).clamp(min=0)
    table = source.reshape(-1)[: source_rows * width].view(source_rows, width)
    return torch.where(mask, table.index_select(0, indices).view(shape), input).contiguous()


def _masked_scatter_in_place(tensor: Tensor, mask: Tensor, source: Tensor) -> Tensor:
    return tensor.copy_(masked_scatter(tensor, mask, source))


def _to_dense(tensor: Tensor, dtype: torch.dtype | None = None, *, masked_grad: bool = True) -> Tensor:
    """Replace `to_dense` of a dense tensor, which libraries call because they also accept sparse ones."""
    if tensor.layout != torch.strided:
        raise NotImplementedError("nodes do not support sparse tensors")
    return tensor if dtype is None else tensor.to(dtype)


def _data(tensor: Tensor) -> Tensor:
    """Replace a read of `tensor.data`, which the tracer cannot follow."""
    return tensor.detach()


def _set_data(tensor: Tensor, data: Tensor) -> None:
    """Replace `tensor.data = data`, as in a teacher's moving average, with an in-place write that can be traced."""
    tensor.detach().copy_(data.detach())


REPLACED: Mapping[Any, Callable[..., Any]] = {
    functional.ctc_loss: ctc_loss,
    functional.gaussian_nll_loss: gaussian_nll_loss,
    torch.masked_scatter: masked_scatter,
    Tensor.masked_scatter: masked_scatter,
    Tensor.masked_scatter_: _masked_scatter_in_place,
    Tensor.to_dense: _to_dense,
    Tensor.data.__get__: _data,  # type: ignore[attr-defined]
    Tensor.data.__set__: _set_data,  # type: ignore[attr-defined]
}
