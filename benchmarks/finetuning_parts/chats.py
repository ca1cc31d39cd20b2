"""Synthetic conversations, as tokens or as text."""

from __future__ import annotations

import json
from pathlib import Path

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
    places = np.arange(lengths.max())
    ends = lengths[:, None]
    ids[places >= ends] = 0
    return Columns({"input_ids": ids, "labels": np.where((places >= PROMPT_SHARE * ends) & (ids > 0), ids, IGNORED)})


def write_arithmetic_chats(path: Path, count: int) -> Path:
    """Writes chats of about 130 of SmolLM2's tokens, of which about half are the answer."""
    source = np.random.default_rng(0)
    with path.open("w") as file:
        for boxes, apples, sold in source.integers(11, 99, (count, 3)).tolist():
            total = boxes * apples
            question = f"A farmer fills {boxes} boxes with {apples} apples each, and sells {sold}. How many are left?"
            answer = (
                f"First we count all apples. The boxes hold {boxes} * {apples} = {total} of them. After the sale "
                f"the farmer has {total} - {sold} = {total - sold}. So the answer is {total - sold} apples."
            )
            messages = [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]
            print(json.dumps({"messages": messages}), file=file)
    return path
