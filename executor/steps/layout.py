"""Serializes and hashes training states, in parts that can be revealed and proven separately.

A part consists of its tensors' little-endian bytes, in the model's order. Weights and optimizer state are float32, and
buffers keep their own dtypes. The job's graph fixes every offset and shape, so untrusted bytes control only the values.
"""

from __future__ import annotations

import math
import operator
import weakref
from collections.abc import Iterable, Iterator
from typing import cast

import numpy as np
import torch
from blake3 import blake3
from torch import Tensor
from torch._utils import _flatten_dense_tensors, _unflatten_dense_tensors

from ...protocol.errors import RemoteError
from ...protocol.tree import SHARED_FROM_BYTES, STATE, Part, PartHashes
from ..data.scratch import in_pieces
from ..data.tensors import BFLOAT16, TYPES, Array
from ..device.transfers import byte_view
from ..kernels.registry import kernels_for
from ..limits import PIECE_MAX_BYTES
from .model import State
from .packing import joined_bytes

MOMENTS = Part.MOMENTS, Part.SQUARES
_UNJOINED_MAX = 4  # concatenating this few buffers is not worth a kernel launch


class Layout:
    """The names, dtypes and shapes of one model's training state. `example` may consist of meta tensors."""

    def __init__(self, example: State, device: torch.device) -> None:
        self._device = device
        self._examples = {
            part: {name: value for name, value in example.items() if name.startswith(f"{part.value}.")}
            for part in STATE
        }
        self._sizes = {part: sum(tensor.nbytes for tensor in table.values()) for part, table in self._examples.items()}
        self._adjacent: dict[Part, list[weakref.ref[Tensor]]] = {}
        """Caches which tensors are views of one flat tensor, since training joins the same ones in every step."""
        self._float_buffers: dict[torch.dtype, list[str]] = {}
        for name, buffer in self._examples[Part.BUFFERS].items():
            if buffer.is_floating_point():
                self._float_buffers.setdefault(buffer.dtype, []).append(name)

    @property
    def state_bytes(self) -> int:
        """The size of a serialized state."""
        return sum(self._sizes.values())

    def part_bytes(self, part: Part) -> int:
        """Return the serialized size of one part."""
        return self._sizes[part]

    def names(self, part: Part) -> list[str]:
        """Return the names of a part's tensors, in storage order."""
        return list(self._examples[part])

    def join(self, state: State, part: Part) -> Tensor:
        """Return a float32 part as one flat tensor. Tensors that came from `split` are not copied."""
        if not self._examples[part]:
            return torch.empty(0, device=self._device)
        pieces = [state[name] for name in self._examples[part]]
        if part in self._adjacent and pieces[0]._base is not None and _are_same_tensors(pieces, self._adjacent[part]):
            return pieces[0]._base
        if (base := _common_base(pieces)) is None:
            return cast(Tensor, _flatten_dense_tensors(pieces))  # type: ignore[no-untyped-call]
        self._adjacent[part] = list(map(weakref.ref, pieces))
        return base

    def split(self, part: Part, flat: Tensor) -> dict[str, Tensor]:
        """Split a part's flat tensor into named views."""
        table = self._examples[part]
        return dict(zip(table, _unflatten_dense_tensors(flat, list(table.values())), strict=True)) if table else {}  # type: ignore[no-untyped-call]

    def own(self, state: State, part: Part) -> dict[str, Tensor]:
        """Return a part's tensors as views of one flat tensor, copying them unless they came from `split`."""
        table = {name: state[name] for name in self._examples[part]}
        flat = self.join(state, part)
        return table if table and next(iter(table.values()))._base is flat else self.split(part, flat)

    def flat(self, state: State, part: Part) -> Tensor:
        """Return any part as a flat tensor on the device. Buffers have mixed dtypes, so they are returned as bytes."""
        if part is not Part.BUFFERS or not self._examples[part]:
            return self.join(state, part)
        return joined_bytes([state[name] for name in self._examples[part]])

    def pieces(self, state: State, part: Part) -> Iterator[memoryview]:
        """Yield the bytes of one part, a few MiB at a time. On a CPU these are views of the state."""
        flat = self.flat(state, part)
        for piece in torch.split(flat, PIECE_MAX_BYTES // flat.element_size()):
            yield bytes_of(piece)

    def write(self, state: State, part: Part) -> bytes:
        """Serialize one part of `state`."""
        return b"".join(self.pieces(state, part))

    def read(self, part: Part, data: bytes | memoryview) -> dict[str, Tensor]:
        """Deserialize one part from untrusted bytes, with any values. Raises RemoteError if the size is wrong."""
        if part is Part.GRADIENT:
            return {f"g.{name[2:]}": value for name, value in self.read(Part.WEIGHTS, data).items()}
        if len(data) != self._sizes[part]:
            raise RemoteError(f"{part.name.lower()} of this model have {self._sizes[part]} bytes, not {len(data)}")
        if part is not Part.BUFFERS:
            return self.split(part, aligned_copy(np.frombuffer(data, "<f4"), self._device))
        tensors = {}
        offset = 0
        for name, example in self._examples[part].items():
            dtype = TYPES[str(example.dtype).removeprefix("torch.")]
            numbers = np.frombuffer(data, dtype, example.numel(), offset).reshape(example.shape)
            tensors[name] = aligned_copy(numbers, self._device)
            offset += example.nbytes
        return tensors

    def hashes(self, state: State) -> PartHashes:
        """Return the hash of each part, as committed to in the state's Merkle leaf."""
        if (kernels := kernels_for(self._device)) is not None:
            return part_hashes(kernels.blake3([self.flat(state, part) for part in STATE]))
        threads = torch.get_num_threads() if self._device.type == "cpu" else blake3.AUTO  # a GPU leaves the CPU idle
        return PartHashes(*(hash_pieces(self.pieces(state, part), threads) for part in STATE))

    def save(self, state: State, *, fresh: bool = False) -> bytes:
        """Serialize a whole state as a blob that an order can start from.

        With `fresh`, the optimizer state is known to be zero and is omitted.
        """
        return b"".join(
            piece for part in STATE if not (fresh and part in MOMENTS) for piece in self.pieces(state, part)
        )

    def load(self, data: bytes | memoryview, *, fresh: bool = False) -> dict[str, Tensor]:
        """Deserialize an untrusted blob from `save`. Raises RemoteError for a wrong size or non-finite values."""
        expected_bytes = self.state_bytes - (sum(self._sizes[part] for part in MOMENTS) if fresh else 0)
        if len(data) != expected_bytes:
            raise RemoteError(f"a checkpoint of this model has {expected_bytes} bytes, not {len(data)}")
        state: dict[str, Tensor] = {}
        offset = 0
        data = memoryview(data)
        for part in STATE:
            if fresh and part in MOMENTS:
                state |= self.split(part, torch.zeros(self._sizes[part] // 4, device=self._device))
                continue
            end = offset + self._sizes[part]
            state |= self.read(part, data[offset:end])
            offset = end
        if not all(map(is_finite, self.floats(state, STATE))):
            raise RemoteError("the checkpoint contains NaN or infinity")
        return state

    def floats(self, state: State, parts: Iterable[Part]) -> list[Tensor]:
        """Return all floating-point values of `parts` as a few non-empty flat tensors."""
        tensors = []
        for part in parts:
            if part is not Part.BUFFERS:
                tensors.append(self.join(state, part))
                continue
            for names in self._float_buffers.values():
                flat = [state[name].reshape(-1) for name in names]
                tensors += flat if len(flat) <= _UNJOINED_MAX else [torch.cat(flat)]
        return [tensor for tensor in tensors if tensor.numel()]


def _are_same_tensors(tensors: list[Tensor], references: list[weakref.ref[Tensor]]) -> bool:
    return all(map(operator.is_, tensors, map(operator.call, references)))


def _common_base(pieces: list[Tensor]) -> Tensor | None:
    """Return the flat base tensor that `pieces` cover exactly and in order, or None."""
    base = pieces[0]._base
    offset = 0
    for piece in pieces:
        if base is None or piece._base is not base or piece.storage_offset() != offset or not piece.is_contiguous():
            return None
        offset += piece.numel()
    return base if base is not None and base.shape == (offset,) and base.storage_offset() == 0 else None


def bytes_of(values: Tensor) -> memoryview:
    """Return a tensor's bytes in host memory. A contiguous CPU tensor is not copied."""
    return byte_view(values).cpu().numpy().data


def part_hashes(digests: Tensor) -> PartHashes:
    """Convert the BLAKE3 kernel's output, one row per part, to `PartHashes`."""
    return PartHashes(*(row.tobytes() for row in digests.cpu().numpy()))


def hash_pieces(pieces: Iterable[memoryview], threads: int) -> bytes:
    """Hash a part incrementally. The result equals `part_hash` of the concatenated pieces."""
    hasher = None
    for piece in pieces:
        hasher = hasher or blake3(max_threads=threads if len(piece) >= SHARED_FROM_BYTES else 1)
        hasher.update(piece)
    return (hasher or blake3()).digest()


def aligned_copy(array: Array, device: torch.device) -> Tensor:
    """Copy an array into aligned memory on `device`, because alignment can affect which kernel torch selects."""
    if array.dtype == BFLOAT16:
        return aligned_copy(array.view(np.int16), device).view(torch.bfloat16)
    template = torch.from_numpy(np.empty(0, array.dtype.newbyteorder("=")))
    if device.type != "cpu" and array.nbytes > PIECE_MAX_BYTES and len(array) > 1:
        tensor = torch.empty(array.shape, dtype=template.dtype, device=device)
        for rows in in_pieces(array):  # the host never holds a second copy of the whole
            tensor[rows].copy_(aligned_copy(array[rows], template.device))
        return tensor
    tensor = template.new_empty(array.shape)
    tensor.numpy()[...] = array
    return tensor.to(device)


def array_of(tensor: Tensor) -> Array:
    """Convert a tensor to a NumPy array in the representation that blobs use."""
    values = tensor.detach().cpu().contiguous()
    if values.dtype == torch.bfloat16:
        return values.view(torch.int16).numpy().view(BFLOAT16)
    array: Array = values.numpy()
    return array


def is_finite(values: Tensor) -> bool:
    """Return whether the tensor contains neither NaN nor infinity."""
    if values.numel() == 0 or not values.is_floating_point():
        return True
    # A finite sum proves it. The slower maximum is needed only because a sum of finite values can overflow.
    return math.isfinite(float(values.sum())) or math.isfinite(float(torch.linalg.vector_norm(values, math.inf)))
