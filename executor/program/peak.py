"""Estimates a graph's peak activation memory, and plans activation checkpointing to fit a budget."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import islice, pairwise

import numpy as np

from .activations import Activations
from .document import Graph, ProgramDocument
from .fused import LINEAR_CROSS_ENTROPY

_SEGMENT_COUNTS = tuple(1.5**power for power in range(1, 16))  # approximate segment counts to try
_PARTIAL_STEPS = 8  # the recomputed fraction of a graph grows in this many increments
_SUBSEGMENT_SHARES = 0.8, 0.6, 0.4, 0.2  # sizes to try for the parts of a segment whose input is in RAM
_OFFLOADED_COUNTS = tuple(1.15**power for power in range(1, 36))  # close enough for one to give a segment per layer
_HOST_BYTE_COST = 0.5  # relative to a byte of VRAM, when the size of such segments is chosen

Groups = tuple[tuple[range, ...], ...]


@dataclass(frozen=True, slots=True)
class RecomputePlan:
    """The nodes to recompute in the backward pass. Nodes after the last group keep their activations.

    Only the inputs of each group are kept. A group of one segment runs once more. A group of several runs twice more,
    first to find the inputs of its segments.
    """

    groups: Groups
    peak_bytes: int  # peak over both passes, excluding the weights' gradients
    host_bytes: int = 0  # If not 0, the groups' inputs wait in this much RAM instead of on the device.


@dataclass(frozen=True, slots=True)
class ActivationBudget:
    """The activation memory limit for one model's training graphs. `Activations` explains the other fields."""

    document: ProgramDocument
    stored: Collection[str]
    limit_bytes: float
    perturbed: bool = True
    on_gpu: bool = False
    host_limit_bytes: float = 0  # the RAM for activations that do not fit the device
    uploaded_head_bytes: int = 0  # an output layer that is on the device only while the loss is computed

    def plan(self, graph: Graph) -> RecomputePlan:
        """Return the fastest plan that fits the limit, or the one with the lowest peak if none fits."""
        memory = self._activations(graph, training=True)
        candidates = []
        for plan in offloading_plans(memory) if self.host_limit_bytes else recompute_plans(memory):
            if plan.host_bytes > self.host_limit_bytes:
                continue
            if plan.peak_bytes <= self.limit_bytes:
                return plan
            candidates.append(plan)
        return min(candidates, key=lambda plan: plan.peak_bytes)

    def evaluation_plan(self, graph: Graph) -> RecomputePlan:
        """Return the only plan for a pass without gradients."""
        memory = self._activations(graph, training=False)
        return RecomputePlan((), int((memory.unsaved + memory.scratch).max(initial=0)))

    def _activations(self, graph: Graph, *, training: bool) -> Activations:
        perturbed = training and self.perturbed
        memory = Activations(
            self.document, graph, self.stored, training=training, perturbed=perturbed, on_gpu=self.on_gpu
        )
        losses = [index for index, node in enumerate(graph.nodes) if node.operation == LINEAR_CROSS_ENTROPY]
        memory.scratch[losses] += self.uploaded_head_bytes
        return memory


def peak_bytes(document: ProgramDocument, graph: Graph, stored: Collection[str] = ()) -> int:
    """Return the peak activation memory of a pass without gradients. See `Activations` for `stored`."""
    return ActivationBudget(document, stored, 0).evaluation_plan(graph).peak_bytes


