"""Converts a buyer's PEFT LoRA adapter to a GGUF adapter.

Only numbers are taken from the buyer's file. Every name and shape must be that of a linear layer of the base model.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from itertools import pairwise
from typing import BinaryIO, NamedTuple

import numpy as np
from gguf import GGUFWriter

from ....executor.data.tensors import BadTensors, TensorLocation, locate_tensors
from ....protocol.errors import LocalError
from ....protocol.limits.hosting import ADAPTER_RANK_MAX
from ....protocol.limits.shared import MICRO
from ....protocol.messages.hosting import LoraAdapter
from .architecture import Architecture, Array
from .mapped_weights import VOCABULARY_TENSORS
from .weights import NOT_LINEAR, NOT_TEXT, name_mapping
from .writing import encode_header, padding

_PREFIX = "base_model.model."
_MATRIX = re.compile(r"(base_model\.model\.[\w.]+)\.lora_([AB])\.weight", re.ASCII)
_VOCABULARY_LAYER = re.compile(r"\.(embed_tokens\w*|lm_head)\.")
_IGNORED_BY_LLAMA_CPP = ("per_layer_model_proj.weight",)  # It loads an adapter for these, but never applies it.
_VALUE_MAX = float(np.finfo(np.float16).max)  # GPUs may multiply in float16
MERGE_FIX = "have a provider merge and serve it: cyxnode models add NAME --from ADAPTER"
_BASE_FIX = "correct base_model_name_or_path and revision in adapter_config.json"
_SAVE_FIX = "save the adapter again with PEFT's save_pretrained"


class _Pair(NamedTuple):
    """The two matrices of one layer, whose update is `scale * b @ a`."""

    layer: str
    a: TensorLocation
    b: TensorLocation
    scale: float


class LoraWeights:
    """An adapter's matrices. `shapes` are the base model's, by GGUF name. Raises LocalError if they do not fit."""

    def __init__(
        self,
        data: bytes | memoryview,
        adapter: LoraAdapter,
        architecture: Architecture,
        shapes: Mapping[str, tuple[int, ...]],
    ) -> None:
        self._data = data
        self._architecture = architecture
        self._pairs: dict[str, _Pair] = {}
        to_gguf_names = name_mapping(architecture)
        for pair in _read_pairs(data, adapter):
            if NOT_TEXT.match(pair.layer):  # Text never passes through a vision or audio tower.
                continue
            names = to_gguf_names(f"{pair.layer}.weight") or [""]
            for name, part in zip(names, _split_rows(pair, len(names)), strict=True):
                _check_pair(part, name, shapes.get(name, ()))
                if name in self._pairs:
                    raise _error(f"it adapts {pair.layer} under two names", _SAVE_FIX)
                self._pairs[name] = part
        if not self._pairs:
            raise _error("it has no LoRA matrices for the text model", _SAVE_FIX)

    def updates_to_merge(self) -> dict[str, Array]:
        """Return the updates that have to be added to the base model's own tensors, because `write` omits them."""
        matrices = {name: self._matrices(name) for name in _IGNORED_BY_LLAMA_CPP if name in self._pairs}
        return {name: b @ a for name, (a, b) in matrices.items()}

    def write(self, output: BinaryIO, label: str) -> None:
        """Write a GGUF adapter named `label`, to be applied with a scale of 1. Raises LocalError for bad numbers."""
        writer = GGUFWriter(None, self._architecture.NAME)
        writer.add_type("adapter")
        writer.add_name(label)
        writer.add_string("adapter.type", "lora")
        writer.add_float32("adapter.lora.alpha", 0.0)  # turns llama.cpp's scaling off; B is scaled already
        pairs = {name: pair for name, pair in self._pairs.items() if name not in _IGNORED_BY_LLAMA_CPP}
        for name, pair in pairs.items():
            for side, shape in ("a", pair.a.shape), ("b", pair.b.shape):
                writer.add_tensor_info(f"{name}.lora_{side}", shape, np.dtype(np.float32), 4 * math.prod(shape))
        output.write(encode_header(writer))
        for name in pairs:
            for matrix in self._matrices(name):
                output.write(matrix.tobytes() + padding(matrix.nbytes))

    def _matrices(self, name: str) -> tuple[Array, Array]:
        pair = self._pairs[name]
        with np.errstate(over="ignore", invalid="ignore"):
            a = pair.a.read(self._data)
            b = pair.b.read(self._data) * np.float32(pair.scale)
        if not all((np.abs(matrix) <= _VALUE_MAX).all() for matrix in (a, b)):
            problem = f"{pair.layer} has NaN, infinity or a number above {_VALUE_MAX:.0f}"
            raise _error(problem, "use an earlier checkpoint, or train it again")
        # The converter reorders a weight's rows, which are those of B. Only in `ssm_out` does it reorder columns.
        if name.endswith(".ssm_out.weight"):
            return self._architecture.convert_tensor(name, a), b
        return a, self._architecture.convert_tensor(name, b)


