"""Activation masks, which let a juror take the worker's branch where a ReLU's input is almost zero.

An *edge* is a non-differentiable point, such as zero for ReLU or a tie in max pooling. Near an edge, rounding decides
whether the gradient passes. In a ResNet-50 this affects three activations in a million, but changes the gradient by
several per cent.

So the worker records the *side* on which each value near an edge fell. The juror follows that record, but only for
values that are also near the edge on its own machine.

The juror finds those values by perturbing its own rounding. A threshold by magnitude would fail, since one huge bias
makes all other values look near zero. Smoothing the ReLU would change PyTorch's gradient.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from typing import Annotated, Any, Protocol, Self

import msgspec
import numpy as np
import torch
from torch import Tensor

from ...protocol.errors import RemoteError
from ...protocol.limits.compute import MASKS_MAX_BYTES
from .windows import Windows

NEAR = 2.0**-10
"""The distance that counts as near an edge, relative to the operand's root mean square.

Where machines take different branches in a ResNet-50, their values differ by at most 2e-5. The remaining margin is for
GPUs.
"""
PERTURBATION_MARGIN = 512  # rounding is assumed to move a value at most this many times as far as perturbation does
MIN_OFFSET = 2.0**-18  # relative distance by which a value exactly on an edge is moved off it
ON_EDGE_FRACTION_MAX = 1e-3
"""If a larger fraction of values lies exactly on an edge, the cause is a mask or an earlier ReLU, not rounding."""
RECORD_OVERHEAD_BYTES = 256
"""The size charged per record on top of its contents, since empty records from a peer also take memory."""
POOL = "max_pool2d.default"
"""Max pooling, which has an edge wherever a window's two largest values are nearly equal."""
TOP_K = "topk.default"
"""Top-k, as used by expert routers, which has an edge between the last selected and the first rejected value."""
_MASKED = 1e8
EdgeFinder = Callable[[Sequence[Any]], tuple[float, ...]]
_Record = tuple[bytes, bytes]
"""One operation's record: flat indices, and for each the side or, for pooling, the selected input's index."""
_Records = Annotated[list[_Record], msgspec.Meta(max_length=MASKS_MAX_BYTES // RECORD_OVERHEAD_BYTES)]


def _fixed_edges(*edges: float) -> EdgeFinder:
    return lambda args: edges


def _edges_from_arguments(low: float | None = None, high: float | None = None) -> EdgeFinder:
    """Build a function that reads the edges from an operator's arguments, with defaults `low` and `high`."""

    def edges(args: Sequence[Any]) -> tuple[float, ...]:
        bounds = [args[position] if len(args) > position else default for position, default in ((1, low), (2, high))]
        return tuple(float(edge) for edge in bounds if edge is not None)

    return edges


_KINDS: Mapping[str, EdgeFinder] = {
    "abs": _fixed_edges(0),
    "absolute": _fixed_edges(0),
    "clamp": _edges_from_arguments(),
    "clamp_max": _edges_from_arguments(),
    "clamp_min": _edges_from_arguments(),
    "clip": _edges_from_arguments(),
    "hardsigmoid": _fixed_edges(-3, 3),
    "hardswish": _fixed_edges(-3, 3),
    "hardtanh": _edges_from_arguments(-1, 1),
    "leaky_relu": _fixed_edges(0),
    "prelu": _fixed_edges(0),
    "relu": _fixed_edges(0),
    "relu6": _fixed_edges(0, 6),
    "threshold": lambda args: (float(args[1]),),
}
EDGES: Mapping[str, EdgeFinder] = {
    f"{name}{written}.default": edges for name, edges in _KINDS.items() for written in ("", "_")
}
"""Maps each piecewise operator to a function that computes its edges from the call's arguments."""


class Edges(Protocol):
    """A hook that observes or adjusts the operand of each operation that has edges."""

    def visit(self, operand: Tensor, edge: float, *, write: bool) -> Tensor:
        """Return the tensor to use in place of `operand`. With `write`, any adjustment is made in place."""

    def pool(self, operand: Tensor, *window: Any) -> Tensor:
        """Compute max pooling. `window` holds the remaining arguments of `POOL`."""

    def fork(self) -> Edges:
        """Return an independent copy that handles the coming operands identically, for recomputing them."""


def top_k(edges: Edges, operand: Tensor, k: int, dim: int = -1, *order: bool) -> tuple[Tensor, Tensor]:
    """Compute `TOP_K` through `edges`, with the edge halfway between the k-th and the next value."""
    if operand.dim() and 0 < k < operand.shape[dim]:
        scores = operand.detach()
        distances = scores - scores.topk(k + 1, dim, *order[:1]).values.narrow(dim, k - 1, 2).mean(dim, keepdim=True)
        # Clamp masked scores, whose magnitude would make all other values look near the edge.
        bound = 2 * distances.abs().where(distances.abs() < _MASKED, 0).amax()
        distances = distances.clamp(-bound, bound)
        adjusted_distances = edges.visit(distances, 0, write=False)
        selection = (scores if adjusted_distances is distances else adjusted_distances).topk(k, dim, *order).indices
        # Always gather, so that a recomputation saves the same tensors.
        return operand.gather(dim, selection), selection
    values, selection = operand.topk(k, dim, *order)
    return values, selection


class SideRecorder:
    """Records the side of each value that is near an edge.

    With `cautious`, it omits entries that an honest worker might not have recorded. If many values are pure rounding
    noise, they may all have been exactly on the edge for the worker. Treating them as fixed would underestimate the
    rounding error and reject that worker.
    """

    def __init__(self, *, cautious: bool = False) -> None:
        self._records: list[tuple[bytes, ...]] = []
        self._cautious = cautious
        self._remaining_bytes = MASKS_MAX_BYTES // (2 if cautious else 1)

    def visit(self, operand: Tensor, edge: float, *, write: bool) -> Tensor:
        distances = operand.detach().reshape(-1) - edge
        near = distances.abs() <= (NEAR / 16 if self._cautious else NEAR) * _rms(operand)
        on_edge = distances == 0
        if int(on_edge.sum()) > ON_EDGE_FRACTION_MAX * len(distances):
            near &= ~on_edge
        if self._cautious and int(near.sum()) > ON_EDGE_FRACTION_MAX / 2 * len(distances):
            near.zero_()
        indices = near.nonzero().reshape(-1)
        self._record(indices, _side(distances[indices]))
        return operand

    def pool(self, operand: Tensor, *window: Any) -> Tensor:
        windows = Windows(operand.detach(), *window)
        tolerance = NEAR * _rms(operand)
        threshold = windows.largest - tolerance
        tie_counts = torch.zeros_like(threshold, dtype=torch.int16)
        for candidates in windows:
            tie_counts += candidates >= threshold
        # After a ReLU most ties are between zeros, which pass no gradient.
        indices = (
            ((tie_counts > 1) & (windows.largest.abs() > (tolerance if self._cautious else 0)))
            .reshape(-1)
            .nonzero()
            .reshape(-1)
        )
        self._record(indices, windows.chosen.reshape(-1)[indices])
        pooled: Tensor = torch.ops.aten.max_pool2d.default(operand, *window)
        return pooled

    def fork(self) -> SideRecorder:
        return SideRecorder(cautious=self._cautious)

    def _record(self, indices: Tensor, sides: Tensor) -> None:
        self._remaining_bytes -= 8 * len(indices) + RECORD_OVERHEAD_BYTES
        if self._remaining_bytes >= 0:
            self._records.append(tuple(array.cpu().numpy().astype("<u4").tobytes() for array in (indices, sides)))

    def encoded(self) -> bytes:
        """Serialize the records for `Sides`."""
        return msgspec.msgpack.encode(self._records)


class Sides:
    """Another machine's activation masks for one step. Raises RemoteError if the untrusted bytes are invalid."""

    def __init__(self, encoded: bytes) -> None:
        if len(encoded) > MASKS_MAX_BYTES:
            raise RemoteError(
                f"the activation masks have {len(encoded)} bytes, but at most {MASKS_MAX_BYTES} are allowed"
            )
        try:
            self._records = msgspec.msgpack.decode(encoded, type=_Records)
        except msgspec.MsgspecError:
            raise RemoteError("the activation masks are malformed") from None
        if any(len(indices) % 4 or len(indices) != len(sides) for indices, sides in self._records):
            raise RemoteError("the activation masks do not have as many values as positions")
        self._runs: list[EdgeDistances] = []

    def measuring_hook(self) -> EdgeDistances:
        """Return a hook for a perturbed run, which measures how far the recorded values move."""
        run = EdgeDistances(self._records)
        self._runs.append(run)
        return run

    def applying_hook(self) -> ImposedSides:
        """Return a hook that applies the masks during one run of the step."""
        return ImposedSides(self._records, [run.distances for run in self._runs])


class _RecordReader:
    """The base of hooks that read one untrusted record per operation."""

    def __init__(self, records: Sequence[_Record]) -> None:
        self._records = records
        self._position = 0

    def fork(self) -> Self:
        return copy(self)

    def _next(self, count: int, device: torch.device) -> tuple[Tensor, Tensor]:
        """Return the next operation's indices and values, dropping indices that are out of range."""
        record = self._records[self._position] if self._position < len(self._records) else (b"", b"")
        self._position = self._position + 1
        indices, sides = (torch.from_numpy(np.frombuffer(array, "<u4").astype(np.int64)) for array in record)
        in_range = indices < count
        return indices[in_range].to(device), sides[in_range].to(device)

    def _next_pool(self, windows: Windows, values: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Return the next pooling's windows, their selected inputs, and each selection's gap to the maximum."""
        indices, choices = self._next(windows.largest.numel(), values.device)
        inside = windows.contains(indices, choices)
        indices = indices[inside]
        choices = choices[inside]
        return indices, choices, windows.largest.reshape(-1)[indices] - values.reshape(-1)[choices]


class EdgeDistances(_RecordReader):
    """Measures each recorded value's signed distance from its edge."""

    def __init__(self, records: Sequence[_Record]) -> None:
        super().__init__(records)
        self.distances: list[Tensor] = []

    def visit(self, operand: Tensor, edge: float, *, write: bool) -> Tensor:
        indices, _ = self._next(operand.numel(), operand.device)
        self.distances.append(operand.detach().reshape(-1)[indices] - edge)
        return operand

    def pool(self, operand: Tensor, *window: Any) -> Tensor:
        self.distances.append(self._next_pool(Windows(operand.detach(), *window), operand.detach())[2])
        pooled: Tensor = torch.ops.aten.max_pool2d.default(operand, *window)
        return pooled


class ImposedSides(_RecordReader):
    """Moves values near an edge to their recorded side. Other values are unchanged, whatever the record says."""

    def __init__(self, records: Sequence[_Record], runs: Sequence[Sequence[Tensor]] = ()) -> None:
        super().__init__(records)
        self._runs = list(zip(*runs, strict=True))

    def visit(self, operand: Tensor, edge: float, *, write: bool) -> Tensor:
        indices, sides = self._next(operand.numel(), operand.device)
        distances = operand.detach().reshape(-1)[indices] - edge
        mismatch = (_side(distances) != sides) & self._near(distances, operand)
        if not mismatch.any():
            return operand
        indices = indices[mismatch]
        sides = sides[mismatch].clamp(max=2)
        distances = distances[mismatch]
        margin = distances.abs().clamp(min=MIN_OFFSET * abs(edge) + 2 * torch.finfo(operand.dtype).tiny)
        correction = torch.zeros_like(operand, memory_format=torch.contiguous_format)
        correction.view(-1)[indices] = (sides - 1) * margin - distances
        return operand.add_(correction) if write else operand + correction

    def pool(self, operand: Tensor, *window: Any) -> Tensor:
        windows = Windows(operand.detach(), *window)
        indices, choices, distances = self._next_pool(windows, operand.detach())
        near = self._near(distances, operand)
        selection = windows.chosen.reshape(-1).index_copy(0, indices[near], choices[near])
        return operand.reshape(-1)[selection.view_as(windows.largest)]

    def _near(self, distances: Tensor, operand: Tensor) -> Tensor:
        """Return a mask of the values that are close enough for rounding to have moved them across the edge."""
        near = distances.abs() <= 2 * NEAR * _rms(operand)
        if self._position <= len(self._runs):
            near &= distances.abs() <= PERTURBATION_MARGIN * torch.stack(self._runs[self._position - 1]).sub_(
                distances
            ).abs_().amax(0)
        return near


def _side(distances: Tensor) -> Tensor:
    """Classify signed distances from an edge: 0 for below, 1 for on it, and 2 for above."""
    return 1 + (distances > 0).int() - (distances < 0).int()


def _rms(operand: Tensor) -> float:
    """Return the operand's root mean square."""
    return float(torch.linalg.vector_norm(operand.detach())) / math.sqrt(max(1, operand.numel()))
