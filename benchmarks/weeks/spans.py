"""Arithmetic on sets of time intervals."""

from __future__ import annotations

import math
from collections.abc import Iterable

Span = tuple[float, float]


def union(spans: Iterable[Span]) -> list[Span]:
    """Return the same times as sorted intervals that do not overlap."""
    merged: list[Span] = []
    for begin, end in sorted(span for span in spans if span[0] < span[1]):
        if merged and begin <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(end, merged[-1][1]))
        else:
            merged.append((begin, end))
    return merged


def _complement(spans: Iterable[Span]) -> list[Span]:
    edges = [-math.inf, *(edge for span in union(spans) for edge in span), math.inf]
    return union(zip(edges[::2], edges[1::2], strict=True))


def without(spans: Iterable[Span], holes: Iterable[Span]) -> list[Span]:
    """Return the times that lie in `spans` and not in `holes`."""
    return _complement([*_complement(spans), *holes])


def overlap(spans: Iterable[Span], other_spans: Iterable[Span]) -> list[Span]:
    """Return the times that lie in both sets."""
    return without(spans, _complement(other_spans))


def total_s(spans: Iterable[Span]) -> float:
    return sum(end - begin for begin, end in union(spans))
