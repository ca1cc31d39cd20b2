"""Describes how a quantized weight is stored in several tensors, its components. This module does not import torch."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ..limits import DIMENSION_MAX
from .operations import SIZES

NESTED_BLOCK = 256  # With double quantization, this many scales share a scale of their own.
Size = Annotated[int, Meta(ge=1, le=DIMENSION_MAX)]
_BLOCK_MAX = 4_096
BITSANDBYTES_BLOCKS = (64, 32, 128, 256, 512, 1_024, 2_048, _BLOCK_MAX)
MXFP4_BLOCK = 32
_STATE_MAX_BYTES = 1_024


class Encoding(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The format of one stored weight.

    Its components are the codes and the scales. bitsandbytes adds its state as JSON, and with double quantization the
    scales' own scales and levels.
    """

    kind: Literal["nf4", "fp4", "mxfp4", "fp8"]
    shape: Annotated[tuple[Size, ...], Meta(min_length=2, max_length=3)]
    """The weight's shape in the model. MXFP4 stores each matrix transposed."""
    block: tuple[Size, Size]  # The rows and columns that share a scale. A 4-bit block may continue in the next row.
    scale_dtype: Literal["float32", "bfloat16", "float16", "uint8"]

    def __post_init__(self) -> None:
        if self.is_bitsandbytes:
            is_valid = self.block[1] in BITSANDBYTES_BLOCKS and self.scale_dtype in ("float32", "uint8")
        elif self.kind == "mxfp4":
            is_valid = (self.block[1], self.scale_dtype, self.shape[-2] % MXFP4_BLOCK) == (MXFP4_BLOCK, "uint8", 0)
        else:
            is_valid = self.scale_dtype != "uint8"
        if not is_valid:
            raise ValueError(f"{self.kind} has no blocks of {self.block[1]} with {self.scale_dtype} scales")

    @property
    def is_bitsandbytes(self) -> bool:
        return self.kind in ("nf4", "fp4")

    @property
    def flat_block(self) -> int:
        """The number of consecutive values that share a scale in memory."""
        return math.gcd(self.block[1], self.shape[-1], _BLOCK_MAX) if self.kind == "fp8" else self.block[1]

    @property
    def codes_shape(self) -> tuple[int, int]:
        """The number of blocks in memory, and the bytes of each."""
        return -(-math.prod(self.shape) // self.flat_block), self.flat_block // (1 if self.kind == "fp8" else 2)

    @property
    def scales_shape(self) -> tuple[int, ...]:
        """The shape of the stored scales."""
        if self.kind != "fp8":
            return self.codes_shape[:1]
        return *self.shape[:-2], -(-self.shape[-2] // self.block[0]), -(-self.shape[-1] // self.block[1])

    @property
    def memory_bytes(self) -> int:
        blocks, block_bytes = self.codes_shape
        return blocks * (block_bytes + (1 if self.kind == "mxfp4" else 4))

    def fits(self, sizes: Sequence[int]) -> bool:
        """Return whether `sizes` are the right numbers of bytes for the components."""
        count = math.prod(self.shape)
        scales = math.prod(self.scales_shape)
        expected = [count if self.kind == "fp8" else -(-count // 2), scales * SIZES[self.scale_dtype]]
        if self.is_bitsandbytes:
            expected.append(min(sum(sizes[2:3]), _STATE_MAX_BYTES))
            if self.scale_dtype == "uint8":
                expected += [4 * -(-scales // NESTED_BLOCK), 4 * 256]
        return list(sizes) == expected
