"""A step of a large job, judged on a sample of slices.

The juror computes the whole gradient from the whole weights. Of the worker's gradient, the optimizer's state and the
weights after the step, it sees only the slices that the draw's seed names: one in SLICE_SHARE, and some of every
tensor. The rule then judges those numbers as if they were all. A sample can pass a step but never rejects one: a step
that does not pass is fetched whole and judged again.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from hashlib import shake_128
from typing import Any

import numpy as np
import torch
from torch import Tensor

from ...protocol.errors import RemoteError
from ...protocol.evidence.slices import encode_slices, slices_in
from ...protocol.limits.verification import SLICE_BYTES, SLICE_SHARE, SLICES_MAX, SLICES_SAMPLED_MAX
from ...protocol.tree import Part
from ...protocol.units import Buffer
from .port import State, TrainingPort

_NUMBERS = SLICE_BYTES // 4  # in a slice
_WHOLE_UP_TO = 4  # slices of a tensor that is not sampled: the gains and biases of norms decide about all the rest
_LEAST = 2  # slices of any other tensor


def spans_of(state: State) -> dict[str, range]:
    """Where each trained tensor lies in a part, in numbers, by its name without the prefix."""
    spans = {}
    start = 0
    for name, value in state.items():
        if name.startswith("w."):
            spans[name[2:]] = range(start, start + value.numel())
            start += value.numel()
    return spans


def draw_slices(spans: Mapping[str, range], seed: bytes) -> set[int]:
    """The sample that `seed` names: the same on every machine."""
    count = slices_in(4 * sum(map(len, spans.values())))
    share = min(1 / SLICE_SHARE, SLICES_SAMPLED_MAX / count)
    chosen = set[int]()
    few = len(spans) * (_WHOLE_UP_TO + 2) <= SLICES_MAX - SLICES_SAMPLED_MAX
    for number, span in enumerate(span for span in spans.values() if span):
        first = span.start // _NUMBERS
        own = (span.stop - 1) // _NUMBERS - span.start // _NUMBERS + 1
        if few and len(span) <= _WHOLE_UP_TO * _NUMBERS:
            chosen.update(range(first, first + own))
            continue
        wanted = max(_LEAST if few else 1, math.ceil(own * share))
        lots = np.frombuffer(shake_128(seed + number.to_bytes(4, "little")).digest(8 * wanted), "<u8")
        chosen.update((first + lots % own).tolist())
    return chosen


class Sample:
    """Some slices of weights, moments and gradient, which lie alike in their parts."""

    def __init__(self, spans: Mapping[str, range], slices: Iterable[int], device: torch.device) -> None:
        self._device = device
        self._count = sum(map(len, spans.values()))
        self.request = encode_slices(slices)
        """What a worker is asked for."""
        chosen = np.frombuffer(self.request, "<u4").astype(np.int64)
        numbers = (chosen[:, None] * _NUMBERS + np.arange(_NUMBERS)).reshape(-1)
        self._places = {
            name: torch.from_numpy(numbers[slice(*np.searchsorted(numbers, (span.start, span.stop)))] - span.start)
            for name, span in spans.items()
        }

    def of(self, tensors: State) -> dict[str, Tensor]:
        """The sampled numbers of whole weights, moments or gradients. Buffers stay whole."""
        return {
            name: value if name[0] == "b" else value.reshape(-1)[self._places[name[2:]].to(value.device)]
            for name, value in tensors.items()
        }

    def read(self, part: Part, size: int, data: Buffer) -> dict[str, Tensor]:
        """The same from the proven slices of a part of `size` bytes. Raises RemoteError."""
        if size != 4 * self._count:
            raise RemoteError(f"{part.name.lower()} of this model have {4 * self._count} bytes, not {size}")
        flat = torch.from_numpy(np.frombuffer(data, "<f4").astype(np.float32)).to(self._device)
        pieces = flat.split_with_sizes([len(places) for places in self._places.values()])
        return {f"{part.value}.{name}": piece for name, piece in zip(self._places, pieces, strict=True)}


class SampledTraining:
    """The port Training for the rule: whatever state it is given, it computes with `whole`, and tells the sample."""

    def __init__(self, compute: TrainingPort, whole: State, sample: Sample) -> None:
        self._compute = compute
        self._whole = whole
        self._sample = sample

    def gradient(self, state: State, step: int) -> State:
        return self._sample.of(self._compute.gradient(self._whole, step))

    def sides(self, state: State, step: int, *, cautious: bool = False) -> bytes:
        return self._compute.sides(self._whole, step, cautious=cautious)

    def sway(self, state: State, step: int) -> None:
        self._compute.sway(self._whole, step)

    def taking(self, sides: bytes) -> SampledTraining:
        return SampledTraining(self._compute.taking(sides), self._whole, self._sample)

    def variant(self, name: Any) -> SampledTraining:
        return SampledTraining(self._compute.variant(name), self._whole, self._sample)

    def __getattr__(self, name: str) -> Any:
        if name not in ("edged", "optimizer", "precision"):  # all else takes or gives a whole state
            raise AttributeError(f"{name} cannot be computed on a sample")
        return getattr(self._compute, name)
