"""Generates synthetic conversations, as tokens or as text."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from cyxnode.executor.data.columns import IGNORED, Columns

SIGMA = 0.9
"""The standard deviation of the logarithm of the lengths."""
PROMPT_SHARE = 1 / 4
"""The share of each conversation that is the prompt, and so has no labels."""


def long_tailed(count: int, median: int, longest: int) -> NDArray[np.int64]:
    """Return `count` log-normally distributed lengths."""
    return np.random.default_rng(0).lognormal(np.log(median), SIGMA, count).clip(16, longest).astype(np.int64)


def conversations(lengths: NDArray[np.int64], vocabulary: int) -> Columns:
    """Return rows of random tokens with these lengths, padded on the right, and their labels."""
    ids = np.random.default_rng(1).integers(1, vocabulary, (len(lengths), lengths.max()), np.int32)
    positions = np.arange(lengths.max())
    ends = lengths[:, None]
    ids[positions >= ends] = 0
    return Columns({"input_ids": ids, "labels": np.where((positions >= PROMPT_SHARE * ends) & (ids > 0), ids, IGNORED)})


def write_arithmetic_chats(path: Path, count: int) -> Path:
    """Write chats of about 130 of SmolLM2's tokens, of which about half are the answer."""
    generator = np.random.default_rng(0)
    with path.open("w") as file:
        for boxes, apples, sold in generator.integers(11, 99, (count, 3)).tolist():
            total = boxes * apples
            question = f"A farmer fills {boxes} boxes with {apples} apples each, and sells {sold}. How many are left?"
            answer = (
                f"First we count all apples. The boxes hold {boxes} * {apples} = {total} of them. After the sale "
                f"the farmer has {total} - {sold} = {total - sold}. So the answer is {total - sold} apples."
            )
            messages = [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]
            print(json.dumps({"messages": messages}), file=file)
    return path
