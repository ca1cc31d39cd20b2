"""Chooses the widths to which batches are padded. Each is a graph that has to be traced, so there are only a few."""

from __future__ import annotations

import math

import numpy as np
from numpy.typing import NDArray

Lengths = NDArray[np.int64]
MULTIPLE = 8  # Tensor cores want every width to be a multiple of this.
_WIDTHS_MAX = 6
TRACE_TOKENS = 1_024  # A further shape must save the whole job at least so much padding.
_SAVING_MIN = 0.02  # It must also save this share of all tokens.
_CANDIDATES_MAX = 256


def rounded(tokens: float) -> int:
    """Round up to a possible width."""
    return math.ceil(tokens / MULTIPLE) * MULTIPLE


def few_widths(needed: Lengths, repeats: float, other_tokens: float = 0) -> Lengths:
    """Round each of `needed` up to one of a few widths, which are chosen for the least padding.

    The job computes `repeats` rows for each of them. `other_tokens` are those of the epoch's remaining batches.
    """
    needed = -(-needed // MULTIPLE) * MULTIPLE
    widths = np.unique(needed)
    if len(widths) > _CANDIDATES_MAX:
        widths = np.unique(widths[np.searchsorted(widths, np.geomspace(widths[0], widths[-1], _CANDIDATES_MAX) - 0.5)])
    rows_up_to = np.searchsorted(np.sort(needed), widths, side="right")
    # tokens[i] counts all rows up to widths[i], with that width and as many smaller ones as there have been rounds.
    tokens = (rows_up_to * widths).astype(float)
    added = np.where(widths[:, None] < widths, (rows_up_to - rows_up_to[:, None]) * widths, np.inf)
    rounds: list[NDArray[np.intp]] = []
    while len(rounds) + 1 < min(_WIDTHS_MAX, len(widths)):
        totals = tokens[:, None] + added
        if tokens[-1] - totals[:, -1].min() < max(_SAVING_MIN * (needed.sum() + other_tokens), TRACE_TOKENS / repeats):
            break
        rounds.append(totals.argmin(0))
        tokens = totals.min(0)
    places = [len(widths) - 1]
    for next_smaller in reversed(rounds):
        places.append(next_smaller[places[-1]])
    chosen = widths[places[::-1]]
    return chosen[np.searchsorted(chosen, needed)]
