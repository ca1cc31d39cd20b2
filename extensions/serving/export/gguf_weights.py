"""Writes a merged model as a GGUF file, quantising directly from float32."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import torch
from gguf import GGMLQuantizationType, quants
from torch import Tensor

from ....common.phases import advance_phase
from ....protocol.errors import LocalError
from ..gguf.architecture import Array
from ..gguf.configuration import read_architecture
from ..gguf.quantising import encode, tensor_types
from ..gguf.vocabulary import ChatTokens
from ..gguf.weights import StoredTensor, Weights
from ..gguf.writing import write_gguf
from .merging import MergedModel
from .rounding import FloatFormat, NumberFormat, UpdateMeasurement, chunks_to_write
from .threads import without_torch_threads

_FLOAT_TYPES = {"F32": torch.float32, "F16": torch.float16, "BF16": torch.bfloat16}
_TYPES_WITH_OFFSET = ("Q4_1", "Q5_1", "Q4_K", "Q5_K")
_K_QUANT_STEPS = {"Q4_K": 15, "Q5_K": 31, "Q6_K": 64}  # across the range of a block


def write_merged_gguf(
    model: MergedModel, folder: Path, target: Path, chat: ChatTokens, quantisation: str
) -> UpdateMeasurement:
    """Write `model` with the configuration and tokenizer in `folder`, and measure the update that the file holds."""
    weights = _MergedWeights(model, folder, quantisation)
    with without_torch_threads(), np.errstate(over="ignore", invalid="ignore"):  # An overflow is refused.
        write_gguf(folder, target, quantisation, chat, weights)
    return weights.measurement


@dataclass(frozen=True, slots=True)
class _BlockFormat:
    """A quantisation that stores blocks of numbers, each with its own step size."""

    tensor_type: GGMLQuantizationType

    def nearest(self, values: Tensor) -> Tensor:
        return torch.from_numpy(quants.dequantize(encode(values.numpy(), self.tensor_type), self.tensor_type))

    def dithered(self, values: Tensor, uniform: Tensor) -> Tensor:
        name = self.tensor_type.name
        blocks = values.view(-1, 16 if name == "Q6_K" else 32)
        # A block's extremes determine its step size, so they must neither move nor be overtaken.
        if name in _TYPES_WITH_OFFSET:
            low, high = blocks.aminmax(dim=1, keepdim=True)
        else:
            high = blocks.abs().amax(dim=1, keepdim=True)
            low = -high
        if name in _K_QUANT_STEPS:  # Its encoder searches for a step size near this one.
            steps = (high - low) / _K_QUANT_STEPS[name]
        else:  # A block begins with its step size.
            encoded = encode(values.numpy(), self.tensor_type).reshape(len(blocks), -1)
            steps = torch.from_numpy(encoded[:, :2].copy().view(np.float16)).float()
        dithered = blocks + steps * (uniform.view_as(blocks) - 0.5)
        is_inside = (low < torch.minimum(blocks, dithered)) & (torch.maximum(blocks, dithered) < high)
        return torch.where(is_inside, dithered, blocks).view(-1)


class _MergedWeights(Weights):
    """The tensors of a merged model, prepared so that quantising them keeps the update."""

    def __init__(self, model: MergedModel, folder: Path, quantisation: str) -> None:
        architecture = read_architecture(folder)
        stored = {name: _stored(name, tensor) for name, tensor in model.base.tensors.items()}
        before = {name: _stored(name, change.before) for name, change in model.changes.items()}
        after = {name: _stored(name, change.before, change.after) for name, change in model.changes.items()}
        super().__init__((stored | after).values(), architecture)
        self._before = Weights((stored | before).values(), architecture)
        self.measurement = UpdateMeasurement()
        self._changed_types = {
            name: tensor_type
            for name, tensor_type in tensor_types(self.shapes, quantisation).items()
            if model.changes.keys() & self.stored_names(name)
        }

    def read_in_parts(self, name: str) -> Iterator[Array]:
        advance_phase(name)
        if name not in self._changed_types:
            yield self.read(name)
            return
        tensor_type = self._changed_types[name]
        before = torch.from_numpy(self._before.read(name))
        after = torch.from_numpy(self.read(name))
        try:
            for values in chunks_to_write(before, after, _number_format(tensor_type), name, self.measurement):
                yield values.numpy()
        except OverflowError:
            problem = f"the merged weights do not fit {tensor_type.name}"
            raise LocalError(problem, field="quantize", fix="choose f32") from None


def _number_format(tensor_type: GGMLQuantizationType) -> NumberFormat:
    dtype = _FLOAT_TYPES.get(tensor_type.name)
    return _BlockFormat(tensor_type) if dtype is None else FloatFormat(dtype)


def _stored(name: str, tensor: Tensor, compute: Callable[[], Tensor] | None = None) -> StoredTensor:
    """Describe `tensor`, or else the result of `compute`, which has the same shape."""
    return StoredTensor(name, tuple(tensor.shape), lambda: (compute() if compute else tensor).float().numpy())
