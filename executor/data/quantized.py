"""Recognizes the quantized weights of a checkpoint from its config.json and its headers, without importing torch.

bitsandbytes' 4-bit types, MXFP4 and FP8 all store a weight as codes and scales, in several tensors. These are called
the weight's components, and an `Encoding` says how to read them.

A node parses bitsandbytes' `quant_state` itself, at most 1 kB of JSON per weight, since the buyer would need a request
for each. Headers lack the shape of such a weight, so the buyer takes it from the model, and the converter from the
hidden size. Loading compares it with the `quant_state`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
from msgspec import Meta

from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ..program.encoding import BITSANDBYTES_BLOCKS, MXFP4_BLOCK, Encoding, Size
from .tensors import CHECKPOINT_TYPES, FLOAT8, Layout

_STATE = ".quant_state.bitsandbytes__"
_ACTIVATION_SCALES = ("activation_scale", ".input_scale", ".k_scale", ".v_scale")  # Activations are not quantized.
SUPPORTED_FIX = "give the unquantized model, or a copy in bitsandbytes' 4 bits, MXFP4 or FP8"


class BadQuantization(LocalError):
    """A checkpoint's quantization is unsupported or malformed."""


def malformed(name: str, problem: str) -> BadQuantization:
    """Return the error for a quantized weight that cannot be read."""
    fix = "download or save the model again, or give the unquantized one"
    return BadQuantization(f"the quantized weight {name[:120]!a} {problem}", field="model", fix=fix)


class Quantization(NamedTuple):
    """What config.json says about a quantized checkpoint."""

    method: Literal["bnb-4bit", "MXFP4", "FP8"]
    block: tuple[int, int] | None = None  # The rows and columns that share a scale in FP8.


class BitsandbytesState(msgspec.Struct, frozen=True):
    """The JSON that bitsandbytes stores beside a weight. Dequantized values are rounded to `dtype`."""

    quant_type: str
    blocksize: int
    dtype: Literal["float32", "bfloat16", "float16"]
    shape: tuple[Size, Size]
    nested_blocksize: Literal[256] = 256
    nested_dtype: Literal["float32"] = "float32"
    nested_offset: Annotated[float, Meta(ge=-1e38, le=1e38)] | None = None


def read_state(name: str, data: bytes, encoding: Encoding | None = None) -> BitsandbytesState:
    """Parse the state of the weight `name`. Raises BadQuantization if it is invalid or contradicts `encoding`."""
    try:
        state = msgspec.json.decode(data, type=BitsandbytesState)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise malformed(name, f"has an invalid quant_state: {cause_of(error)}") from None
    if encoding is None:
        return state
    if state.shape != encoding.shape:
        raise malformed(name, f"has the shape {list(state.shape)}, and the model needs {list(encoding.shape)}")
    count = math.prod(state.shape)
    stated = state.quant_type, min(state.blocksize, count), state.nested_offset is not None
    if stated != (encoding.kind, min(encoding.flat_block, count), encoding.scale_dtype == "uint8"):
        raise malformed(name, "has a quant_state that does not match its tensors")
    return state


class _WeightScheme(msgspec.Struct, frozen=True):
    type: str = ""
    num_bits: int = 0
    symmetric: bool = True
    block_structure: tuple[Size, Size] | None = None


class _Group(msgspec.Struct, frozen=True):
    weights: _WeightScheme | None = None


class _Settings(msgspec.Struct, frozen=True):
    quant_method: str = ""  # MLX and the oldest checkpoints of bitsandbytes name none.
    load_in_4bit: bool = False
    load_in_8bit: bool = False
    weight_block_size: tuple[Size, Size] | None = None
    config_groups: dict[str, _Group] = {}
    transform_config: Any = None


def read_quantization(config: Mapping[str, Any]) -> Quantization | None:
    """Return the quantization in the contents of a config.json, if it has one. Raises BadQuantization."""
    sections = (section for section in (config, config.get("text_config")) if isinstance(section, Mapping))
    if not (fields := next(filter(None, (section.get("quantization_config") for section in sections)), None)):
        return None
    try:
        settings = msgspec.convert(fields, _Settings)
    except msgspec.ValidationError as error:
        message = f"its quantization_config is invalid: {cause_of(error)}"
        raise BadQuantization(message, field="model", fix=SUPPORTED_FIX) from None
    method = settings.quant_method
    if method in ("bitsandbytes", "") and settings.load_in_4bit:
        return Quantization("bnb-4bit")
    if method == "mxfp4":
        return Quantization("MXFP4")
    if method == "fp8":
        return Quantization("FP8", settings.weight_block_size)
    schemes = [group.weights for group in settings.config_groups.values() if group.weights]
    is_fp8 = {(scheme.type, scheme.num_bits, scheme.symmetric) for scheme in schemes} == {("float", 8, True)}
    if method == "compressed-tensors" and is_fp8 and not settings.transform_config:
        return Quantization("FP8", schemes[0].block_structure)
    description = f"a format of {method[:40]!a}" if method else "an unknown format"
    if method in ("bitsandbytes", "") and settings.load_in_8bit:
        description = "bitsandbytes' 8 bits"
    message = f"it is quantized in {description}, which is not supported"
    raise BadQuantization(message, field="model", fix=SUPPORTED_FIX)


