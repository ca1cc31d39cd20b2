"""NF4, the 4-bit format of QLoRA (Dettmers et al., 2023), laid out as bitsandbytes has it without double quantization.

Each block of 64 numbers is scaled by its largest magnitude, and each number becomes the nearest of 16 levels. That
takes a maximum, a reciprocal, a product and comparisons, each exact or correctly rounded, and no sum. So every CPU and
GPU gets the same bytes from the same weights, and an order need only name the tensors.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache

import torch
from torch import Tensor

from ..kernels.device import NF4_KERNEL_TYPES
from ..kernels.registry import kernels_for
from ..limits import NF4_BLOCK, NF4_PIECE

LEVELS = (
    -1.0, -0.6961928009986877, -0.5250730514526367, -0.39491748809814453,
    -0.28444138169288635, -0.18477343022823334, -0.09105003625154495, 0.0,
    0.07958029955625534, 0.16093020141124725, 0.24611230194568634, 0.33791524171829224,
    0.44070982933044434, 0.5626170039176941, 0.7229568362236023, 1.0,
)  # fmt: skip
_SCALE_MIN = 1e-38  # a block of zeros must not be divided by zero
_CPU_PIECE = 1 << 18  # numbers that stay in the cache between the steps of dequantizing


@dataclass(frozen=True, slots=True)
class Nf4Weight:
    """A quantized tensor: one row of `codes` and of `scales` for each block. The last block is padded with zeros."""

    codes: Tensor  # uint8, two numbers in a byte, the first in the high bits
    scales: Tensor  # float32
    shape: torch.Size
    dtype: torch.dtype  # the dtype after dequantization

    def dequantize(self) -> Tensor:
        """Return the values in `dtype`. The result is bitwise identical on every machine."""
        kernels = kernels_for(self.codes.device)
        if kernels is not None and self.dtype in NF4_KERNEL_TYPES:
            blocks = kernels.dequantize_nf4(self.codes, self.scales, LEVELS, self.dtype)
        else:
            blocks = self._dequantize_with_torch()
        return blocks.view(-1)[: math.prod(self.shape)].view(self.shape)

    def _dequantize_with_torch(self) -> Tensor:
        """Dequantize using only `out=` operators, which a juror's perturbation does not affect."""
        device = self.codes.device
        blocks = len(self.codes)
        step = min(blocks, (_CPU_PIECE if device.type == "cpu" else NF4_PIECE) // NF4_BLOCK)
        output = torch.empty(blocks, NF4_BLOCK, dtype=self.dtype, device=device)
        scratch = torch.empty(step * NF4_BLOCK // 2, dtype=torch.int64, device=device)
        for codes, scales, piece in zip(
            *(torch.split(tensor, step) for tensor in (self.codes, self.scales, output)), strict=True
        ):
            pairs = torch.index_select(_level_pairs(device), 0, codes.view(-1).int(), out=scratch[: codes.numel()])
            torch.mul(pairs.view(torch.float32).view(piece.shape), scales, out=piece)
        return output


def quantize(pieces: Iterable[Tensor], shape: torch.Size, dtype: torch.dtype, device: torch.device) -> Nf4Weight:
    """Quantize a tensor from flat `pieces`. Each piece but the last must consist of whole blocks."""
    blocks = -(-math.prod(shape) // NF4_BLOCK)
    first = 0
    codes = torch.empty(blocks, NF4_BLOCK // 2, dtype=torch.uint8, device=device)
    scales = torch.empty(blocks, 1, device=device)
    levels = torch.tensor(LEVELS)
    borders = ((levels[1:] + levels[:-1]) / 2).to(device)
    _level_pairs(device)  # upload the table now, because a step must not copy from the host
    kernels_for(device)  # run the kernels' self-test now, so that no step waits for it
    for piece in pieces:
        values = piece.to(device).to(dtype).float()
        values = torch.nn.functional.pad(values, (0, -len(values) % NF4_BLOCK)).view(-1, NF4_BLOCK)
        rows = slice(first, first + len(values))
        first = rows.stop
        scales[rows] = values.abs().amax(1, keepdim=True)
        nearest = torch.bucketize(values * scales[rows].clamp(min=_SCALE_MIN).reciprocal(), borders, out_int32=True)
        codes[rows] = nearest[:, ::2] * 16 + nearest[:, 1::2]
    return Nf4Weight(codes, scales, shape, dtype)


@cache
def _level_pairs(device: torch.device) -> Tensor:
    """Return a table from each code byte to its two float32 levels, packed as one int64 for a single lookup."""
    levels = torch.tensor(LEVELS)
    return torch.cartesian_prod(levels, levels).view(torch.int64).view(-1).to(device)
