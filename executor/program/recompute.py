"""Recomputes activations in the backward pass instead of keeping them, with the same bits.

In a segment of the graph, autograd gets an empty handle for each tensor that it saves. When the backward pass asks for
one, the segment runs again from a copy of its inputs, with the random numbers and buffers that it had, and fills them
all. The autograd graph is the ordinary one, so every sum keeps its order. `peak.py` chooses the segments.

A recomputed segment never begins at an activation that is later modified in place. If such a write is missed, it
counts as a fault of the device and not of the order, since another node would find none.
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
from .host_activations import HostActivation, HostActivations, can_download, upload
from .stored_weights import Packed, pack


@dataclass(frozen=True, slots=True)
class Tap:
    """A hook that passes the result of node `index` through `hook`. It is not called again during recomputation."""

    index: int
    hook: Callable[[Tensor], Tensor]


@dataclass(slots=True)
class PassState:
    """The mutable state of one pass through a graph."""

    values: dict[int, Any]  # by slot
    draws: RandomStream | None
    edges: Edges | None
    tap: Tap | None = None
    loss_capacities: Mapping[int, int] = field(default_factory=dict)  # by the index of the node
    host: HostActivations | None = None  # keeps the inputs of each group in RAM


class Interpreter(Protocol):
    """Runs parts of one graph."""

    @property
    def mutable(self) -> Mapping[int, int]:
        """The slots that may be modified in place. See `dataflow.mutable_values`."""

    def is_activation(self, slot: int) -> bool:
        """Return whether a value's memory belongs to the pass, and not to the model or the batch."""

    def inputs_of(self, indices: range) -> Collection[int]:
        """Return the earlier values that a range of nodes reads."""

    def execute(self, indices: range, state: PassState) -> None:
        """Run these nodes, and put their results into `state`."""


def run_group(interpreter: Interpreter, segments: Sequence[range], state: PassState) -> None:
    """Run consecutive segments forward, keeping only the group's inputs for the backward pass."""
    group = _Group(interpreter, segments, state)
    for index, indices in enumerate(segments):
        segment = _Segment(group, index)
        with saved_tensors_hooks(segment.new_handle, _unpack):
            interpreter.execute(indices, state)


class _Snapshot:
    """A single-use copy of the inputs and random state with which a range of nodes starts."""

    def __init__(self, interpreter: Interpreter, indices: range, state: PassState) -> None:
        values = {}
        copies = dict[int, Tensor]()
        self._on_host: dict[int, HostActivation] = {}
        for slot in interpreter.inputs_of(indices):
            value = state.values[slot]
            if state.host is not None and interpreter.is_activation(slot) and can_download(value):
                self._on_host[slot] = state.host.download(value)
                continue
            if isinstance(value, Tensor):
                value = value.detach().requires_grad_(value.requires_grad)
                if slot in interpreter.mutable:
                    value = copies.setdefault(interpreter.mutable[slot], value.clone())
            values[slot] = value
        self._versions = [(tensor, tensor._version) for tensor in values.values() if isinstance(tensor, Tensor)]
        draws = state.draws and state.draws.fork()
        edges = state.edges and state.edges.fork()
        self._state = PassState(values, draws, edges, loss_capacities=state.loss_capacities)

    def restore(self) -> PassState:
        """Return the saved state.

        Raises DeviceFailed if an input was modified. The order is not blamed, because a node that does not recompute
        would see no fault.
        """
        if any(tensor._version != version for tensor, version in self._versions):
            raise DeviceFailed("activations cannot be recomputed: the graph overwrites one through an alias")
        self._versions = []
        if self._on_host:
            self._state.values |= upload(self._on_host)
            self._on_host = {}
        return self._state


class _Group:
    """Provides each segment's initial state. The first request reruns all segments but the last."""

    def __init__(self, interpreter: Interpreter, segments: Sequence[range], state: PassState) -> None:
        self.interpreter = interpreter
        self.segments = segments
        self._first: _Snapshot | None = _Snapshot(interpreter, range(segments[0].start, segments[-1].stop), state)
        self._snapshots: dict[int, _Snapshot] = {}

    def take(self, index: int) -> PassState:
        if self._first is not None:
            state = self._first.restore()
            self._first = None
            for position, indices in enumerate(self.segments):
                self._snapshots[position] = _Snapshot(self.interpreter, indices, state)
                if position < len(self.segments) - 1:
                    self.run_again(position, state, lambda saved: None)
        return self._snapshots.pop(index).restore()

    def run_again(self, index: int, state: PassState, on_saved: Callable[[Tensor], None]) -> None:
        # Gradients stay enabled, as in the first run, because `requires_grad` affects PyTorch's choice of kernels.
        with saved_tensors_hooks(on_saved, _unpack):
            self.interpreter.execute(self.segments[index], state)


class _Handle:
    """A placeholder for a saved tensor. Only autograd owns it, so it is freed as early as that tensor would be."""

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
        pending_handles = self._handles[::-1]

        def fill(saved: Tensor) -> None:
            if not pending_handles:
                raise DeviceFailed("activations cannot be recomputed: a second run saves more tensors")
            if (handle := pending_handles.pop()()) is not None:
                handle.packed = pack(saved)

        with torch.enable_grad():
            self._group.run_again(self._index, self._group.take(self._index), fill)
        if pending_handles:
            raise DeviceFailed("activations cannot be recomputed: a second run saves fewer tensors")


def _unpack(handle: _Handle) -> Tensor:
    if handle.packed is None:
        handle.segment.recompute()
    assert handle.packed is not None
    return handle.packed()
