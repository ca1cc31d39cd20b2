"""Validates and loads an order's frozen tensors, which the buyer uploads or which come from a model hub's files."""

from __future__ import annotations

import math
import warnings
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NoReturn

import numpy as np
import torch
from torch import Tensor

from ...protocol.errors import LocalError
from ...protocol.hub import HubFile, HubTensor
from ...protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ...protocol.order import ProgramOrder
from ..data.mapped import release_pages
from ..data.quantized_loading import load_quantized
from ..data.tensors import BFLOAT16, TYPES, Array, BadTensors, layout_of, read_tensors
from ..limits import NF4_BLOCK, QUANTIZED_COMPONENTS_MAX
from ..program.dataflow import FLOAT_TYPES
from ..program.document import ModelTensor, ProgramDocument
from ..program.encoding import Encoding
from ..program.nf4 import quantize
from ..program.operations import SIZES
from ..program.stored_weights import StoredWeight, Weight, deferred_cast, uploaded_on_use
from .layout import aligned_copy
from .quantized_sources import UPLOADED_BYTES, Parts, invalid_quantized, locate_parts

_QUANTIZE_CHUNK = 1 << 21  # elements


@dataclass(frozen=True, slots=True)
class FrozenTensor:
    """A frozen tensor's specification in the graph, and its stored data."""

    held: ModelTensor
    stored_dtype: str
    array: Array | None  # a read-only view into a blob; None where a buyer checks its order without the hub's files
    on_hub: bool
    nf4: bool
    parts: Sequence[Array] = ()  # flat parts in order, instead of `array`, if the tensor is stored in several
    encoding: Encoding | None = None  # set if the tensor is stored quantized, as `components`
    components: Parts = ()

    @property
    def is_converted(self) -> bool:
        """Whether the tensor is upcast or dequantized on each use. Vectors are small, so they are upcast once."""
        narrower = SIZES[self.stored_dtype] < SIZES[self.held.dtype]
        return self.nf4 or self.encoding is not None or (narrower and len(self.held.shape) > 1)

    @property
    def memory_bytes(self) -> int:
        """The tensor's size on the device."""
        count = math.prod(self.held.shape)
        if self.encoding is not None:
            return len(self.components) * self.encoding.memory_bytes
        if self.nf4:
            return -(-count // NF4_BLOCK) * (NF4_BLOCK // 2 + 4)
        return count * SIZES[self.stored_dtype if self.is_converted else self.held.dtype]

    def on(self, device: torch.device) -> Weight:
        """Load the tensor onto `device`. On a CPU, an unquantized hub tensor stays in its memory-mapped file."""
        array = self.array
        dtype = getattr(torch, self.held.dtype)
        if self.encoding is not None:
            weight = load_quantized(self.held.name, self.encoding, self.components, self.held.shape, device)
            weight = replace(weight, dtype=dtype) if weight.dtype == torch.float32 else weight
            return deferred_cast(StoredWeight(weight, weight.dtype), dtype=dtype)
        if self.nf4:
            pieces = (piece for part in (self.parts if array is None else [array]) for piece in _pieces(part))
            return StoredWeight(quantize(pieces, torch.Size(self.held.shape), dtype, device), dtype)
        if self.parts:
            stacked = self._stacked(device)
            return StoredWeight(stacked, dtype) if self.is_converted else stacked.to(dtype)
        assert array is not None, "its file is here"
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
    """Yield flat chunks and release their pages, so that the whole unquantized model is never in memory."""
    flat = array.reshape(-1)
    for first in range(0, len(flat), _QUANTIZE_CHUNK):
        piece = flat[first : first + _QUANTIZE_CHUNK]
        yield shared_tensor(piece)
        release_pages(piece.ctypes.data, piece.nbytes)


@dataclass(frozen=True, slots=True)
class FrozenWeights:
    """All frozen tensors of an order, checked against its graph."""

    tensors: Sequence[FrozenTensor]
    absent: tuple[HubFile, ...]
    fetched_bytes: int  # download size
    memory_bytes: int

    @property
    def converted(self) -> frozenset[str]:
        """The names of the tensors that are upcast or dequantized on each use."""
        return frozenset(tensor.held.name for tensor in self.tensors if tensor.is_converted)

    def on(self, device: torch.device, in_ram: Collection[str] = ()) -> dict[str, Weight]:
        """Load all tensors but those `in_ram` onto `device`, by name. Raises LocalError if a hub file is missing."""
        if self.absent:
            raise LocalError(f"{self.absent[0]} is missing", field="order", fix="fetch all files that it references")
        weights: dict[str, Weight] = {}
        for tensor in self.tensors:
            name = tensor.held.name
            weights[name] = (
                uploaded_on_use(tensor.on(torch.device("cpu")), device) if name in in_ram else tensor.on(device)
            )
        return weights


def read_frozen(
    order: ProgramOrder, document: ProgramDocument, blobs: Mapping[str, bytes | memoryview]
) -> FrozenWeights:
    """Locate the graph's frozen tensors in `blobs`. Raises LocalError unless each has exactly one source."""
    _check_quantized(document)
    nf4 = set(document.nf4 or ())
    encodings = document.quantized or {}
    remaining = {
        index: spec
        for index, spec in enumerate(document.tensors)
        if spec.kind == "fixed" and spec.name not in encodings
    }
    tensors = list[FrozenTensor]()
    for index, parts in _hub_parts(order, blobs).items():
        spec = remaining.pop(index, None)
        if spec is None or spec.dtype not in FLOAT_TYPES:
            _refuse(parts[0][0], f"tensor {index} is not a frozen floating-point tensor")
        tensors.append(_from_hub(spec, parts, blobs, nf4=spec.name in nf4))
    blob = b"" if order.fixed is None else blobs[order.fixed]
    uploaded = _read_uploaded(list(remaining.values()), blob, {*encodings, UPLOADED_BYTES} if encodings else set())
    tensors += _stored_quantized(order, document, uploaded, blobs)
    layout = layout_of(uploaded)
    for spec in remaining.values():
        tensors.append(
            FrozenTensor(spec, layout[spec.name][0], uploaded[spec.name], on_hub=False, nf4=spec.name in nf4)
        )
    absent = tuple(file for file in order.hub_files if file.cid not in blobs)
    fetched_bytes = order.hub_bytes + sum(array.nbytes for array in uploaded.values())
    # Nodes limit downloads in proportion to the announced memory, so it must cover the hub files.
    memory = max(sum(tensor.memory_bytes for tensor in tensors), -(-order.hub_bytes // HUB_BYTES_PER_MEMORY_BYTE))
    return FrozenWeights(tensors, absent, fetched_bytes, memory)


_Parts = list[tuple[HubFile, HubTensor, int]]  # file, tensor and part number


def _hub_parts(order: ProgramOrder, blobs: Mapping[str, bytes | memoryview]) -> dict[int, _Parts]:
    """Return the sorted parts of each hub tensor, keyed by the tensor's index in the document."""
    parts_by_index: dict[int, _Parts] = {}
    for file in order.hub_files:
        if (blob := blobs.get(file.cid)) is not None and len(blob) != file.size:
            _refuse(file, f"has {len(blob)} bytes, not {file.size}")
        for stored, part in zip(file.tensors, file.parts or [0] * len(file.tensors), strict=True):
            parts_by_index.setdefault(stored.index, []).append((file, stored, part))
    return {index: sorted(parts, key=lambda entry: entry[2]) for index, parts in parts_by_index.items()}


def _from_hub(spec: ModelTensor, parts: _Parts, blobs: Mapping[str, bytes | memoryview], *, nf4: bool) -> FrozenTensor:
    (count, rest) = divmod(math.prod(spec.shape), len(parts))
    dtype = parts[0][1].dtype
    arrays = []
    for number, (file, stored, part) in enumerate(parts):
        if part != number:
            _refuse(file, f"{spec.name[:60]!a} is named twice, or lacks a part")
        if rest or stored.dtype != dtype or (number and ((nf4 and count % NF4_BLOCK) or not count)):
            _refuse(file, f"{spec.name[:60]!a} cannot be made of these {len(parts)} parts")
        if stored.offset + count * SIZES[dtype] > file.size:
            _refuse(file, f"{spec.name[:60]!a} lies beyond its end")
        if (blob := blobs.get(file.cid)) is not None:
            arrays.append(np.frombuffer(blob, TYPES[dtype], count, stored.offset))
    if len(parts) == len(arrays) == 1:
        return FrozenTensor(spec, dtype, arrays[0].reshape(spec.shape), on_hub=True, nf4=nf4)
    return FrozenTensor(spec, dtype, None, on_hub=True, nf4=nf4, parts=arrays)


def _check_quantized(document: ProgramDocument) -> None:
    frozen = {spec.name: spec for spec in document.tensors if spec.kind == "fixed" and spec.dtype in FLOAT_TYPES}
    blocks = {name: encoding.flat_block for name, encoding in (document.quantized or {}).items()}
    for name, block in (dict.fromkeys(document.nf4 or (), NF4_BLOCK) | blocks).items():
        if name not in frozen or not math.prod(shape := frozen[name].shape):
            raise invalid_quantized(name, "is not a frozen floating-point tensor")
        if len(shape) == 3 and math.prod(shape[1:]) % block:
            raise invalid_quantized(name, "has experts that do not consist of whole blocks")


def _stored_quantized(
    order: ProgramOrder,
    document: ProgramDocument,
    uploaded: Mapping[str, Array],
    blobs: Mapping[str, bytes | memoryview],
) -> Iterator[FrozenTensor]:
    if not (encodings := document.quantized):
        return
    empty = np.empty(0, np.uint8)
    uploaded_bytes = uploaded.get(UPLOADED_BYTES, empty).reshape(-1).view(np.uint8)
    files: list[tuple[int, Array | None]] = [(len(uploaded_bytes), uploaded_bytes)]
    for file in order.hub_files:
        files.append((file.size, np.frombuffer(blobs[file.cid], np.uint8) if file.cid in blobs else None))
    component_count = 0
    for spec in document.tensors:
        if encoding := encodings.get(spec.name):
            table = uploaded.get(spec.name, empty)
            component_count += table.size // 3
            if component_count > QUANTIZED_COMPONENTS_MAX:
                message = f"stores its quantized weights in more than {QUANTIZED_COMPONENTS_MAX} tensors"
                raise LocalError(message, field="model", fix="use a model with fewer experts")
            parts = locate_parts(spec, encoding, table, files)
            on_hub = bool(table[..., 0].any())
            yield FrozenTensor(spec, spec.dtype, None, on_hub, nf4=False, encoding=encoding, components=parts)


def _refuse(file: HubFile, message: str) -> NoReturn:
    raise LocalError(f"{file}: {message}", field="hub", fix="capture the module again")


def _read_uploaded(expected: list[ModelTensor], blob: bytes | memoryview, other_names: set[str]) -> Mapping[str, Array]:
    """Read the uploaded tensors, which must match `expected`. The caller checks those in `other_names`."""
    expected_layout: dict[str, tuple[str, tuple[int, ...]]] = {spec.name: (spec.dtype, spec.shape) for spec in expected}
    try:
        arrays = read_tensors(blob) if blob else {}
        layout = {
            name: entry
            for name, entry in layout_of(arrays).items()
            if name in expected_layout or name not in other_names
        }
    except BadTensors as error:
        raise LocalError(str(error), field="fixed", fix="capture the module again") from None
    for name, (dtype, shape) in layout.items():
        # A floating-point tensor may be stored in another floating-point dtype.
        if dtype in FLOAT_TYPES and any(expected_layout.get(name) == (other, shape) for other in FLOAT_TYPES):
            expected_layout[name] = dtype, shape
    if layout != expected_layout:
        mismatch = sorted(set(layout.items()) ^ set(expected_layout.items()))[0][0]
        raise LocalError(
            f"does not match the captured graph: see {mismatch[:60]!a}", field="fixed", fix="capture the module again"
        )
    return arrays


def shared_tensor(array: Array) -> Tensor:
    """Return a CPU tensor that shares the array's possibly read-only memory. A misaligned array is copied."""
    if array.dtype == BFLOAT16:
        return shared_tensor(array.view(np.int16)).view(torch.bfloat16)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "The given NumPy array is not writable")
        return torch.from_numpy(array if array.flags.aligned else array.copy())