class QuantizedEntry(NamedTuple):
    """A weight's encoding, and the names of its components.

    Headers lack the shape of a bitsandbytes weight, so it has a single row until the caller corrects that.
    """

    encoding: Encoding
    components: tuple[str, ...]


def group_tensors(layout: Layout, quantization: Quantization) -> tuple[list[str], dict[str, QuantizedEntry]]:
    """Return the names of a checkpoint's plain tensors, and its quantized weights by name. Raises BadQuantization."""
    if any(".experts.gate_up_projs." in name for name in layout):
        message = "its experts are stored as separate layers, which only Unsloth's own code for gpt-oss reads"
        fix = "give the original in MXFP4, such as openai/gpt-oss-20b, whose experts also take 4 bits"
        raise BadQuantization(message, field="model", fix=fix)
    entries = {}
    for stored_name, (dtype, _) in layout.items():
        name = stored_name.partition(_STATE)[0].removesuffix("_blocks")
        try:
            if _STATE in stored_name:
                entry = _bitsandbytes_entry(layout, name, stored_name)
            elif name != stored_name and dtype == "uint8":
                entry = _mxfp4_entry(layout, name)
            elif dtype == FLOAT8:
                entry = _fp8_entry(layout, name, quantization.block)
            else:
                continue
            if not entry.encoding.fits([_size_bytes(layout, component) for component in entry.components]):
                raise ValueError("the sizes of its tensors do not match")
        except KeyError as error:
            raise malformed(name, f"lacks the tensor {error.args[0][-120:]!a}") from None
        except (ValueError, msgspec.ValidationError) as error:
            raise malformed(name, f"is invalid: {cause_of(error)}") from None
        entries[name] = entry
    used = {component for name, entry in entries.items() for component in (*entry.components, f"{name}.quant_map")}
    plain_names = [name for name in layout if name not in used and not name.endswith(_ACTIVATION_SCALES)]
    for name in plain_names:  # Ignoring a scale would silently give other values.
        if name.endswith((".absmax", ".nested_absmax", "_proj_scales", "_scale_inv", ".weight_scale")):
            raise malformed(name, "has scales, but its other tensors are missing or of an unsupported type")
    return plain_names, entries


def _bitsandbytes_entry(layout: Layout, name: str, state_name: str) -> QuantizedEntry:
    count = 2 * _size_bytes(layout, name)  # The codes may be declared as any dtype.
    scale_dtype, scales_shape = layout[f"{name}.absmax"]
    block = next((size for size in BITSANDBYTES_BLOCKS if (-(-count // size),) == scales_shape), 64)
    nested = (f"{name}.nested_absmax", f"{name}.nested_quant_map") if scale_dtype == "uint8" else ()
    if any(layout[component][0] != "float32" for component in nested):
        raise ValueError("its nested scales are not float32")
    encoding = _encoding(state_name.partition(_STATE)[2], (1, count), (1, block), scale_dtype)
    return QuantizedEntry(encoding, (name, f"{name}.absmax", state_name, *nested))


def _mxfp4_entry(layout: Layout, name: str) -> QuantizedEntry:
    scale_dtype, scales_shape = layout[f"{name}_scales"]
    if len(scales_shape) != 3 or layout[f"{name}_blocks"][1] != (*scales_shape, MXFP4_BLOCK // 2):
        raise ValueError("the shapes of its blocks and scales do not match")
    experts, outputs, blocks = scales_shape
    encoding = _encoding("mxfp4", (experts, blocks * MXFP4_BLOCK, outputs), (1, MXFP4_BLOCK), scale_dtype)
    return QuantizedEntry(encoding, (f"{name}_blocks", f"{name}_scales"))


def _fp8_entry(layout: Layout, name: str, block: tuple[int, int] | None) -> QuantizedEntry:
    shape = layout[name][1]
    scales_name = f"{name}_scale" if f"{name}_scale" in layout else f"{name}_scale_inv"  # Both are multiplied.
    scale_dtype, scales_shape = layout[scales_name]
    for candidate in filter(None, (block, shape[-2:], (1, *shape[-1:]))):  # A scale per block, matrix or row.
        encoding = _encoding("fp8", shape, candidate, scale_dtype)
        if encoding.scales_shape == (*scales_shape, *[1] * (len(shape) - len(scales_shape))):
            return QuantizedEntry(encoding, (name, scales_name))
    raise ValueError(f"its shape {list(shape)} does not match scales of {list(scales_shape)}")


def _encoding(kind: str, shape: Sequence[int], block: Sequence[int], scale_dtype: str) -> Encoding:
    """Build an encoding from untrusted values. Unlike the constructor, this checks the types of its fields."""
    return msgspec.convert({"kind": kind, "shape": shape, "block": block, "scale_dtype": scale_dtype}, Encoding)


def _size_bytes(layout: Layout, name: str) -> int:
    dtype, shape = layout[name]
    return math.prod(shape) * CHECKPOINT_TYPES[dtype].itemsize
