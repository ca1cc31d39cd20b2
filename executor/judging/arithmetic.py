"""Float64 arithmetic over named tensors, which the rules of both precisions share."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

import torch
from torch import Tensor
from torch._utils import _flatten_dense_tensors

from .port import State

MEAN_MAX = 1e-6
"""Distance of a norm's running mean, of the deviation beside it: where the mean should be zero it is rounding alone,
and its change says nothing. Honest: 1e-7 at most."""
ROUNDING_ALLOWED = 2
"""Times the rounding that the juror measured, for each number: two machines may err in opposite directions."""
_CHUNK = 1 << 15  # numbers of a tensor that are compared at once, so that they fit the CPU's cache


def length(tensors: State) -> float:
    """The L2 norm of all floating-point tensors together."""
    floats = (value for value in tensors.values() if value.is_floating_point())
    return math.hypot(*(float(torch.linalg.vector_norm(value, dtype=torch.float64)) for value in floats))


def of_kinds(tensors: State, kinds: str) -> dict[str, Tensor]:
    """The tensors whose prefix is one of these letters."""
    return {name: value for name, value in tensors.items() if name[0] in kinds}


def batches(sizes: Mapping[str, int]) -> Iterator[list[str]]:
    """The tensors that are compared together: small ones as far as they fit one chunk, and each large one alone."""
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
    """The joined tensors of each row as a row of a float64 matrix, one chunk of columns at a time."""
    flat = [_flatten_dense_tensors(row) for row in rows]  # type: ignore[no-untyped-call]
    for first in range(0, len(flat[0]), _CHUNK):
        yield torch.stack([values[first : first + _CHUNK] for values in flat]).double()


def means_rounding(gradient: State, names: list[str]) -> Tensor:
    """What rounding may do to each number of these buffers: to running means only."""
    allowed = []
    for name in names:
        spread = gradient.get(f"{name[:-4]}var") if name.endswith("running_mean") else None
        if spread is None or spread.shape != gradient[name].shape:
            spread = torch.zeros_like(gradient[name])
        allowed.append(MEAN_MAX * spread.clamp(min=0).double().sqrt().reshape(-1))
    return torch.cat(allowed)


def piece_lengths(rows: list[Tensor], sizes: list[int]) -> list[tuple[float, ...]]:
    """For each piece of `sizes` numbers, its length in every row."""
    pieces = [piece for row in rows for piece in torch.split_with_sizes(row, sizes)]
    lengths: list[float] = torch.stack(torch._foreach_norm(pieces)).tolist()
    return [tuple(lengths[place :: len(sizes)]) for place in range(len(sizes))]


def ulp(values: Tensor) -> Tensor:
    """Distance from each float32 to the next one away from zero, as float64."""
    power = (values.view(torch.int32) & 0x7F800000).view(torch.float32).double()
    return power.mul_(2.0**-23).clamp_(min=2.0**-149)