def _read_pairs(data: bytes | memoryview, adapter: LoraAdapter) -> list[_Pair]:
    try:
        locations = locate_tensors(data, len(data))
    except BadTensors as error:
        raise _error(f"its weights are not a safetensors file: {error}", _SAVE_FIX) from None
    layers: dict[str, dict[str, TensorLocation]] = {}
    for name, location in sorted(locations.items()):
        if _VOCABULARY_LAYER.search(name):
            raise _error(f"it changes the embeddings or the output layer ({name[:160]!a})", MERGE_FIX)
        if (match := _MATRIX.fullmatch(name)) is None:
            raise _error(f"{name[:160]!a} is not a plain LoRA matrix", MERGE_FIX)
        if not location.is_float or len(location.shape) != 2 or 0 in location.shape:
            raise _error(f"{name} is not a matrix of floats", MERGE_FIX)
        layers.setdefault(match[1], {})[match[2]] = location
    alphas = dict(adapter.layer_alphas_micro)
    if unknown_layers := alphas.keys() - layers.keys():
        raise _error(f"it has an alpha but no matrices for {min(unknown_layers)!a}", _SAVE_FIX)
    pairs = []
    for layer, sides in layers.items():
        if len(sides) != 2:
            raise _error(f"{layer} has only one of lora_A and lora_B", _SAVE_FIX)
        rank = sides["A"].shape[0]
        scale = alphas.get(layer, adapter.alpha_micro) / MICRO / (math.sqrt(rank) if adapter.rslora else rank)
        pairs.append(_Pair(layer.removeprefix(_PREFIX), sides["A"], sides["B"], scale))
    return pairs


def _split_rows(pair: _Pair, count: int) -> list[_Pair]:
    """Split the update of a layer that fuses `count` projections. They share A, and each has its own rows of B."""
    rows, rank = pair.b.shape
    bounds = [rows * index // count for index in range(count + 1)]
    row_bytes = rank * pair.b.dtype.itemsize
    return [
        pair._replace(b=TensorLocation(pair.b.dtype, (end - start, rank), pair.b.offset + start * row_bytes))
        for start, end in pairwise(bounds)
    ]


def _check_pair(pair: _Pair, name: str, shape: tuple[int, ...]) -> None:
    if ".experts" in pair.layer:
        raise _error(f"it adapts experts ({pair.layer})", MERGE_FIX)
    if len(shape) != 2 or name in VOCABULARY_TENSORS or name.endswith(NOT_LINEAR):
        raise _error(f"its base model has no linear layer {pair.layer}", _BASE_FIX)
    rank = pair.a.shape[0]
    if rank > ADAPTER_RANK_MAX:
        raise _error(f"{pair.layer} has rank {rank}, and the limit is {ADAPTER_RANK_MAX}", MERGE_FIX)
    rows, columns = shape
    if pair.a.shape != (rank, columns) or pair.b.shape != (rows, rank):
        problem = f"{pair.layer} has matrices of {pair.b.shape} and {pair.a.shape}, but the base model's is {shape}"
        raise _error(problem, _BASE_FIX)


def _error(problem: str, fix: str) -> LocalError:
    return LocalError(problem, field="adapter", fix=fix)
