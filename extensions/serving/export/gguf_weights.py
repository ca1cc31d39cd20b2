"""Writes a merged model as a GGUF file, quantising directly from float32."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import torch
from gguf import GGMLQuantizationType, quant_shape_to_byte_shape, quants
from torch import Tensor

from ....common.phases import advance_phase, begin_phase
from ....protocol.errors import LocalError
from ..gguf.architecture import Array
from ..gguf.configuration import read_architecture
from ..gguf.quantising import encode, tensor_types
from ..gguf.vocabulary import ChatTokens
from ..gguf.weights import StoredTensor, Weights
from ..gguf.writing import write_gguf
from .merging import MergedModel
from .rounding import FloatFormat, NumberFormat, UpdateMeasurement, values_to_write

_FLOAT_TYPES = {"F32": torch.float32, "F16": torch.float16, "BF16": torch.bfloat16}
_TYPES_WITH_OFFSET = ("Q4_1", "Q5_1", "Q4_K", "Q5_K")
_K_QUANT_STEPS = {"Q4_K": 15, "Q5_K": 31, "Q6_K": 64}  # across the range of a block


def write_merged_gguf(
    model: MergedModel, folder: Path, target: Path, chat: ChatTokens, quantisation: str
) -> UpdateMeasurement:
    """Write `model` with the configuration and tokenizer in `folder`, and measure the update in the written file."""
    weights = _MergedWeights(model, folder, quantisation)
    with np.errstate(over="ignore", invalid="ignore"):  # `measure` refuses a file with an overflow.
        offsets = write_gguf(folder, target, quantisation, chat, weights)
        begin_phase("measuring the update in the written file")
        return weights.measure(target, offsets)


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
        before = {name: change.before for name, change in model.changes.items()}
        after = {name: change.after for name, change in model.changes.items()}
        super().__init__(_stored(model.base.tensors | after), architecture)
        self._before = Weights(_stored(model.base.tensors | before), architecture)
        self._changed_types = {
            name: tensor_type
            for name, tensor_type in tensor_types(self.shapes, quantisation).items()
            if model.changes.keys() & self.stored_names(name)
        }

    def read(self, name: str) -> Array:
        advance_phase(name)
        if name not in self._changed_types:
            return super().read(name)
        return values_to_write(*self._exact(name), _number_format(self._changed_types[name]), name).numpy()

    def measure(self, path: Path, offsets: dict[str, int]) -> UpdateMeasurement:
        """Read the changed tensors back from the file, and compare them with the exact merge."""
        measurement = UpdateMeasurement()
        for name, tensor_type in self._changed_types.items():
            shape = quant_shape_to_byte_shape(self.shapes[name], tensor_type)
            encoded = np.fromfile(path, np.uint8, int(np.prod(shape)), offset=offsets[name]).reshape(shape)
            written = quants.dequantize(encoded, tensor_type)
            if not np.isfinite(written).all():
                raise LocalError(
                    f"the merged weights do not fit {tensor_type.name}", field="quantize", fix="choose f32"
                )
            measurement.add(*self._exact(name), torch.from_numpy(written), _number_format(tensor_type))
        return measurement

    def _exact(self, name: str) -> tuple[Tensor, Tensor]:
        return torch.from_numpy(self._before.read(name)), torch.from_numpy(super().read(name))


def _number_format(tensor_type: GGMLQuantizationType) -> NumberFormat:
    dtype = _FLOAT_TYPES.get(tensor_type.name)
    return _BlockFormat(tensor_type) if dtype is None else FloatFormat(dtype)


def _stored(tensors: dict[str, Tensor]) -> list[StoredTensor]:
    return [StoredTensor(name, tuple(tensor.shape), partial(_as_array, tensor)) for name, tensor in tensors.items()]


def _as_array(tensor: Tensor) -> Array:
    return tensor.float().numpy()
