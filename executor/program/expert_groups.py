"""Lays out a layer's rows so that one batched product serves several experts. This module does not import torch.

A batched product needs the same number of rows for each expert. Routers are far from balanced, so padding every expert
to the busiest one would multiply the arithmetic and the memory. Instead, experts are ranked by their rows, and only
neighbours in that ranking share a product. With 100, 90, 20, 15 and 0 rows, two products of 2 x 100 and 2 x 20 result.

The layout depends only on the routing and on shapes, so every run of a step rounds alike.

Padding adds at most half to the rows.

Sizing the groups by the free memory would make the rounding depend on other programs. PyTorch's `_grouped_mm` would not
help, since it loops over the experts on most GPUs.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from .expert_padding import PADDING_SHARE

Indices = NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class ExpertGroups:
    """The padded rows of all experts in use, busiest first. An expert's padding repeats its last row."""

    shapes: list[tuple[int, int]]  # each group's number of experts, and the padded rows of each of them
    experts: Indices
    sources: Indices  # the row that each padded row copies
    targets: Indices  # the padded row of each row, or `len(sources)` if its expert is invalid


def group_experts(order: Indices, bounds: Indices, size_max: int) -> ExpertGroups:
    """Form groups of up to `size_max` experts. Expert `e` has the rows `order[bounds[e] : bounds[e + 1]]`."""
    counts = np.diff(bounds)
    experts = np.argsort(-counts, kind="stable")[: np.count_nonzero(counts)]
    counts = counts[experts]
    shapes = _group_shapes(counts.tolist(), size_max)
    lengths = np.array([length for size, length in shapes for _ in range(size)], np.int64)
    offsets = np.arange(lengths.sum()) - (lengths.cumsum() - lengths).repeat(lengths)
    last_offsets = (counts - 1).repeat(lengths)
    sources = order[bounds[experts].repeat(lengths) + np.minimum(offsets, last_offsets)]
    originals = np.flatnonzero(offsets <= last_offsets)
    targets = np.full(len(order), len(sources))
    targets[sources[originals]] = originals
    return ExpertGroups(shapes, experts, sources, targets)


def _group_shapes(counts: list[int], size_max: int) -> list[tuple[int, int]]:
    """Return `ExpertGroups.shapes` for the experts' row counts, which are positive and descending."""
    mean = sum(counts) / max(1, len(counts))
    shapes: list[tuple[int, int]] = []
    for count in counts:
        size, length = shapes[-1] if shapes else (size_max, 0)
        if size < size_max and length - count <= PADDING_SHARE * (count + mean):
            shapes[-1] = size + 1, length
        else:
            shapes.append((1, count))
    return shapes
