"""A model's tensors from memory-mapped safetensors files, dequantized or rounded to the values that training uses."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec
import numpy as np

from ....executor.data.quantized import Quantization, QuantizedEntry, group_tensors, malformed
from ....executor.data.tensors import FLOAT8, BadTensors, TensorLocation, locate_tensors, type_name
from ....executor.families import FAMILIES
from ....executor.limits import NF4_PIECE, QUANTIZED_COMPONENTS_MAX
from ....protocol.errors import LocalError
from ....protocol.units import Precision
from .architecture import Architecture, Array
from .configuration import read_architecture, stored_quantization
from .encoder import EncoderShape
from .weights import WEIGHTS, StoredTensor, Weights, stored_tensors

if TYPE_CHECKING:
    from ....executor.program.quantized_weights import QuantizedWeight

_PART_NUMBERS = 1 << 22
VOCABULARY_TENSORS = ("token_embd.weight", "per_layer_token_embd.weight", "output.weight")
_OUTPUT_PROJECTION = re.compile(r"\.(o_proj|out_proj|down_proj|w2|output_linear|per_layer_projection)\.weight$")
"""The linear layers whose outputs have the hidden size. For all others, the inputs do."""


class Shard(NamedTuple):
    """A safetensors file of `size` bytes. As long as no tensor is read, `data` may be just its header."""

    data: bytes | memoryview
    size: int


class MappedWeights(Weights):
    """The tensors of `shards`. With `nf4`, linear layers have the values that a training in that precision used."""

    def __init__(
        self,
        shards: Sequence[Shard],
        architecture: Architecture | EncoderShape,
        quantization: Quantization | None = None,
        nf4: Precision | None = None,
        *,
        nf4_experts: bool = False,
    ) -> None:
        self._nf4 = nf4
        self._experts_nf4 = nf4 if nf4_experts else None
        routers = {family.router for family in FAMILIES if family.router}
        self._not_linear = {"embed_tokens", "embed_tokens_per_layer", "embeddings", "lm_head", "experts", *routers}
        self.updates: dict[str, Array] = {}  # are added to the tensors of these GGUF names
        self._locations: dict[str, tuple[Shard, TensorLocation]] = {}
        for shard in shards:
            try:
                locations = locate_tensors(shard.data, shard.size, QUANTIZED_COMPONENTS_MAX)
            except BadTensors as error:
                raise LocalError(f"its weights cannot be read: {error}", field="from") from None
            self._locations |= {name: (shard, location) for name, location in locations.items()}
        layout = {name: (type_name(location), location.shape) for name, (_, location) in self._locations.items()}
        plain_names, entries = group_tensors(layout, quantization) if quantization else (list(layout), {})
        if unscaled_names := [name for name in plain_names if layout[name][0] == FLOAT8]:
            raise malformed(unscaled_names[0], "has no quantization_config in config.json")
        self._quantized = {name: _with_shape(name, entry, architecture.hidden_size) for name, entry in entries.items()}
        shapes = {name: layout[name][1] for name in plain_names}
        shapes |= {name: entry.encoding.shape for name, entry in self._quantized.items()}
        tensors = [StoredTensor(name, shape, partial(self._read_stored, name)) for name, shape in shapes.items()]
        super().__init__(tensors, architecture)

    def is_exact(self, name: str) -> bool:
        return name in self.updates  # Quantising would round a small update away.

    def read(self, name: str) -> Array:
        array = super().read(name)
        return array + self.updates[name] if name in self.updates else array

    def read_in_parts(self, name: str) -> Iterator[Array]:
        """Split the embeddings and the experts, which can take many GB as float32. `convert_tensor` changes neither."""
        if len(self.shapes[name]) == 3:
            yield from self._read_experts(name)
            return
        if name not in VOCABULARY_TENSORS or self.stored_names(name)[0] in self._quantized:
            yield self.read(name)
            return
        shard, location = self._locations[self.stored_names(name)[0]]
        step = max(1, _PART_NUMBERS // location.shape[-1])
        for first_row in range(0, location.shape[0], step):
            yield location.read(shard.data, slice(first_row, first_row + step))

    def _read_experts(self, name: str) -> Iterator[Array]:
        assert isinstance(self._architecture, Architecture)
        source = self._sources[name]
        for part in source.parts:
            for expert in self._stored_experts(part):
                yield np.ascontiguousarray(self._architecture.view_tensor(name, expert, source.is_fused))

    def _stored_experts(self, part: StoredTensor) -> Iterator[Array]:
        """Yield a matrix, or each matrix of a stack as a stack of one."""
        if part.name not in self._quantized:
            shard, location = self._locations[part.name]
            step = 1 if len(part.shape) == 3 else max(1, part.shape[0])
            for start in range(0, part.shape[0], step):
                expert = location.read(shard.data, slice(start, start + step))
                yield round_to_nf4(expert, self._experts_nf4) if self._experts_nf4 else expert
        elif len(part.shape) == 3:
            stack = self._load_quantized(part.name)
            for index in range(part.shape[0]):
                yield stack.expert(index).dequantize().float().numpy()[None]
        else:
            yield part.read()

    def _read_stored(self, name: str) -> Array:
        if name in self._quantized:
            return self._load_quantized(name).dequantize().float().numpy()
        shard, location = self._locations[name]
        array = location.read(shard.data)
        if self._nf4 is None or array.ndim != 2 or self._not_linear.intersection(name.split(".")):
            return array
        return round_to_nf4(array, self._nf4)

    def _load_quantized(self, name: str) -> QuantizedWeight:
        from ....executor.data.quantized_loading import load_quantized

        encoding, component_names = self._quantized[name]
        components = [
            np.frombuffer(shard.data, np.uint8, math.prod(location.shape) * location.dtype.itemsize, location.offset)
            for shard, location in (self._locations[component] for component in component_names)
        ]
        return load_quantized(name, encoding, [components], encoding.shape)


def _with_shape(name: str, entry: QuantizedEntry, hidden_size: int) -> QuantizedEntry:
    """Infer a bitsandbytes weight's shape, since a plan has only the headers. Reading the weight confirms it."""
    other_size, rest = divmod(math.prod(entry.encoding.shape), hidden_size)
    if rest or not entry.encoding.is_bitsandbytes:
        return entry
    shape = (hidden_size, other_size) if _OUTPUT_PROJECTION.search(name) else (other_size, hidden_size)
    return entry._replace(encoding=msgspec.structs.replace(entry.encoding, shape=shape))


def folder_weights(folder: Path) -> Weights:
    """Return the weights of the model in a local folder. Raises LocalError."""
    architecture = read_architecture(folder)
    tensors = list(stored_tensors(folder))  # This also reports a damaged file by its name.
    if (quantization := stored_quantization(folder)) is None:
        return Weights(tensors, architecture)
    files = [np.memmap(path, np.uint8, "r") for path in sorted(folder.glob(WEIGHTS))]
    return MappedWeights([Shard(file.data, len(file)) for file in files], architecture, quantization)


def round_to_nf4(array: Array, precision: Precision) -> Array:
    """Return the values that a training with `--quantize nf4` uses for a matrix."""
    import torch

    from ....executor.program.nf4 import quantize

    values = torch.from_numpy(array)
    dtype = torch.bfloat16 if precision == "bf16" else torch.float32
    pieces = torch.split(values.view(-1), NF4_PIECE)
    return quantize(pieces, values.shape, dtype, values.device).dequantize().float().numpy()
