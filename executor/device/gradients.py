"""Flattens a step's gradient for hashing, and counts its active entries.

`protocol/dead_steps.py` defines active entries and how their count identifies a dead step.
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

# Beyond these bounds, squares leave float32's range and machines would disagree.
_THRESHOLD_MIN = 1e-18
_NORM_MAX = 1e18
_CHUNK = 1 << 16  # entries that a CPU counts at once
_ROW = 256  # on a device each tensor is padded to whole rows of this length


def gradients_of(tensors: Mapping[str, Tensor]) -> list[Tensor]:
    """Select the gradients `g.*`, which are in the same order as the weights."""
    return [value for name, value in tensors.items() if name.startswith("g.")]


def flatten(gradients: Sequence[Tensor]) -> Tensor:
    """Concatenate the gradients into the flat tensor that a Merkle leaf commits to."""
    flat: Tensor = _flatten_dense_tensors(gradients)  # type: ignore[no-untyped-call]
    return flat


def count_active(gradients: Sequence[Tensor], *, scale: float = 1.0, enough: float = math.inf) -> int:
    """Count the active entries, with the threshold multiplied by `scale`.

    This synchronizes with the device. A CPU stops counting at `enough`, which skips most of the work for a healthy
    step.
    """
    if not gradients[0].is_cpu:
        return int(DeviceEntryCounter(gradients, scale).count(gradients))
    count = 0
    for gradient in gradients:
        flat = gradient.reshape(-1)
        threshold = _threshold(flat, scale)
        values = flat.numpy()
        for first in range(0, len(values), _CHUNK):
            count += int(np.count_nonzero(np.abs(values[first : first + _CHUNK]) > threshold))
            if count >= enough:
                return count
    return count


def active_mask(gradient: Tensor) -> Tensor:
    """Return which entries of a gradient are active, as a flat tensor."""
    flat = gradient.reshape(-1)
    return flat.abs() > _threshold(flat, 1.0)


def _threshold(flat: Tensor, scale: float) -> float:
    norm = min(math.sqrt(float(torch.dot(flat, flat))), _NORM_MAX)
    return max(norm * _norm_share(flat, scale), scale * _THRESHOLD_MIN)


class DeviceEntryCounter:
    """Counts active entries without waiting for the host, in about twenty launches for hundreds of tensors.

    The gradients are copied into one matrix in which no row spans two tensors, so a column of thresholds serves all."""

    def __init__(self, templates: Sequence[Tensor], scale: float = 1.0) -> None:
        device = templates[0].device
        rows = [-(-gradient.numel() // _ROW) for gradient in templates]
        self._matrix = torch.zeros((sum(rows), _ROW), device=device)
        flat = self._matrix.view(-1)
        starts = accumulate((_ROW * count for count in rows), initial=0)
        self._views = [
            flat[offset : offset + gradient.numel()].view(gradient.shape)
            for gradient, offset in zip(templates, starts, strict=False)
        ]
        self._tensor_of_row = torch.from_numpy(np.repeat(np.arange(len(templates)), rows)).to(device)
        self._shares = torch.tensor([_norm_share(gradient, scale) for gradient in templates]).to(device)
        self._min_threshold = scale * _THRESHOLD_MIN

    def count(self, gradients: Sequence[Tensor]) -> Tensor:
        """Return the number of active entries as a scalar on the device."""
        torch._foreach_copy_(self._views, list(gradients))
        norms = torch.stack(torch._foreach_norm(self._views)).clamp_(max=_NORM_MAX)
        thresholds = norms.mul_(self._shares).clamp_(min=self._min_threshold).index_select(0, self._tensor_of_row)
        # the padding stays zero, and float32 sums the ones of a row exactly
        return self._matrix.abs_().gt_(thresholds.unsqueeze(1)).sum(1).sum(dtype=torch.float64)


def _norm_share(gradient: Tensor, scale: float) -> float:
    return scale * ACTIVE_SHARE_OF_RMS / math.sqrt(max(1, gradient.numel()))
