"""NF4, the 4-bit format of QLoRA (Dettmers et al., 2023), laid out as bitsandbytes has it without double quantization.

Each block of 64 numbers is scaled by its largest magnitude, and each number becomes the nearest of 16 levels. That
takes a maximum, a reciprocal, a product and comparisons, each exact or correctly rounded, and no sum. So every CPU and
GPU gets the same bytes from the same weights, and an order need only name the tensors.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

import torch
from torch import Tensor

from ..limits import NF4_BLOCK
from .quantized_weights import LEVELS, QuantizedWeight

_SCALE_MIN = 1e-38  # a block of zeros must not be divided by zero


def quantize(pieces: Iterable[Tensor], shape: torch.Size, dtype: torch.dtype, device: torch.device) -> QuantizedWeight:
    """Quantize a tensor from flat `pieces`. Each piece but the last must consist of whole blocks."""
    blocks = -(-math.prod(shape) // NF4_BLOCK)
    first = 0
    codes = torch.empty(blocks, NF4_BLOCK // 2, dtype=torch.uint8, device=device)
    scales = torch.empty(blocks, 1, device=device)
    levels = torch.tensor(LEVELS["nf4"])
    borders = ((levels[1:] + levels[:-1]) / 2).to(device)
    for piece in pieces:
        values = piece.to(device).to(dtype).float()
        values = torch.nn.functional.pad(values, (0, -len(values) % NF4_BLOCK)).view(-1, NF4_BLOCK)
        rows = slice(first, first + len(values))
        first = rows.stop
        scales[rows] = values.abs().amax(1, keepdim=True)
        nearest = torch.bucketize(values * scales[rows].clamp(min=_SCALE_MIN).reciprocal(), borders, out_int32=True)
        codes[rows] = nearest[:, ::2] * 16 + nearest[:, 1::2]
    return QuantizedWeight("nf4", codes, scales, shape, dtype)
