"""Implements `grid_sample` as a weighted sum of gathered pixels, for images and volumes.

Pixels are gathered with all their channels, so the deterministic backward pass sorts one index for each pixel and not
for each number. Indices become integers at once: a juror perturbs every floating-point operand.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor

_LINEAR, _NEAREST, _CUBIC = range(3)
_ZEROS, _BORDER, _REFLECTION = range(3)
_A = -0.75  # The coefficient of the cubic convolution kernel, as in PyTorch.
_COORDINATE_MAX = 2.0**30  # coordinates beyond this are outside any image, and might not fit an integer


def grid_sampler(x: Tensor, grid: Tensor, mode: int, padding: int, align_corners: bool) -> Tensor:
    """Compute `torch.grid_sampler` with deterministic operations."""
    batch, channels, *sizes = x.shape
    points = grid.to(torch.promote_types(grid.dtype, torch.float32)).reshape(batch, -1, len(sizes))
    # Both tensors grow to the shape batch × points × taps.
    rows = torch.arange(batch).view(batch, 1, 1)
    weights = points.new_ones(1, 1, 1)
    for size, coordinate in zip(sizes, reversed(points.unbind(-1)), strict=True):
        indices, factors = _taps(coordinate.unsqueeze(-1), size, mode, padding, align_corners)
        rows = (rows.unsqueeze(-1) * size + indices.unsqueeze(-2)).flatten(-2)
        weights = (weights.unsqueeze(-1) * factors.unsqueeze(-2)).flatten(-2)
    pixels = x.movedim(1, -1).reshape(batch * math.prod(sizes), channels).index_select(0, rows.flatten())
    sampled = (pixels.view(*rows.shape, channels) * weights.unsqueeze(-1)).sum(2)
    return sampled.movedim(-1, 1).reshape(batch, channels, *grid.shape[1:-1]).to(x.dtype)


def _taps(coordinate: Tensor, size: int, mode: int, padding: int, align_corners: bool) -> tuple[Tensor, Tensor]:
    """Return the pixel indices and weights along one axis, for coordinates from -1 to 1."""
    position = (coordinate + 1) * ((size - 1) / 2) if align_corners else (coordinate + 1) * (size / 2) - 0.5
    if mode != _CUBIC and padding != _ZEROS:
        position = _reflect(position, size, align_corners) if padding == _REFLECTION else position
        position = torch.where((position > 0) & (position < size - 1), position, position.detach().clamp(0, size - 1))
    bounded = position.detach().clamp(-_COORDINATE_MAX, _COORDINATE_MAX)
    nearest = (bounded.round() if mode == _NEAREST else bounded.floor()).long()
    t = position - nearest
    if mode == _NEAREST:
        indices = nearest
        weights = torch.ones_like(t)
    elif mode == _LINEAR:
        indices = nearest + torch.arange(2)
        weights = torch.cat([1 - t, t], -1)
    else:
        indices = nearest + torch.arange(-1, 3)
        weights = torch.cat(
            [
                _outer_cubic_weight(1 + t),
                _inner_cubic_weight(t),
                _inner_cubic_weight(1 - t),
                _outer_cubic_weight(2 - t),
            ],
            -1,
        )
        if padding == _REFLECTION:
            period = max(1, 2 * size - 2 * align_corners)
            indices = indices % period
            indices = torch.where(indices < size, indices, period - (not align_corners) - indices)
    if padding == _ZEROS:
        weights = torch.where((indices >= 0) & (indices < size), weights, 0.0)
    return indices.clamp(0, size - 1), weights


def _reflect(position: Tensor, size: int, align_corners: bool) -> Tensor:
    """Reflect positions about the outer pixels' centres with `align_corners`, or else about their outer edges."""
    low, span = (0.0, size - 1) if align_corners else (-0.5, size)
    if span == 0:
        return position * 0
    folded = (position - low) % (2 * span)
    return torch.where(folded > span, 2 * span - folded, folded) + low


def _inner_cubic_weight(distance: Tensor) -> Tensor:
    return ((_A + 2) * distance - (_A + 3)) * distance * distance + 1


def _outer_cubic_weight(distance: Tensor) -> Tensor:
    return ((_A * distance - 5 * _A) * distance + 8 * _A) * distance - 4 * _A
