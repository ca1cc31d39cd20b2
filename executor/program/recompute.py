"""Recomputes activations in the backward pass instead of keeping them, with the same bits.

In a segment of the graph, autograd gets an empty handle for each tensor that it saves. When the backward pass asks for
one, the segment runs again from a copy of its inputs, with the random numbers and buffers that it had, and fills them
all. The autograd graph is the ordinary one, so every sum keeps its order. `peak.py` chooses the segments.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

import torch
from torch import Tensor
from torch.autograd.graph import saved_tensors_hooks

from ...protocol.errors import DeviceFailed
from .draws import RandomStream
from .edges import Edges
from .stored_weights import Packed, pack


@dataclass(frozen=True, slots=True)
class Tap:
    """The result of the node at `place` goes through `see`: once, and not again when it is recomputed."""

    place: int
    see: Callable[[Tensor], Tensor]


@dataclass(slots=True)
class PassState:
    """All that changes during a pass through a graph."""

    values: dict[int, Any]  # by number
    draws: RandomStream | None
    edges: Edges | None
    tap: Tap | None = None
    loss_capacities: Mapping[int, int] = field(default_factory=dict)  # by the index of the node


class Interpreter(Protocol):
    """Runs parts of one graph."""

    @property
    def mutable(self) -> Mapping[int, int]:
        """See `dataflow.mutable_values`."""

    def inputs_of(self, places: range) -> Collection[int]:
        """The earlier values that these nodes read."""

    def execute(self, places: range, state: PassState) -> None:
        """Run these nodes, and put their results into `state`."""


def run_group(interpreter: Interpreter, segments: Sequence[range], state: PassState) -> None:
    """The forward pass through consecutive segments, of which only the inputs of the first are kept."""
    group = _Group(interpreter, segments, state)
    for index, places in enumerate(segments):
        segment = _Segment(group, index)
        with saved_tensors_hooks(segment.new_handle, _unpack):
            interpreter.execute(places, state)


class _Snapshot:
    """The state in which some nodes begin. It is used once."""

    def __init__(self, interpreter: Interpreter, places: range, state: PassState) -> None:
        values = {}
        copies = dict[int, Tensor]()
        for slot in interpreter.inputs_of(places):
            value = state.values[slot]
            if isinstance(value, Tensor):
                value = value.detach().requires_grad_(value.requires_grad)
                if slot in interpreter.mutable:
                    value = copies.setdefault(interpreter.mutable[slot], value.clone())
            values[slot] = value
        self._versions = [(one, one._version) for one in values.values() if isinstance(one, Tensor)]
        draws = state.draws and state.draws.fork()
        edges = state.edges and state.edges.fork()
        self._state = PassState(values, draws, edges, loss_capacities=state.loss_capacities)

    def restore(self) -> PassState:
        """Raises DeviceFailed, never a fault of the order: a node that does not recompute would find none."""
        if any(one._version != version for one, version in self._versions):
            raise DeviceFailed("activations cannot be recomputed: the graph overwrites one through an alias")
        self._versions = []
        return self._state


class _Group:
    """Gives each of its segments the state that it began in. The first request costs a forward pass through all but
    the last segment."""

    def __init__(self, interpreter: Interpreter, segments: Sequence[range], state: PassState) -> None:
        self.interpreter = interpreter
        self.segments = segments
        self._first: _Snapshot | None = _Snapshot(interpreter, range(segments[0].start, segments[-1].stop), state)
        self._snapshots: dict[int, _Snapshot] = {}

    def take(self, index: int) -> PassState:
        if self._first is not None:
            state = self._first.restore()
            self._first = None
            for at, places in enumerate(self.segments):
                self._snapshots[at] = _Snapshot(self.interpreter, places, state)
                if at < len(self.segments) - 1:
                    self.run_again(at, state, lambda saved: None)
        return self._snapshots.pop(index).restore()

    def run_again(self, index: int, state: PassState, on_saved: Callable[[Tensor], None]) -> None:
        # with gradients, as the first time: PyTorch chooses some kernels by whether an operand needs one
        with saved_tensors_hooks(on_saved, _unpack):
            self.interpreter.execute(self.segments[index], state)


class _Handle:
    """Held by autograd alone, so a recomputed tensor is freed as early as a saved one would be."""

    __slots__ = "__weakref__", "packed", "segment"

    def __init__(self, segment: _Segment) -> None:
        self.segment = segment
        self.packed: Packed | None = None


class _Segment:
    """The handles of one segment, in the order in which autograd saved their tensors."""

    def __init__(self, group: _Group, index: int) -> None:
        self._group = group
        self._index = index
        self._handles: list[weakref.ref[_Handle]] = []

    def new_handle(self, saved: Tensor) -> _Handle:
        handle = _Handle(self)
        self._handles.append(weakref.ref(handle))
        return handle

    def recompute(self) -> None:
        left = self._handles[::-1]

        def fill(saved: Tensor) -> None:
            if not left:
                raise DeviceFailed("activations cannot be recomputed: a second run saves more tensors")
            if (handle := left.pop()()) is not None:
                handle.packed = pack(saved)

        with torch.enable_grad():
            self._group.run_again(self._index, self._group.take(self._index), fill)
        if left:
            raise DeviceFailed("activations cannot be recomputed: a second run saves fewer tensors")


def _unpack(handle: _Handle) -> Tensor:
    if handle.packed is None:
        handle.segment.recompute()
    assert handle.packed is not None
    return handle.packed()
