"""Chooses each tensor's type in a GGUF file, and encodes its numbers.

A K-quant such as Q4_K_M is a mix of types, in which sensitive tensors get more bits. The mix is that of
`llama-quantize`, whose code is not in the wheel. The wheel does have the encoders of the single types.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable, Mapping
from functools import cache

import numpy as np
from gguf import GGML_QUANT_SIZES, GGMLQuantizationType, quant_shape_to_byte_shape, quants
from numpy.typing import NDArray

from ....common.hints import extra_command
from ....common.installer import load_cuda_libraries
from ....protocol.errors import LocalError
from .architecture import Array
from .encoder import POSITIONS, TYPES
from .weights import NOT_LINEAR

Shapes = Mapping[str, tuple[int, ...]]
_UNQUANTISED = (POSITIONS, TYPES, "ffn_gate_inp.weight", "ffn_gate_inp_shexp.weight", *NOT_LINEAR)
_FALLBACKS = {"Q4_K": "Q5_0", "Q5_K": "Q5_1", "Q6_K": "Q8_0"}  # These have blocks of 32 numbers instead of 256.
_VALUE_PROJECTIONS = (".attn_v.weight", ".attn_qkv.weight")
_LAYERS_OF_70B = 80


def tensor_types(shapes: Shapes, quantisation: str) -> dict[str, GGMLQuantizationType]:
    """Return the type in which each tensor of a model is stored.

    Norms, biases and similar tensors are small but sensitive, so they stay float32. Rows that do not divide into whole
    blocks get a type with smaller blocks, or float16.
    """
    usual_type = quantisation.removesuffix("_M")
    wider_types = _wider_types(shapes, quantisation) if usual_type in _FALLBACKS else {}
    types = {}
    for name, shape in shapes.items():
        is_unquantised = len(shape) == 1 or name.endswith(_UNQUANTISED)
        type_name = "F32" if is_unquantised else wider_types.get(name, usual_type)
        while shape[-1] % GGML_QUANT_SIZES[GGMLQuantizationType[type_name]][0]:
            type_name = _FALLBACKS.get(type_name, "F16")
        types[name] = GGMLQuantizationType[type_name]
    return types


def _wider_types(shapes: Shapes, quantisation: str) -> dict[str, str]:
    """Return the tensors of a K-quant that get more bits than its name says."""
    layers = {name: int(name.split(".")[1]) for name in shapes if name.startswith("blk.")}
    layer_count = 1 + max(layers.values(), default=0)
    expert_count = max((shape[0] for name, shape in shapes.items() if name.endswith("_exps.weight")), default=0)

    def tensors(*endings: str) -> list[str]:
        return sorted((name for name in layers if name.endswith(endings)), key=layers.__getitem__)

    outputs = ["output.weight"] if "output.weight" in shapes else ["token_embd.weight", "per_layer_token_embd.weight"]
    types = dict.fromkeys(outputs, "Q6_K") | {"per_layer_model_proj.weight": "F32"}
    values = tensors(*_VALUE_PROJECTIONS)
    if quantisation == "Q4_K_M" and layer_count == _LAYERS_OF_70B:
        types |= dict.fromkeys(values, "Q5_K")
    types |= {name: "Q6_K" for index, name in enumerate(values) if _is_sensitive(index, len(values))}
    for index, name in enumerate(tensors(".ffn_down.weight", ".ffn_down_exps.weight", ".ffn_down_shexp.weight")):
        if _is_sensitive(layers[name] if expert_count > 1 else index, layer_count):
            types[name] = "Q6_K"
    if expert_count == 8:  # Attention is a tiny part of such a model.
        types |= dict.fromkeys(tensors(".attn_k.weight", *_VALUE_PROJECTIONS), "Q8_0")
        if quantisation == "Q4_K_M":
            types |= dict.fromkeys(tensors(".attn_output.weight"), "Q5_K")
    return types


def _is_sensitive(layer: int, layer_count: int) -> bool:
    """Select the first and the last eighth of the layers, and every third layer between them."""
    middle = range(layer_count // 8, layer_count * 7 // 8)
    return layer not in middle or layer in middle[2::3]


def encode(rows: Array, tensor_type: GGMLQuantizationType) -> NDArray[np.generic]:
    """Return float32 rows as they are stored in a type. Raises LocalError."""
    if tensor_type.name not in _FALLBACKS:
        return np.asarray(quants.quantize(rows, tensor_type))
    if not np.isfinite(rows).all():  # The encoder would hide them.
        raise LocalError("its weights have NaN or infinity", field="from", fix="use another checkpoint")
    rows = np.ascontiguousarray(rows, np.float32)
    blocks = np.zeros(quant_shape_to_byte_shape(rows.shape, tensor_type), np.uint8)
    width = rows.shape[-1]
    load_encoder()(tensor_type, rows.ctypes.data, blocks.ctypes.data, 0, rows.size // width, width, None)
    return blocks


@cache
def load_encoder() -> Callable[..., int]:
    """Return llama.cpp's `ggml_quantize_chunk`. Raises LocalError if the library does not load."""
    try:
        load_cuda_libraries()
        import xllamacpp
    except (ImportError, OSError) as error:
        raise LocalError(f"K-quants need llama.cpp: {error}", field="quantize", fix=extra_command("llama")) from None
    encoder = ctypes.CDLL(xllamacpp.xllamacpp.__file__).ggml_quantize_chunk
    encoder.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, *[ctypes.c_int64] * 3, ctypes.c_void_p]
    encoder.restype = ctypes.c_size_t
    return encoder
