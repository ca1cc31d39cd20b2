"""A step's gradient as the leaf covers it: its bytes, and how many of its entries are active.

`protocol/dead_steps.py` defines active entries, and what their number decides.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from itertools import accumulate

import numpy as np
import torch
from torch import Tensor
from torch._utils import _flatten_dense_tensors

from ...protocol.dead_steps import ACTIVE_SHARE_OF_RMS

_THRESHOLD_MIN, _NORM_MAX = 1e-18, 1e18  # beyond these, squares leave float32's range, and machines would disagree
_CHUNK = 1 << 16  # entries that a CPU counts at once
_ROW = 256  # on a device each tensor is padded to whole rows of this length


def gradients_of(tensors: Mapping[str, Tensor]) -> list[Tensor]:
    """The gradients `g.*` among these tensors, which come in the order of the weights."""
    return [value for name, value in tensors.items() if name.startswith("g.")]


def flatten(gradients: Sequence[Tensor]) -> Tensor:
    """One after another, as a leaf covers them."""
    flat: Tensor = _flatten_dense_tensors(gradients)  # type: ignore[no-untyped-call]
    return flat


def count_active(gradients: Sequence[Tensor], *, scale: float = 1.0, enough: float = math.inf) -> int:
    """The number of active entries, with the threshold multiplied by `scale`. It waits for the device.

    A CPU stops counting at `enough`, which spares a healthy step most of the pass."""
    if not gradients[0].is_cpu:
        return int(DeviceEntryCounter(gradients, scale).count(gradients))
    count = 0
    for gradient in gradients:
        flat = gradient.reshape(-1)
        norm = min(math.sqrt(float(torch.dot(flat, flat))), _NORM_MAX)
        threshold = max(norm * _norm_share(gradient, scale), scale * _THRESHOLD_MIN)
        values = flat.numpy()
        for first in range(0, len(values), _CHUNK):
            count += int(np.count_nonzero(np.abs(values[first : first + _CHUNK]) > threshold))
            if count >= enough:
                return count
    return count


class DeviceEntryCounter:
    """Counts active entries without waiting for the host, in about twenty launches for hundreds of tensors.

    The gradients are copied into one matrix in which no row spans two tensors, so a column of thresholds serves all."""

    def __init__(self, like: Sequence[Tensor], scale: float = 1.0) -> None:
        device = like[0].device
        rows = [-(-one.numel() // _ROW) for one in like]
        self._matrix = torch.zeros((sum(rows), _ROW), device=device)
        flat = self._matrix.view(-1)
        starts = accumulate((_ROW * count for count in rows), initial=0)
        self._views = [flat[at : at + one.numel()].view(one.shape) for one, at in zip(like, starts, strict=False)]
        self._tensor_of_row = torch.from_numpy(np.repeat(np.arange(len(like)), rows)).to(device)
        self._shares = torch.tensor([_norm_share(one, scale) for one in like]).to(device)
        self._least = scale * _THRESHOLD_MIN

    def count(self, gradients: Sequence[Tensor]) -> Tensor:
        """A scalar on the device."""
        torch._foreach_copy_(self._views, list(gradients))
        norms = torch.stack(torch._foreach_norm(self._views)).clamp_(max=_NORM_MAX)
        thresholds = norms.mul_(self._shares).clamp_(min=self._least).index_select(0, self._tensor_of_row)
        # the padding stays zero, and float32 sums the ones of a row exactly
        return self._matrix.abs_().gt_(thresholds.unsqueeze(1)).sum(1).sum(dtype=torch.float64)


def _norm_share(gradient: Tensor, scale: float) -> float:
    return scale * ACTIVE_SHARE_OF_RMS / math.sqrt(max(1, gradient.numel()))
