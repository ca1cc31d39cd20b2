"""Synthetic conversations with log-normal lengths, already tokenized."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from cyxnode.executor.data.columns import IGNORED, Columns

SIGMA = 0.9  # of the logarithm of the lengths
PROMPT_SHARE = 1 / 4  # of each conversation, which has no labels


def long_tailed(count: int, median: int, longest: int) -> NDArray[np.int64]:
    """Lengths in tokens."""
    return np.random.default_rng(0).lognormal(np.log(median), SIGMA, count).clip(16, longest).astype(np.int64)


def conversations(lengths: NDArray[np.int64], vocabulary: int) -> Columns:
    """Random tokens, padded on the right."""
    ids = np.random.default_rng(1).integers(1, vocabulary, (len(lengths), lengths.max()), np.int32)
    places, ends = np.arange(lengths.max()), lengths[:, None]
    ids[places >= ends] = 0
    return Columns({"input_ids": ids, "labels": np.where((places >= PROMPT_SHARE * ends) & (ids > 0), ids, IGNORED)})
