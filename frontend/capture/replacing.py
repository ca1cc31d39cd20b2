"""Functions of PyTorch that no program can name, in the words of others that it can.

CTC's own kernel reads whatever memory a false label points to, so no node has it. The same sum over all alignments is
some operations for each frame.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

import torch
from torch import Tensor
from torch.nn import functional

_IMPOSSIBLE = -1e30  # instead of the logarithm of 0, whose gradient would not be a number


def ctc_loss(
    log_probs: Tensor,
    targets: Tensor,
    input_lengths: Tensor | Sequence[int],
    target_lengths: Tensor | Sequence[int],
    blank: int = 0,
    reduction: Literal["mean", "sum", "none"] = "mean",
    zero_infinity: bool = False,
) -> Tensor:
    """As `torch.nn.functional.ctc_loss`, for frames × rows × classes, and targets that are padded: rows × labels."""
    frames = torch.as_tensor(input_lengths)
    labels = torch.as_tensor(target_lengths)
    # a blank around each label, and a way past it where two labels differ
    path = torch.stack([torch.full_like(targets, blank), targets], -1).flatten(1)
    path = functional.pad(path, (0, 1), value=blank)
    skips = functional.pad((path[:, 2:] != path[:, :-2]) & (path[:, 2:] != blank), (2, 0))
    chance = torch.where(torch.arange(path.shape[1]) < 2, log_probs[0].gather(1, path), _IMPOSSIBLE)
    for frame in range(1, len(log_probs)):
        one = functional.pad(chance[:, :-1], (1, 0), value=_IMPOSSIBLE)
        two = torch.where(skips, functional.pad(chance[:, :-2], (2, 0), value=_IMPOSSIBLE), _IMPOSSIBLE)
        after = torch.logaddexp(torch.logaddexp(chance, one), two) + log_probs[frame].gather(1, path)
        chance = torch.where(frame < frames[:, None], after, chance)
    last = 2 * labels[:, None]
    before = torch.where(labels > 0, chance.gather(1, (last - 1).clamp(min=0))[:, 0], _IMPOSSIBLE)
    losses = -torch.logaddexp(chance.gather(1, last)[:, 0], before)
    losses = torch.where(losses < -_IMPOSSIBLE / 2, losses, 0.0 if zero_infinity else torch.inf)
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
    """As PyTorch's, which asks first whether a variance is negative."""
    spread = torch.as_tensor(var, dtype=input.dtype)
    if spread.dim() == input.dim() - 1:
        spread = spread.unsqueeze(-1)
    spread = spread + (spread.clamp(min=eps) - spread).detach()  # whose gradient ignores the bound
    losses = 0.5 * (spread.log() + (input - target).square() / spread) + (0.5 * math.log(2 * math.pi) if full else 0)
    if reduction == "none":
        return losses
    return losses.sum() if reduction == "sum" else losses.mean()


def _data(tensor: Tensor) -> Tensor:
    """`tensor.data`, which tracing loses sight of."""
    return tensor.detach()


def _set_data(tensor: Tensor, data: Tensor) -> None:
    """`tensor.data = data`, as a teacher's weights get their running mean: a graph knows writes only."""
    tensor.detach().copy_(data.detach())


REPLACED: Mapping[Any, Callable[..., Any]] = {
    functional.ctc_loss: ctc_loss,
    functional.gaussian_nll_loss: gaussian_nll_loss,
    Tensor.data.__get__: _data,  # type: ignore[attr-defined]
    Tensor.data.__set__: _set_data,  # type: ignore[attr-defined]
}
