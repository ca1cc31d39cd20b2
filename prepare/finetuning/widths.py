"""Chooses the widths to which batches are padded. Each is a graph that has to be traced, so there are only a few."""

from __future__ import annotations

import math

import numpy as np
from numpy.typing import NDArray

Lengths = NDArray[np.int64]
MULTIPLE = 8  # Tensor cores want every width to be a multiple of this.
_WIDTHS_MAX = 6
TRACE_TOKENS = 1_024  # An extra shape must save at least this many padding tokens over the whole job.
_SAVING_MIN = 0.02  # It must also save this share of all tokens.
_CANDIDATES_MAX = 256


def round_up_width(tokens: float) -> int:
    """Round a token count up to a multiple of MULTIPLE."""
    return math.ceil(tokens / MULTIPLE) * MULTIPLE


def choose_widths(lengths: Lengths, repeats: float, other_tokens: float = 0) -> Lengths:
    """Round each length up to one of a few widths, which are chosen to minimize padding.

    The job computes `repeats` rows for each length. `other_tokens` is the size of the epoch's remaining batches.
    """
    lengths = -(-lengths // MULTIPLE) * MULTIPLE
    widths = np.unique(lengths)
    if len(widths) > _CANDIDATES_MAX:
        widths = np.unique(widths[np.searchsorted(widths, np.geomspace(widths[0], widths[-1], _CANDIDATES_MAX) - 0.5)])
    rows_up_to = np.searchsorted(np.sort(lengths), widths, side="right")
    # Dynamic programming: tokens[i] is the smallest padded size of all rows up to widths[i], using that width and one
    # smaller width per completed round.
    tokens = (rows_up_to * widths).astype(float)
    extra_tokens = np.where(widths[:, None] < widths, (rows_up_to - rows_up_to[:, None]) * widths, np.inf)
    rounds: list[NDArray[np.intp]] = []
    while len(rounds) + 1 < min(_WIDTHS_MAX, len(widths)):
        totals = tokens[:, None] + extra_tokens
        if tokens[-1] - totals[:, -1].min() < max(_SAVING_MIN * (lengths.sum() + other_tokens), TRACE_TOKENS / repeats):
            break
        rounds.append(totals.argmin(0))
        tokens = totals.min(0)
    indices = [len(widths) - 1]
    for next_smaller in reversed(rounds):
        indices.append(next_smaller[indices[-1]])
    selected_widths = widths[indices[::-1]]
    return selected_widths[np.searchsorted(selected_widths, lengths)]