def recompute_plans(memory: Activations) -> Iterator[RecomputePlan]:
    """Yield candidate plans, from the fastest to the slowest."""
    yield _make_plan(memory, ())
    total = int(memory.saved[-1]) if memory.length else 0
    if not total:
        return
    all_nodes = range(memory.length)
    options = {total / count: _segments(memory, all_nodes, total / count) for count in _SEGMENT_COUNTS}
    size = min(options, key=lambda option: _make_plan(memory, _ungrouped(options[option][:-1])).peak_bytes)
    segments = options[size]
    for step in range(1, _PARTIAL_STEPS + 1):
        yield _make_plan(memory, _ungrouped(segments[: (len(segments) - 1) * step // _PARTIAL_STEPS]))
    starts = [segment.start for segment in segments[:: max(2, math.isqrt(len(segments)))]]
    for divisor in (1, 2, 4):
        *groups, last = (_segments(memory, range(*ends), size / divisor) for ends in pairwise([*starts, memory.length]))
        yield _make_plan(memory, (*map(tuple, groups), *_ungrouped(last[:-1])))


def offloading_plans(memory: Activations) -> Iterator[RecomputePlan]:
    """Yield `recompute_plans` and plans that keep each group's inputs in RAM, from the fastest to the slowest.

    Copying a layer's input both ways is taken to be faster than running the layer once more.
    """
    plans = recompute_plans(memory)
    yield from islice(plans, 1 + _PARTIAL_STEPS)
    nodes = range(int(np.flatnonzero(memory.can_cut).max(initial=0)))  # The loss then has the device to itself.
    if total := _saved_before(memory, nodes.stop):
        options = dict.fromkeys(_ungrouped(_segments(memory, nodes, total / count)) for count in _OFFLOADED_COUNTS)
        single_plan = min(
            (_make_offloading_plan(memory, groups) for groups in options),
            key=lambda plan: plan.peak_bytes + _HOST_BYTE_COST * plan.host_bytes,
        )
        yield single_plan
        segments = [segment for (segment,) in single_plan.groups]
        size = max(_saved_before(memory, segment.stop) - _saved_before(memory, segment.start) for segment in segments)
        for share in _SUBSEGMENT_SHARES:
            groups = tuple(tuple(_segments(memory, segment, share * size)) for segment in segments)
            yield _make_offloading_plan(memory, groups)
    yield from plans


def _make_offloading_plan(memory: Activations, groups: Groups) -> RecomputePlan:
    peak = 0
    for group in (*groups, (range(groups[-1][-1].stop, memory.length),)):
        starts = [segment.start for segment in group]
        kept_bytes = _kept_bytes(memory, starts) if len(group) > 1 else [int(memory.crossing[starts[0]])]
        peak = max(
            peak, *(size + _segment_peak(memory, segment) for size, segment in zip(kept_bytes, group, strict=True))
        )
    return RecomputePlan(groups, peak, _kept_bytes(memory, [group[0].start for group in groups])[-1])


def _ungrouped(segments: list[range]) -> Groups:
    return tuple((segment,) for segment in segments)


def _segments(memory: Activations, nodes: range, saved_bytes: float) -> list[range]:
    """Split nodes into segments that save between a third and all of `saved_bytes`, cutting where least is alive."""
    cuts = nodes.start + 1 + np.flatnonzero(memory.can_cut[nodes.start + 1 : nodes.stop])
    saved_before = memory.saved[cuts - 1]
    starts = [nodes.start]
    while memory.saved[nodes.stop - 1] - _saved_before(memory, starts[-1]) > saved_bytes:
        base_bytes = _saved_before(memory, starts[-1])
        low, high = np.searchsorted(saved_before, [base_bytes + saved_bytes / 3, base_bytes + saved_bytes], "right")
        if low == len(cuts):
            break
        high = max(high, np.searchsorted(saved_before, saved_before[low], "right"))
        candidates = cuts[low:high][::-1]
        starts.append(int(candidates[memory.crossing[candidates].argmin()]))
    return [range(*ends) for ends in pairwise([*starts, nodes.stop])]


def _saved_before(memory: Activations, index: int) -> int:
    return int(memory.saved[index - 1]) if index else 0


def _make_plan(memory: Activations, groups: Groups) -> RecomputePlan:
    all_groups = *groups, (range(groups[-1][-1].stop if groups else 0, memory.length),)
    starts = [group[0].start for group in all_groups]
    peak = 0
    kept_bytes = _kept_bytes(memory, starts)
    for index, group in enumerate(all_groups):
        group_bytes = kept_bytes[index : index + 1]
        if len(group) > 1:
            group_bytes = _kept_bytes(memory, starts[:index] + [segment.start for segment in group])[index:]
        peak = max(
            peak,
            *(
                int(input_bytes) + _segment_peak(memory, segment)
                for input_bytes, segment in zip(group_bytes, group, strict=True)
            ),
        )
    return RecomputePlan(groups, peak)


def _kept_bytes(memory: Activations, cuts: list[int]) -> list[int]:
    """Return, for each cut, the size of the values that are alive across it or across an earlier cut."""
    first = np.searchsorted(cuts, memory.born, "right")
    crosses = np.array([*cuts, memory.length + 1])[first] <= memory.last_use
    return list(map(int, np.bincount(first[crosses], memory.sizes[crosses], len(cuts)).cumsum()))


def _segment_peak(memory: Activations, nodes: range) -> int:
    """Return a segment's peak memory, including its outputs' gradients, which stay alive during recomputation."""
    part = slice(nodes.start, nodes.stop)
    pending_bytes = memory.gradients_crossing[nodes.stop] if nodes.stop < memory.length else 0
    either_pass = np.maximum(memory.unsaved[part] + pending_bytes, memory.gradients[part] + memory.temporaries[part])
    live_bytes = memory.saved[part] - _saved_before(memory, nodes.start) + either_pass + memory.scratch[part]
    return int(live_bytes.max(initial=0))
