"""Finds the examples that are far longer than the others, and tells the user what they cost.

An outlier is over four times as long as nine in ten conversations, and longer than a usual row. It gets a batch of its
own and changes no other.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from ..datasets.notes import summarize_names
from ..datasets.token_examples import TokenExamples
from .widths import Lengths, round_up_width

_USUAL_QUANTILE = 0.9
_OUTLIER_FACTOR = 4  # An outlier is this many times longer than the quantile above.
_OUTLIER_MIN_TOKENS = 256
_PLACES_SHOWN = 5


def outlier_threshold(lengths: Lengths) -> int:
    """Return the length above which an example is an outlier. A few outliers do not affect this limit."""
    return max(_OUTLIER_MIN_TOKENS, _OUTLIER_FACTOR * int(np.quantile(lengths, _USUAL_QUANTILE, method="lower")))


def outlier_warning(
    examples: TokenExamples, outliers: NDArray[np.int64], noun: str, cost: str, usual_length: int
) -> str:
    """Return a warning that lists the longest outliers and their `cost`, and suggests a `--max-length`."""
    lengths = examples.lengths.max(axis=1)
    longest_first = outliers[np.argsort(-lengths[outliers], kind="stable")]
    places = summarize_names(
        [f"{examples.place(row)} has {lengths[row]:,} tokens" for row in longest_first], _PLACES_SHOWN
    )
    verb, pronoun = ("is", "it") if len(outliers) == 1 else ("are", "them")
    return (
        f"{len(outliers):,} of {examples.rows:,} {noun} {verb} far longer than the others ({places}): {cost}; "
        f"to cut {pronoun}, give --max-length {round_up_width(usual_length)}"
    )
