"""Which side of an edge a number falls on: what rounding can decide about a step.

Where the operand of a ReLU is nearly zero, one machine passes the gradient on and the next one does not. That concerns
three numbers in a million of a ResNet-50, and 5 % of its gradient. So a worker says on which side the numbers fell that
are close to an edge, and whoever judges its step takes them as they fell there, as far as they are close on its own
machine, too. All else rounds smoothly. docs/adr/0026-activation-masks.md has the figures.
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
from ...protocol.limits.compute import SIDES_MAX_BYTES
from .windows import Windows

NEAR = 2.0**-10
"""Distance from an edge that is close, in units of the operands' root mean square. Between machines a ResNet-50's
numbers differ by 2·10^-5 at most where they fall apart; the rest is for graphics cards."""
SWAYS = 512  # times as far as shaken operands move a number, beyond which no rounding takes it across its edge
LEAST = 2.0**-18  # distance that a number gets from an edge on which it lies
MANY = 1e-3
"""Share of numbers exactly on an edge from which on they come of masks or of an earlier ReLU, and not of rounding."""
NOTE_BYTES = 256
"""That a note of one operation counts for beside what it says: a stranger's empty ones cost memory, too."""
POOL = "max_pool2d.default"
"""It passes the gradient to the largest number of each window: an edge where two are nearly equal."""
TOP_K = "topk.default"
"""An edge between the last number that it takes and the first that it leaves, as where a router chooses experts."""
_MASKED = 1e8
Find = Callable[[Sequence[Any]], tuple[float, ...]]
_Note = tuple[bytes, bytes]
"""Of one operation: places, and what is so at each, the side or the place that a window has chosen."""
_Notes = Annotated[list[_Note], msgspec.Meta(max_length=SIDES_MAX_BYTES // NOTE_BYTES)]


def _at(*edges: float) -> Find:
    return lambda args: edges


def _given(low: float | None = None, high: float | None = None) -> Find:
    """Edges that are arguments, unless they are left out."""

    def edges(args: Sequence[Any]) -> tuple[float, ...]:
        given = [args[at] if len(args) > at else usual for at, usual in ((1, low), (2, high))]
        return tuple(float(edge) for edge in given if edge is not None)

    return edges


_KINDS: Mapping[str, Find] = {
    "abs": _at(0), "absolute": _at(0), "clamp": _given(), "clamp_max": _given(), "clamp_min": _given(),
    "clip": _given(), "hardsigmoid": _at(-3, 3), "hardswish": _at(-3, 3), "hardtanh": _given(-1, 1),
    "leaky_relu": _at(0), "prelu": _at(0), "relu": _at(0), "relu6": _at(0, 6),
    "threshold": lambda args: (float(args[1]),),
}  # fmt: skip
EDGES: Mapping[str, Find] = {
    f"{name}{written}.default": edges for name, edges in _KINDS.items() for written in ("", "_")
}
"""Operations whose slope jumps, by name: at which values of the first argument it does, by all arguments."""


class Edges(Protocol):
    """Meets each operand before an operation that has edges."""

    def meet(self, operand: Tensor, edge: float, *, write: bool) -> Tensor:
        """What the operation gets instead; with `write` the same tensor, which is written to."""

    def pool(self, operand: Tensor, *window: Any) -> Tensor:
        """Stands for `POOL`, whose other arguments are `window`."""

    def fork(self) -> Edges:
        """A copy that treats the coming operands alike, for their recomputation. It adds nothing to this one."""


def top_k(edges: Edges, operand: Tensor, k: int, dim: int = -1, *order: bool) -> tuple[Tensor, Tensor]:
    """Stands for `TOP_K`. Its edge lies halfway between those two numbers."""
    if operand.dim() and 0 < k < operand.shape[dim]:
        numbers = operand.detach()
        apart = numbers - numbers.topk(k + 1, dim, *order[:1]).values.narrow(dim, k - 1, 2).mean(dim, keepdim=True)
        # beside the huge numbers of a mask, all others would look close to the edge
        bound = 2 * apart.abs().where(apart.abs() < _MASKED, 0).amax()
        apart = apart.clamp(-bound, bound)
        moved = edges.meet(apart, 0, write=False)
        chosen = (numbers if moved is apart else moved).topk(k, dim, *order).indices
        return operand.gather(dim, chosen), chosen  # either way, so that a recomputation saves the same tensors
    values, chosen = operand.topk(k, dim, *order)
    return values, chosen


class SideRecorder:
    """Notes the sides as they fall.

    A `cautious` one leaves out all of which a worker may have told nothing: where many numbers are rounding alone, they
    may all have been exactly on the edge there. Who took them for settled would reject it.
    """

    def __init__(self, *, cautious: bool = False) -> None:
        self._found: list[tuple[bytes, ...]] = []
        self._cautious = cautious
        self._room = SIDES_MAX_BYTES // (2 if cautious else 1)

    def meet(self, operand: Tensor, edge: float, *, write: bool) -> Tensor:
        apart = operand.detach().reshape(-1) - edge
        near = apart.abs() <= (NEAR / 16 if self._cautious else NEAR) * _scale(operand)
        on = apart == 0
        if int(on.sum()) > MANY * len(apart):
            near &= ~on
        if self._cautious and int(near.sum()) > MANY / 2 * len(apart):
            near.zero_()
        places = near.nonzero().reshape(-1)
        self._note(places, _side(apart[places]))
        return operand

    def pool(self, operand: Tensor, *window: Any) -> Tensor:
        windows = Windows(operand.detach(), *window)
        close = NEAR * _scale(operand)
        least = windows.largest - close
        alike = torch.zeros_like(least, dtype=torch.int16)
        for one in windows:
            alike += one >= least
        # behind a ReLU most windows of equal numbers are zero, and pass nothing on
        places = (
            ((alike > 1) & (windows.largest.abs() > (close if self._cautious else 0))).reshape(-1).nonzero().reshape(-1)
        )
        self._note(places, windows.chosen.reshape(-1)[places])
        pooled: Tensor = torch.ops.aten.max_pool2d.default(operand, *window)
        return pooled

    def fork(self) -> SideRecorder:
        return SideRecorder(cautious=self._cautious)

    def _note(self, places: Tensor, sides: Tensor) -> None:
        self._room -= 8 * len(places) + NOTE_BYTES
        if self._room >= 0:
            self._found.append(tuple(one.cpu().numpy().astype("<u4").tobytes() for one in (places, sides)))

    def encoded(self) -> bytes:
        """What `Sides` reads."""
        return msgspec.msgpack.encode(self._found)


class Sides:
    """Those of one step, as they fell on another machine. Raises RemoteError for a stranger's bytes that are none."""

    def __init__(self, encoded: bytes) -> None:
        if len(encoded) > SIDES_MAX_BYTES:
            raise RemoteError(
                f"the activation masks have {len(encoded)} bytes, but at most {SIDES_MAX_BYTES} are allowed"
            )
        try:
            self._noted = msgspec.msgpack.decode(encoded, type=_Notes)
        except msgspec.MsgspecError:
            raise RemoteError("the activation masks are malformed") from None
        if any(len(places) % 4 or len(places) != len(sides) for places, sides in self._noted):
            raise RemoteError("the activation masks do not have as many values as positions")
        self._runs: list[EdgeDistances] = []

    def swayed(self) -> EdgeDistances:
        """For a run whose operands are shaken."""
        self._runs.append(run := EdgeDistances(self._noted))
        return run

    def settled(self) -> ImposedSides:
        """For one run of the step."""
        return ImposedSides(self._noted, [run.found for run in self._runs])


class _Told:
    """Meets one operation after another, and what a stranger has noted of each."""

    def __init__(self, noted: Sequence[_Note]) -> None:
        self._noted = noted
        self._met = 0

    def fork(self) -> Self:
        return copy(self)

    def _next(self, count: int, device: torch.device) -> tuple[Tensor, Tensor]:
        """What was noted of the next operation, as far as it has such places."""
        note = self._noted[self._met] if self._met < len(self._noted) else (b"", b"")
        self._met = self._met + 1
        places, sides = (torch.from_numpy(np.frombuffer(one, "<u4").astype(np.int64)) for one in note)
        there = places < count
        return places[there].to(device), sides[there].to(device)

    def _next_pool(self, windows: Windows, values: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """The same of a pooling, and how much smaller than the largest the number is that a window has chosen."""
        places, wanted = self._next(windows.largest.numel(), values.device)
        inside = windows.have(places, wanted)
        places = places[inside]
        wanted = wanted[inside]
        return places, wanted, windows.largest.reshape(-1)[places] - values.reshape(-1)[wanted]


class EdgeDistances(_Told):
    """Notes how far from their edge the numbers are that somebody tells of."""

    def __init__(self, noted: Sequence[_Note]) -> None:
        super().__init__(noted)
        self.found: list[Tensor] = []

    def meet(self, operand: Tensor, edge: float, *, write: bool) -> Tensor:
        places, _ = self._next(operand.numel(), operand.device)
        self.found.append(operand.detach().reshape(-1)[places] - edge)
        return operand

    def pool(self, operand: Tensor, *window: Any) -> Tensor:
        self.found.append(self._next_pool(Windows(operand.detach(), *window), operand.detach())[2])
        pooled: Tensor = torch.ops.aten.max_pool2d.default(operand, *window)
        return pooled


class ImposedSides(_Told):
    """Has numbers near an edge fall on the side where they fell elsewhere. All others stay as they are, whatever a
    stranger says of them."""

    def __init__(self, noted: Sequence[_Note], runs: Sequence[Sequence[Tensor]] = ()) -> None:
        super().__init__(noted)
        self._runs = list(zip(*runs, strict=True))

    def meet(self, operand: Tensor, edge: float, *, write: bool) -> Tensor:
        places, sides = self._next(operand.numel(), operand.device)
        apart = operand.detach().reshape(-1)[places] - edge
        wrong = (_side(apart) != sides) & self._near(apart, operand)
        if not wrong.any():
            return operand
        places = places[wrong]
        sides = sides[wrong].clamp(max=2)
        apart = apart[wrong]
        beyond = apart.abs().clamp(min=LEAST * abs(edge) + 2 * torch.finfo(operand.dtype).tiny)
        moved = torch.zeros_like(operand, memory_format=torch.contiguous_format)
        moved.view(-1)[places] = (sides - 1) * beyond - apart
        return operand.add_(moved) if write else operand + moved

    def pool(self, operand: Tensor, *window: Any) -> Tensor:
        windows = Windows(operand.detach(), *window)
        places, wanted, apart = self._next_pool(windows, operand.detach())
        near = self._near(apart, operand)
        chosen = windows.chosen.reshape(-1).index_copy(0, places[near], wanted[near])
        return operand.reshape(-1)[chosen.view_as(windows.largest)]

    def _near(self, apart: Tensor, operand: Tensor) -> Tensor:
        """Which numbers are so near that rounding can have moved them across."""
        near = apart.abs() <= 2 * NEAR * _scale(operand)
        if self._met <= len(self._runs):
            near &= apart.abs() <= SWAYS * torch.stack(self._runs[self._met - 1]).sub_(apart).abs_().amax(0)
        return near


def _side(apart: Tensor) -> Tensor:
    """Of its edge: 0 below, 1 on it, 2 above."""
    return 1 + (apart > 0).int() - (apart < 0).int()


def _scale(operand: Tensor) -> float:
    """Root mean square."""
    return float(torch.linalg.vector_norm(operand.detach())) / math.sqrt(max(1, operand.numel()))
