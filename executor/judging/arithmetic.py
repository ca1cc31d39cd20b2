"""Float64 arithmetic on named tensors, shared by the float32 and bf16 verification rules."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

import torch
from torch import Tensor
from torch._utils import _flatten_dense_tensors

from .port import State

MEAN_MAX = 1e-6
"""The tolerance for a normalization layer's running mean, relative to its running standard deviation.

A mean that should be zero is pure rounding error, so its relative change is meaningless. Honest workers stay within
1e-7.
"""
ROUNDING_ALLOWED = 2
"""The multiple of its measured rounding error that a juror allows, as two machines may err in opposite directions."""
_CHUNK = 1 << 15  # elements compared at a time, so that they fit into the CPU cache


def l2_norm(tensors: State) -> float:
    """Return the L2 norm of all floating-point tensors together."""
    floats = (value for value in tensors.values() if value.is_floating_point())
    return math.hypot(*(float(torch.linalg.vector_norm(value, dtype=torch.float64)) for value in floats))


def select_parts(tensors: State, kinds: str) -> dict[str, Tensor]:
    """Select the tensors whose one-letter prefix is in `kinds`."""
    return {name: value for name, value in tensors.items() if name[0] in kinds}


def batches(sizes: Mapping[str, int]) -> Iterator[list[str]]:
    """Group tensor names for comparison. Small tensors share a chunk, and each large one is a group of its own."""
    batch = list[str]()
    total = 0
    for name, size in sizes.items():
        if batch and total + size > _CHUNK:
            yield batch
            batch = []
            total = 0
        batch.append(name)
        total += size
    if batch:
        yield batch


def chunks(rows: Sequence[list[Tensor]]) -> Iterator[Tensor]:
    """Concatenate each list of tensors into a row of a float64 matrix, and yield it in chunks of columns."""
    flat = [_flatten_dense_tensors(row) for row in rows]  # type: ignore[no-untyped-call]
    for first in range(0, len(flat[0]), _CHUNK):
        yield torch.stack([values[first : first + _CHUNK] for values in flat]).double()


def running_mean_allowance(gradient: State, names: list[str]) -> Tensor:
    """Return the rounding allowance for each element of the named buffers. It is zero except for running means."""
    allowances = []
    for name in names:
        variance = gradient.get(f"{name[:-4]}var") if name.endswith("running_mean") else None
        if variance is None or variance.shape != gradient[name].shape:
            variance = torch.zeros_like(gradient[name])
        allowances.append(MEAN_MAX * variance.clamp(min=0).double().sqrt().reshape(-1))
    return torch.cat(allowances)


def piece_norms(rows: list[Tensor], sizes: list[int]) -> list[tuple[float, ...]]:
    """Split each row into pieces of `sizes`, and return each piece's L2 norm in every row."""
    pieces = [piece for row in rows for piece in torch.split_with_sizes(row, sizes)]
    norms: list[float] = torch.stack(torch._foreach_norm(pieces)).tolist()
    return [tuple(norms[index :: len(sizes)]) for index in range(len(sizes))]


def ulp(values: Tensor) -> Tensor:
    """Return the distance from each float32 value to the next one away from zero, as float64."""
    power = (values.view(torch.int32) & 0x7F800000).view(torch.float32).double()
    return power.mul_(2.0**-23).clamp_(min=2.0**-149)
