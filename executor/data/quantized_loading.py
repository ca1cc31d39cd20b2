"""Loads a quantized weight from the untrusted bytes of its components. Nodes, the converter and exports use this."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import torch

from ..limits import NF4_PIECE
from ..program.encoding import NESTED_BLOCK, Encoding
from ..program.quantized_weights import QuantizedWeight
from .mapped import release_pages
from .quantized import malformed, read_state
from .tensors import TYPES, Array, as_numeric

_CPU = torch.device("cpu")
_MXFP4_NAN = 0xFF
_FP8_NAN = 0x7F  # without the sign


def load_quantized(
    name: str, encoding: Encoding, parts: Sequence[Sequence[Array]], shape: Sequence[int], device: torch.device = _CPU
) -> QuantizedWeight:
    """Join stored weights, such as a layer's experts, into one of `shape`. Raises BadQuantization.

    Each of `parts` holds the components as uint8 arrays that fit `encoding`. The result has the dtype in which
    bitsandbytes or Transformers dequantize by default.
    """
    is_mxfp4 = encoding.kind == "mxfp4"
    blocks, block_bytes = encoding.codes_shape
    codes = torch.zeros(len(parts), blocks * block_bytes, dtype=torch.uint8, device=device)
    scales = torch.empty(len(parts), blocks, dtype=torch.uint8 if is_mxfp4 else torch.float32, device=device)
    dtypes = set()
    for index, components in enumerate(parts):
        part_scales, dtype = _read_scales(name, encoding, components)
        if (part_scales == _MXFP4_NAN if is_mxfp4 else ~np.isfinite(part_scales)).any():
            raise malformed(name, "has a scale that is not finite")
        dtypes.add(dtype)
        scales[index].copy_(torch.from_numpy(part_scales))
        for first in range(0, len(components[0]), NF4_PIECE):
            piece = components[0][first : first + NF4_PIECE]
            if encoding.kind == "fp8" and (piece & _FP8_NAN).max() == _FP8_NAN:
                raise malformed(name, "has a value that is not finite")
            codes[index, first : first + len(piece)].copy_(torch.from_numpy(piece.copy()))
        for component in components:
            release_pages(component.ctypes.data, component.nbytes)
    if len(dtypes) > 1:
        raise malformed(name, "has experts of different dtypes")
    return QuantizedWeight(
        encoding.kind,
        codes.view(-1, block_bytes),
        scales.view(-1, 1),
        torch.Size(shape),
        getattr(torch, dtypes.pop()),
        is_transposed=is_mxfp4,
    )


def _read_scales(name: str, encoding: Encoding, components: Sequence[Array]) -> tuple[Array, str]:
    """Return a new array with the scale of each block in memory, and the dtype of the dequantized values."""
    scales = as_numeric(components[1].copy().view(TYPES[encoding.scale_dtype]))
    if encoding.kind == "mxfp4":
        return scales, "bfloat16"
    if encoding.kind == "fp8":
        rows = np.arange(encoding.shape[-2]) // encoding.block[0]
        columns = np.arange(0, encoding.shape[-1], encoding.flat_block) // encoding.block[1]
        return scales.reshape(encoding.scales_shape).take(rows, -2).take(columns, -1).reshape(-1), "bfloat16"
    state = read_state(name, components[2].tobytes(), encoding)
    if state.nested_offset is not None:
        nested_scales, levels = (component.view(np.float32) for component in components[3:])
        with np.errstate(all="ignore"):  # The caller refuses an overflow.
            scales = levels[scales] * nested_scales.repeat(NESTED_BLOCK)[: len(scales)]
            scales += np.float32(state.nested_offset)
    return scales, state.dtype
