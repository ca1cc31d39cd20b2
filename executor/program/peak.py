"""The peak memory of a graph's activations, and how much of it to recompute to stay within a budget."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from .activations import Activations
from .document import Graph, ProgramDocument

_SEGMENT_COUNTS = tuple(1.5**power for power in range(1, 16))  # that are tried, roughly
_PARTIAL_STEPS = 8  # in which the recomputed share of a graph grows

Groups = tuple[tuple[range, ...], ...]


@dataclass(frozen=True, slots=True)
class RecomputePlan:
    """Which nodes run again in the backward pass. Those after the last group keep their activations.

    Only the inputs of each group are kept. A group of one segment runs once more. A group of several runs twice more,
    first to find the inputs of its segments.
    """

    groups: Groups
    peak_bytes: int  # of a forward and a backward pass, without the gradients of the weights


@dataclass(frozen=True, slots=True)
class ActivationBudget:
    """The memory that the training passes of one model may take. `stored` and `perturbed`: see `Activations`."""

    document: ProgramDocument
    stored: Collection[str]
    limit_bytes: float
    perturbed: bool = True

    def plan(self, graph: Graph) -> RecomputePlan:
        """The plan that recomputes least among those that fit; if none does, the one with the lowest peak."""
        memory = Activations(self.document, graph, self.stored, training=True, perturbed=self.perturbed)
        tried = []
        for plan in recompute_plans(memory):
            if plan.peak_bytes <= self.limit_bytes:
                return plan
            tried.append(plan)
        return min(tried, key=lambda plan: plan.peak_bytes)


def peak_bytes(document: ProgramDocument, graph: Graph, stored: Collection[str] = ()) -> int:
    """Of a pass without gradients. `stored`: see `Activations`."""
    memory = Activations(document, graph, stored, training=False)
    return int((memory.unsaved + memory.scratch).max(initial=0))


def recompute_plans(memory: Activations) -> Iterator[RecomputePlan]:
    """From the quickest to the slowest."""
    yield _planned(memory, ())
    total = int(memory.saved[-1]) if memory.length else 0
    if not total:
        return
    whole = range(memory.length)
    options = {total / count: _segments(memory, whole, total / count) for count in _SEGMENT_COUNTS}
    size = min(options, key=lambda one: _planned(memory, _ungrouped(options[one][:-1])).peak_bytes)
    segments = options[size]
    for step in range(1, _PARTIAL_STEPS + 1):
        yield _planned(memory, _ungrouped(segments[: (len(segments) - 1) * step // _PARTIAL_STEPS]))
    starts = [one.start for one in segments[:: max(2, math.isqrt(len(segments)))]]
    for share in (1, 2, 4):
        *groups, last = (_segments(memory, range(*ends), size / share) for ends in pairwise([*starts, memory.length]))
        yield _planned(memory, (*map(tuple, groups), *_ungrouped(last[:-1])))


def _ungrouped(segments: list[range]) -> Groups:
    return tuple((one,) for one in segments)


def _segments(memory: Activations, places: range, saved_bytes: float) -> list[range]:
    """Segments that each save a third of `saved_bytes` to all of it where they can, cut where least is alive."""
    cuts = places.start + 1 + np.flatnonzero(memory.can_cut[places.start + 1 : places.stop])
    saved_before = memory.saved[cuts - 1]
    starts = [places.start]
    while memory.saved[places.stop - 1] - (begun := _saved_before(memory, starts[-1])) > saved_bytes:
        low, high = np.searchsorted(saved_before, [begun + saved_bytes / 3, begun + saved_bytes], "right")
        if low == len(cuts):
            break
        high = max(high, np.searchsorted(saved_before, saved_before[low], "right"))
        candidates = cuts[low:high][::-1]
        starts.append(int(candidates[memory.crossing[candidates].argmin()]))
    return [range(*ends) for ends in pairwise([*starts, places.stop])]


def _saved_before(memory: Activations, place: int) -> int:
    return int(memory.saved[place - 1]) if place else 0


def _planned(memory: Activations, groups: Groups) -> RecomputePlan:
    every = *groups, (range(groups[-1][-1].stop if groups else 0, memory.length),)
    starts = [group[0].start for group in every]
    peak = 0
    kept = _kept_bytes(memory, starts)
    for at, group in enumerate(every):
        own = kept[at : at + 1]
        if len(group) > 1:
            own = _kept_bytes(memory, starts[:at] + [one.start for one in group])[at:]
        peak = max(peak, *(int(before) + _segment_peak(memory, one) for before, one in zip(own, group, strict=True)))
    return RecomputePlan(groups, peak)


def _kept_bytes(memory: Activations, cuts: list[int]) -> list[int]:
    """For each cut, the size of the values that are alive across it or across an earlier one."""
    first = np.searchsorted(cuts, memory.born, "right")
    crosses = np.array([*cuts, memory.length + 1])[first] <= memory.last_use
    return list(map(int, np.bincount(first[crosses], memory.sizes[crosses], len(cuts)).cumsum()))


def _segment_peak(memory: Activations, places: range) -> int:
    """While a segment is recomputed, the gradients of its results are waiting."""
    part = slice(places.start, places.stop)
    waiting = memory.gradients_crossing[places.stop] if places.stop < memory.length else 0
    either_pass = np.maximum(memory.unsaved[part] + waiting, memory.gradients[part] + memory.temporaries[part])
    alive = memory.saved[part] - _saved_before(memory, places.start) + either_pass + memory.scratch[part]
    return int(alive.max(initial=0))
