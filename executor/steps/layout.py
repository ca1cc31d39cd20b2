"""How a state lies in bytes: by parts, which are shown and proven alone.

The bytes of a part are its tensors one after another, in the model's order, little-endian. Weights and moments are
float32; buffers have their own types. Whoever knows the order knows where each lies, so a stranger's bytes can choose
numbers and nothing else.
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
_UNJOINED_MAX = 4  # so few buffers are not worth the launch that joins them


class Layout:
    """Names, types and shapes of one model's states. The tensors of `example` may lie on the meta device."""

    def __init__(self, example: State, device: torch.device) -> None:
        self._device = device
        self._examples = {
            part: {name: value for name, value in example.items() if name.startswith(f"{part.value}.")}
            for part in STATE
        }
        self._sizes = {part: sum(each.nbytes for each in table.values()) for part, table in self._examples.items()}
        self._adjacent: dict[Part, list[weakref.ref[Tensor]]] = {}
        """The tensors that were last found to form a flat one. A training asks about the same ones in every step."""
        self._float_buffers: dict[torch.dtype, list[str]] = {}
        for name, buffer in self._examples[Part.BUFFERS].items():
            if buffer.is_floating_point():
                self._float_buffers.setdefault(buffer.dtype, []).append(name)

    @property
    def state_bytes(self) -> int:
        """Size of a whole state."""
        return sum(self._sizes.values())

    def part_bytes(self, part: Part) -> int:
        """Size of one part."""
        return self._sizes[part]

    def names(self, part: Part) -> list[str]:
        """The tensors of a part, in order."""
        return list(self._examples[part])

    def join(self, state: State, part: Part) -> Tensor:
        """All numbers of weights or moments in one flat tensor; what `split` has made is not copied."""
        if not self._examples[part]:
            return torch.empty(0, device=self._device)
        pieces = [state[name] for name in self._examples[part]]
        if part in self._adjacent and pieces[0]._base is not None and _same(pieces, self._adjacent[part]):
            return pieces[0]._base
        if (whole := _whole(pieces)) is None:
            return cast(Tensor, _flatten_dense_tensors(pieces))  # type: ignore[no-untyped-call]
        self._adjacent[part] = list(map(weakref.ref, pieces))
        return whole

    def split(self, part: Part, flat: Tensor) -> dict[str, Tensor]:
        """The named tensors in a flat one."""
        table = self._examples[part]
        return dict(zip(table, _unflatten_dense_tensors(flat, list(table.values())), strict=True)) if table else {}  # type: ignore[no-untyped-call]

    def own(self, state: State, part: Part) -> dict[str, Tensor]:
        """The named tensors of a part as views of one flat tensor. What `split` has made is not copied."""
        table = {name: state[name] for name in self._examples[part]}
        flat = self.join(state, part)
        return table if table and next(iter(table.values()))._base is flat else self.split(part, flat)

    def flat(self, state: State, part: Part) -> Tensor:
        """One part as a flat tensor on the device. Buffers have mixed types, so theirs is a tensor of bytes."""
        if part is not Part.BUFFERS or not self._examples[part]:
            return self.join(state, part)
        return joined_bytes([state[name] for name in self._examples[part]])

    def pieces(self, state: State, part: Part) -> Iterator[memoryview]:
        """The bytes of one part, a few MiB at a time. On the CPU they are views of the state."""
        flat = self.flat(state, part)
        for piece in torch.split(flat, PIECE_MAX_BYTES // flat.element_size()):
            yield bytes_of(piece)

    def write(self, state: State, part: Part) -> bytes:
        """The bytes of one part."""
        return b"".join(self.pieces(state, part))

    def read(self, part: Part, data: bytes | memoryview) -> dict[str, Tensor]:
        """One part from a stranger's bytes, whatever numbers they hold. Raises RemoteError."""
        if part is Part.GRADIENT:
            return {f"g.{name[2:]}": value for name, value in self.read(Part.WEIGHTS, data).items()}
        if len(data) != self._sizes[part]:
            raise RemoteError(f"{part.name.lower()} of this model have {self._sizes[part]} bytes, not {len(data)}")
        if part is not Part.BUFFERS:
            return self.split(part, aligned_copy(np.frombuffer(data, "<f4"), self._device))
        found = {}
        first = 0
        for name, example in self._examples[part].items():
            kind = TYPES[str(example.dtype).removeprefix("torch.")]
            numbers = np.frombuffer(data, kind, example.numel(), first).reshape(example.shape)
            found[name] = aligned_copy(numbers, self._device)
            first += example.nbytes
        return found

    def hashes(self, state: State) -> PartHashes:
        """What the leaf of a state covers."""
        if (kernels := kernels_for(self._device)) is not None:
            return part_hashes(kernels.blake3([self.flat(state, part) for part in STATE]))
        threads = torch.get_num_threads() if self._device.type == "cpu" else blake3.AUTO  # a GPU leaves the CPU idle
        return PartHashes(*(hash_pieces(self.pieces(state, part), threads) for part in STATE))

    def save(self, state: State, *, fresh: bool = False) -> bytes:
        """A whole state as one blob, whose CID an order names that goes on from it. The moments of a `fresh` one are
        zero, and left out."""
        return b"".join(
            piece for part in STATE if not (fresh and part in MOMENTS) for piece in self.pieces(state, part)
        )

    def load(self, data: bytes | memoryview, *, fresh: bool = False) -> dict[str, Tensor]:
        """What `save` wrote, perhaps a stranger's. Raises RemoteError."""
        wanted = self.state_bytes - (sum(self._sizes[part] for part in MOMENTS) if fresh else 0)
        if len(data) != wanted:
            raise RemoteError(f"a checkpoint of this model has {wanted} bytes, not {len(data)}")
        state: dict[str, Tensor] = {}
        first = 0
        data = memoryview(data)
        for part in STATE:
            if fresh and part in MOMENTS:
                state |= self.split(part, torch.zeros(self._sizes[part] // 4, device=self._device))
                continue
            last = first + self._sizes[part]
            state |= self.read(part, data[first:last])
            first = last
        if not all(map(is_finite, self.floats(state, STATE))):
            raise RemoteError("the checkpoint contains NaN or infinity")
        return state

    def floats(self, state: State, parts: Iterable[Part]) -> list[Tensor]:
        """All floating-point numbers of some parts in a few flat tensors, none of them empty."""
        found = []
        for part in parts:
            if part is not Part.BUFFERS:
                found.append(self.join(state, part))
                continue
            for names in self._float_buffers.values():
                flat = [state[name].reshape(-1) for name in names]
                found += flat if len(flat) <= _UNJOINED_MAX else [torch.cat(flat)]
        return [tensor for tensor in found if tensor.numel()]


def _same(tensors: list[Tensor], known: list[weakref.ref[Tensor]]) -> bool:
    return all(map(operator.is_, tensors, map(operator.call, known)))


def _whole(pieces: list[Tensor]) -> Tensor | None:
    """The flat tensor that these are, one after another, and nothing else."""
    whole = pieces[0]._base
    first = 0
    for piece in pieces:
        if whole is None or piece._base is not whole or piece.storage_offset() != first or not piece.is_contiguous():
            return None
        first += piece.numel()
    return whole if whole is not None and whole.shape == (first,) and whole.storage_offset() == 0 else None


def bytes_of(values: Tensor) -> memoryview:
    """The bytes of a tensor on the host. A contiguous CPU tensor is not copied."""
    return byte_view(values).cpu().numpy().data


def part_hashes(digests: Tensor) -> PartHashes:
    """What the BLAKE3 kernel gave for the four parts."""
    return PartHashes(*(row.tobytes() for row in digests.cpu().numpy()))


def hash_pieces(pieces: Iterable[memoryview], threads: int) -> bytes:
    """The hash of a part that comes in pieces, as `part_hash` gives it for the whole."""
    hasher = None
    for piece in pieces:
        hasher = hasher or blake3(max_threads=threads if len(piece) >= SHARED_FROM_BYTES else 1)
        hasher.update(piece)
    return (hasher or blake3()).digest()


def aligned_copy(array: Array, device: torch.device) -> Tensor:
    """Copy into memory that torch has allocated and aligned: kernels may choose by alignment."""
    if array.dtype == BFLOAT16:
        return aligned_copy(array.view(np.int16), device).view(torch.bfloat16)
    kind = torch.from_numpy(np.empty(0, array.dtype.newbyteorder("=")))
    if device.type != "cpu" and array.nbytes > PIECE_MAX_BYTES and len(array) > 1:
        tensor = torch.empty(array.shape, dtype=kind.dtype, device=device)
        for rows in in_pieces(array):  # the host never holds a second copy of the whole
            tensor[rows].copy_(aligned_copy(array[rows], kind.device))
        return tensor
    tensor = kind.new_empty(array.shape)
    tensor.numpy()[...] = array
    return tensor.to(device)


def array_of(tensor: Tensor) -> Array:
    """The numbers of a tensor, as a blob has them."""
    values = tensor.detach().cpu().contiguous()
    if values.dtype == torch.bfloat16:
        return values.view(torch.int16).numpy().view(BFLOAT16)
    found: Array = values.numpy()
    return found


def is_finite(values: Tensor) -> bool:
    """Whether they hold neither NaN nor infinity."""
    if values.numel() == 0 or not values.is_floating_point():
        return True
    # no sum with such a number is finite; the largest number is slower, and asked where finite ones overflow
    return math.isfinite(float(values.sum())) or math.isfinite(float(torch.linalg.vector_norm(values, math.inf)))
