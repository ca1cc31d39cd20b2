"""`grid_sample` as a weighted sum of gathered pixels, for images and volumes.

Pixels are gathered with all their channels, so the deterministic backward pass sorts one index for each pixel and not
for each number. Indices become integers at once: a juror perturbs every floating-point operand.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor

_LINEAR, _NEAREST, _CUBIC = range(3)
_ZEROS, _BORDER, _REFLECTION = range(3)
_A = -0.75  # of the cubic convolution kernel, as in torch
_FAR = 2.0**30  # coordinates beyond this are outside any image, and might not fit an integer


def grid_sampler(x: Tensor, grid: Tensor, mode: int, padding: int, corners: bool) -> Tensor:
    """As `torch.grid_sampler`."""
    batch, channels, *sizes = x.shape
    points = grid.to(torch.promote_types(grid.dtype, torch.float32)).reshape(batch, -1, len(sizes))
    rows, weights = torch.arange(batch).view(batch, 1, 1), points.new_ones(1, 1, 1)  # both batch × points × taps
    for size, coordinate in zip(sizes, reversed(points.unbind(-1)), strict=True):
        indices, factors = _taps(coordinate.unsqueeze(-1), size, mode, padding, corners)
        rows = (rows.unsqueeze(-1) * size + indices.unsqueeze(-2)).flatten(-2)
        weights = (weights.unsqueeze(-1) * factors.unsqueeze(-2)).flatten(-2)
    pixels = x.movedim(1, -1).reshape(batch * math.prod(sizes), channels).index_select(0, rows.flatten())
    sampled = (pixels.view(*rows.shape, channels) * weights.unsqueeze(-1)).sum(2)
    return sampled.movedim(-1, 1).reshape(batch, channels, *grid.shape[1:-1]).to(x.dtype)


def _taps(coordinate: Tensor, size: int, mode: int, padding: int, corners: bool) -> tuple[Tensor, Tensor]:
    """Indices and weights along one axis, for coordinates from -1 to 1."""
    at = (coordinate + 1) * ((size - 1) / 2) if corners else (coordinate + 1) * (size / 2) - 0.5
    if mode != _CUBIC and padding != _ZEROS:
        at = _reflect(at, size, corners) if padding == _REFLECTION else at
        at = torch.where((at > 0) & (at < size - 1), at, at.detach().clamp(0, size - 1))
    bounded = at.detach().clamp(-_FAR, _FAR)
    nearest = (bounded.round() if mode == _NEAREST else bounded.floor()).long()
    t = at - nearest
    if mode == _NEAREST:
        indices = nearest
        weights = torch.ones_like(t)
    elif mode == _LINEAR:
        indices = nearest + torch.arange(2)
        weights = torch.cat([1 - t, t], -1)
    else:
        indices = nearest + torch.arange(-1, 3)
        weights = torch.cat([_outer(1 + t), _inner(t), _inner(1 - t), _outer(2 - t)], -1)
        if padding == _REFLECTION:
            period = max(1, 2 * size - 2 * corners)
            indices = indices % period
            indices = torch.where(indices < size, indices, period - (not corners) - indices)
    if padding == _ZEROS:
        weights = torch.where((indices >= 0) & (indices < size), weights, 0.0)
    return indices.clamp(0, size - 1), weights


def _reflect(at: Tensor, size: int, corners: bool) -> Tensor:
    """About the centres of the outer pixels if `corners` are aligned, else about their outer edges."""
    low, span = (0.0, size - 1) if corners else (-0.5, size)
    if span == 0:
        return at * 0
    folded = (at - low) % (2 * span)
    return torch.where(folded > span, 2 * span - folded, folded) + low


def _inner(distance: Tensor) -> Tensor:
    return ((_A + 2) * distance - (_A + 3)) * distance * distance + 1


def _outer(distance: Tensor) -> Tensor:
    return ((_A * distance - 5 * _A) * distance + 8 * _A) * distance - 4 * _A
