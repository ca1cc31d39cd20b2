"""A hub model's tensors, read from memory-mapped safetensors files and optionally rounded as in a QLoRA training."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

import numpy as np

from ...protocol.errors import LocalError
from ...protocol.units import Precision
from ..data.tensors import BadTensors, TensorLocation, locate_tensors
from ..limits import NF4_PIECE
from .architecture import Architecture, Array
from .encoder import EncoderShape
from .weights import StoredTensor, Weights

_PART_NUMBERS = 1 << 22
VOCABULARY_TENSORS = ("token_embd.weight", "per_layer_token_embd.weight", "output.weight")
_NOT_NF4 = re.compile(r"embed_tokens|lm_head|\.(embeddings|experts|gate|router)\.")
"""The matrices that training does not round."""


class Shard(NamedTuple):
    """A safetensors file of `size` bytes. As long as no tensor is read, `data` may be just its header."""

    data: bytes | memoryview
    size: int


class MappedWeights(Weights):
    """The tensors of `shards`. With `nf4`, linear layers have the values that a training in that precision used."""

    def __init__(
        self, shards: Sequence[Shard], architecture: Architecture | EncoderShape, nf4: Precision | None = None
    ) -> None:
        self._nf4 = nf4
        self.updates: dict[str, Array] = {}  # are added to the tensors of these GGUF names
        self._locations: dict[str, tuple[Shard, TensorLocation]] = {}
        for shard in shards:
            try:
                locations = locate_tensors(shard.data, shard.size)
            except BadTensors as error:
                raise LocalError(f"its weights cannot be read: {error}", field="from") from None
            self._locations |= {name: (shard, location) for name, location in locations.items()}
        tensors = [
            StoredTensor(name, location.shape, partial(self._read_stored, name))
            for name, (_, location) in self._locations.items()
        ]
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
        if name not in VOCABULARY_TENSORS:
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
            shard, location = self._locations[part.name]
            step = 1 if len(part.shape) == 3 else max(1, part.shape[0])
            for start in range(0, part.shape[0], step):
                expert = location.read(shard.data, slice(start, start + step))
                yield np.ascontiguousarray(self._architecture.view_tensor(name, expert, source.is_fused))

    def _read_stored(self, name: str) -> Array:
        shard, location = self._locations[name]
        array = location.read(shard.data)
        if self._nf4 is None or array.ndim != 2 or _NOT_NF4.search(name):
            return array
        return round_to_nf4(array, self._nf4)


def round_to_nf4(array: Array, precision: Precision) -> Array:
    """Return the values that a training with `--quantize nf4` uses for a matrix."""
    import torch

    from ..program.nf4 import quantize

    values = torch.from_numpy(array)
    dtype = torch.bfloat16 if precision == "bf16" else torch.float32
    pieces = torch.split(values.view(-1), NF4_PIECE)
    return quantize(pieces, values.shape, dtype, values.device).dequantize().float().numpy()
