"""The frozen tensors of an order: those that the buyer uploads, and those that lie in files from a model hub."""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NoReturn

import numpy as np
import torch
from torch import Tensor

from ...protocol.errors import LocalError
from ...protocol.hub import HubFile, HubTensor
from ...protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ...protocol.order import ProgramOrder
from ..data.mapped import release_pages
from ..data.tensors import BFLOAT16, TYPES, Array, BadTensors, layout_of, read_tensors
from ..limits import NF4_BLOCK
from ..program.dataflow import FLOAT_TYPES
from ..program.document import ModelTensor, ProgramDocument
from ..program.nf4 import quantize
from ..program.operations import SIZES
from ..program.stored_weights import StoredWeight, Weight
from .layout import aligned_copy

_QUANTIZED_AT_ONCE = 1 << 21  # numbers


@dataclass(frozen=True, slots=True)
class FrozenTensor:
    """One of them: what the graph expects, and how it is stored."""

    held: ModelTensor
    stored_dtype: str
    array: Array | None  # a read-only view into a blob; None where a buyer checks its order without the hub's files
    on_hub: bool
    nf4: bool
    parts: Sequence[Array] = ()  # instead of `array`, where it is stored in several: flat, and in their order

    @property
    def is_converted(self) -> bool:
        """Whether it is converted for each use. A vector is not worth that, and is converted once."""
        narrower = SIZES[self.stored_dtype] < SIZES[self.held.dtype]
        return self.nf4 or (narrower and len(self.held.shape) > 1)

    @property
    def memory_bytes(self) -> int:
        """On the device."""
        count = math.prod(self.held.shape)
        if self.nf4:
            return -(-count // NF4_BLOCK) * (NF4_BLOCK // 2 + 4)
        return count * SIZES[self.stored_dtype if self.is_converted else self.held.dtype]

    def on(self, device: torch.device) -> Weight:
        """On a CPU a hub's tensor stays in its memory-mapped file, unless it is quantized."""
        array = self.array
        dtype = getattr(torch, self.held.dtype)
        if self.parts:
            stacked = self._stacked(device)
            return StoredWeight(stacked, dtype) if self.is_converted else stacked.to(dtype)
        assert array is not None, "its file is here"
        if self.nf4:
            return StoredWeight(quantize(_pieces(array), torch.Size(self.held.shape), dtype, device), dtype)
        tensor = shared_tensor(array) if self.on_hub and device.type == "cpu" else aligned_copy(array, device)
        if not tensor.is_cpu or not self.on_hub:
            release_pages(array.ctypes.data, array.nbytes)
        return StoredWeight(tensor, dtype) if self.is_converted else tensor.to(dtype)

    def _stacked(self, device: torch.device) -> Tensor:
        stacked = torch.empty(self.held.shape, dtype=getattr(torch, self.stored_dtype), device=device)
        for row, part in zip(stacked.view(len(self.parts), -1), self.parts, strict=True):
            row.copy_(shared_tensor(part))
            release_pages(part.ctypes.data, part.nbytes)
        return stacked


def _pieces(array: Array) -> Iterator[Tensor]:
    """Flat. The file's pages are let go behind them, so that the unquantized model is never in memory."""
    flat = array.reshape(-1)
    for first in range(0, len(flat), _QUANTIZED_AT_ONCE):
        piece = flat[first : first + _QUANTIZED_AT_ONCE]
        yield shared_tensor(piece)
        release_pages(piece.ctypes.data, piece.nbytes)


@dataclass(frozen=True, slots=True)
class FrozenWeights:
    """All frozen tensors of an order, checked against its graph."""

    tensors: Sequence[FrozenTensor]
    absent: tuple[HubFile, ...]
    fetched_bytes: int  # what a node downloads for them
    memory_bytes: int

    @property
    def converted(self) -> frozenset[str]:
        """Names of those that are converted for each use."""
        return frozenset(one.held.name for one in self.tensors if one.is_converted)

    def on(self, device: torch.device) -> dict[str, Weight]:
        """The tensors by name. Raises LocalError."""
        if self.absent:
            raise LocalError(f"{self.absent[0]} is missing", field="order", fix="fetch all files that it references")
        return {one.held.name: one.on(device) for one in self.tensors}


def read_frozen(
    order: ProgramOrder, document: ProgramDocument, blobs: Mapping[str, bytes | memoryview]
) -> FrozenWeights:
    """Raises LocalError unless every frozen tensor of the graph has exactly one source."""
    left = {index: held for index, held in enumerate(document.tensors) if held.kind == "fixed"}
    tensors = list[FrozenTensor]()
    nf4 = _quantized_names(document)
    for index, parts in _hub_parts(order, blobs).items():
        held = left.pop(index, None)
        if held is None or held.dtype not in FLOAT_TYPES:
            _refuse(parts[0][0], f"tensor {index} is not a frozen floating-point tensor")
        tensors.append(_from_hub(held, parts, blobs, nf4=held.name in nf4))
    uploaded = _read_uploaded(list(left.values()), b"" if order.fixed is None else blobs[order.fixed])
    layout = layout_of(uploaded)
    for held in left.values():
        tensors.append(
            FrozenTensor(held, layout[held.name][0], uploaded[held.name], on_hub=False, nf4=held.name in nf4)
        )
    absent = tuple(file for file in order.hub_files if file.cid not in blobs)
    fetched = order.hub_bytes + sum(array.nbytes for array in uploaded.values())
    # nodes bound what they download by the announced memory
    memory = max(sum(one.memory_bytes for one in tensors), -(-order.hub_bytes // HUB_BYTES_PER_MEMORY_BYTE))
    return FrozenWeights(tensors, absent, fetched, memory)


_Parts = list[tuple[HubFile, HubTensor, int]]  # each with its number


def _hub_parts(order: ProgramOrder, blobs: Mapping[str, bytes | memoryview]) -> dict[int, _Parts]:
    """By the index of each tensor, in their order."""
    found: dict[int, _Parts] = {}
    for file in order.hub_files:
        if (blob := blobs.get(file.cid)) is not None and len(blob) != file.size:
            _refuse(file, f"has {len(blob)} bytes, not {file.size}")
        for stored, part in zip(file.tensors, file.parts or [0] * len(file.tensors), strict=True):
            found.setdefault(stored.index, []).append((file, stored, part))
    return {index: sorted(parts, key=lambda one: one[2]) for index, parts in found.items()}


def _from_hub(held: ModelTensor, parts: _Parts, blobs: Mapping[str, bytes | memoryview], *, nf4: bool) -> FrozenTensor:
    (count, rest) = divmod(math.prod(held.shape), len(parts))
    dtype = parts[0][1].dtype
    arrays = []
    for number, (file, stored, part) in enumerate(parts):
        if part != number:
            _refuse(file, f"{held.name[:60]!a} is named twice, or lacks a part")
        if rest or stored.dtype != dtype or (number and (nf4 or not count)):
            _refuse(file, f"{held.name[:60]!a} cannot be made of these {len(parts)} parts")
        if stored.offset + count * SIZES[dtype] > file.size:
            _refuse(file, f"{held.name[:60]!a} lies beyond its end")
        if (blob := blobs.get(file.cid)) is not None:
            arrays.append(np.frombuffer(blob, TYPES[dtype], count, stored.offset))
    if len(parts) == len(arrays) == 1:
        return FrozenTensor(held, dtype, arrays[0].reshape(held.shape), on_hub=True, nf4=nf4)
    return FrozenTensor(held, dtype, None, on_hub=True, nf4=nf4, parts=arrays)


def _quantized_names(document: ProgramDocument) -> set[str]:
    frozen = (held for held in document.tensors if held.kind == "fixed" and held.dtype in FLOAT_TYPES)
    names = set(document.nf4 or ())
    if odd := names - {held.name for held in frozen if math.prod(held.shape)}:
        message = f"{min(odd)[:60]!a} is not a frozen floating-point tensor"
        raise LocalError(message, field="program.nf4", fix="capture the module again")
    return names


def _refuse(file: HubFile, message: str) -> NoReturn:
    raise LocalError(f"{file}: {message}", field="hub", fix="capture the module again")


def _read_uploaded(expected: list[ModelTensor], blob: bytes | memoryview) -> Mapping[str, Array]:
    wanted: dict[str, tuple[str, tuple[int, ...]]] = {held.name: (held.dtype, held.shape) for held in expected}
    try:
        found = read_tensors(blob) if blob else {}
        layout = layout_of(found)
    except BadTensors as error:
        raise LocalError(str(error), field="fixed", fix="capture the module again") from None
    for name, (dtype, shape) in layout.items():
        if dtype in FLOAT_TYPES and any(wanted.get(name) == (other, shape) for other in FLOAT_TYPES):  # its stored type
            wanted[name] = dtype, shape
    if layout != wanted:
        odd = sorted(set(layout.items()) ^ set(wanted.items()))[0][0]
        raise LocalError(
            f"does not match the captured graph: see {odd[:60]!a}", field="fixed", fix="capture the module again"
        )
    return found


def shared_tensor(array: Array) -> Tensor:
    """A CPU tensor over the array's own memory, which may be read-only. Only a misaligned array is copied."""
    if array.dtype == BFLOAT16:
        return shared_tensor(array.view(np.int16)).view(torch.bfloat16)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "The given NumPy array is not writable")
        return torch.from_numpy(array if array.flags.aligned else array.copy())
