"""Presents each quantized weight of a repository or a folder as one stored tensor, which placeholders can refer to."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import msgspec
import numpy as np
from torch import Tensor

from ...executor.data.quantized import Quantization, group_tensors, malformed, read_quantization, read_state
from ...executor.data.quantized_loading import load_quantized
from ...executor.data.tensors import FLOAT8
from ...executor.program.encoding import Encoding
from ..capture.placeholders import QuantizedSource

if TYPE_CHECKING:
    from .hub_index import RemoteTensor


@dataclass(frozen=True, slots=True, eq=False)
class QuantizedTensor(QuantizedSource):
    """A quantized weight, or a stack of them. `components` has the stored tensors of each."""

    name: str
    encoding: Encoding
    components: tuple[tuple[RemoteTensor, ...], ...]
    shape: tuple[int, ...]

    @property
    def dtype(self) -> str:
        """A dtype that holds the dequantized values exactly."""
        return "float32"

    @property
    def parts(self) -> tuple[RemoteTensor, ...]:
        """All stored tensors, as in `StackedTensor`."""
        return tuple(tensor for tensors in self.components for tensor in tensors)

    def with_columns(self, columns: int) -> QuantizedTensor:
        """Give a bitsandbytes weight the shape that its header lacks. Reading its state confirms that shape."""
        rows, rest = divmod(math.prod(self.shape), columns)
        if rest or not self.encoding.is_bitsandbytes:
            return self
        shape = rows, columns
        return replace(self, encoding=msgspec.structs.replace(self.encoding, shape=shape), shape=shape)

    def dequantize(self, read: Callable[[RemoteTensor], bytes]) -> Tensor:
        parts = [[np.frombuffer(read(tensor), np.uint8) for tensor in tensors] for tensors in self.components]
        return load_quantized(self.name, self.encoding, parts, self.shape).dequantize().contiguous()

    def __str__(self) -> str:
        return f"{self.components[0][0].file.repository}:{self.name}"

    def __deepcopy__(self, memo: object) -> QuantizedTensor:
        return self


def take_quantization(config: Any) -> Quantization | None:
    """Remove the quantization from a configuration of Transformers, and return it. Raises BadQuantization."""
    sections = (config, getattr(config, "text_config", None) or config)
    entries = [vars(section).pop("quantization_config", None) for section in sections]
    settings: Any = entries[0] or entries[1]
    fields = msgspec.json.decode(settings.to_json_string(False)) if hasattr(settings, "to_json_string") else settings
    return read_quantization({"quantization_config": fields})


def grouped_index(
    index: Mapping[str, RemoteTensor], quantization: Quantization | None
) -> dict[str, RemoteTensor | QuantizedTensor]:
    """Return a checkpoint's weights under the names that they would have unquantized. Raises BadQuantization."""
    if quantization is None:
        return {name: tensor for name, tensor in index.items() if tensor.dtype != FLOAT8}
    layout = {name: (tensor.dtype, tensor.shape) for name, tensor in index.items()}
    plain_names, entries = group_tensors(layout, quantization)
    weights: dict[str, RemoteTensor | QuantizedTensor] = {name: index[name] for name in plain_names}
    for name, (encoding, components) in entries.items():
        weights[name] = QuantizedTensor(name, encoding, (tuple(index[part] for part in components),), encoding.shape)
    return weights


def stack_quantized(parts: Sequence[RemoteTensor | QuantizedTensor], experts: int) -> QuantizedTensor:
    """Join the matrices of a layer's experts. Raises BadQuantization unless they all have one encoding."""
    quantized = [part for part in parts if isinstance(part, QuantizedTensor)]
    first = quantized[0]
    if len(quantized) < len(parts) or any(part.encoding != first.encoding for part in quantized):
        raise malformed(first.name, "is not stored like the other experts of its layer")
    shape = experts, len(parts) // experts * first.shape[0], *first.shape[1:]
    return replace(first, components=tuple(part.components[0] for part in quantized), shape=shape)


def check_states(weights: Iterable[object]) -> None:
    """Check one bitsandbytes state for each encoding, since each takes a request. Nodes check all of them."""
    samples = {weight.encoding: weight for weight in weights if isinstance(weight, QuantizedTensor)}
    for encoding, weight in samples.items():
        if encoding.is_bitsandbytes:
            read_state(weight.name, weight.components[0][2].download(), encoding)
