"""Identifies the answers of tokenized examples, to tell which of them two sets share.

An answer is the same as another if all that precedes it is, or if it repeats both that answer and the message before.
The second rule finds copies under another system prompt, or with a shorter history. It is not applied to a short or a
frequent answer to a stock question: "Classify this" and "spam" recur in conversations that have nothing else in common.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from .eval_cases import KEY_BYTES, AnswerKey

Numbers = NDArray[np.int64]
Flags = NDArray[np.bool_]
NOT_TRAINED = -1
ANSWER = np.dtype([(name, np.int64) for name in ("example", "span", *AnswerKey._fields)])
"""An answer's example, its index among that example's labelled spans or NOT_TRAINED, and its `AnswerKey`."""
_STOCK_PROMPTS_MIN = 8


@dataclass(frozen=True, slots=True, eq=False)
class AnswerKeys:
    """A table of answers, and for each example the key of its record's last prompt."""

    answers: NDArray[np.void]
    last_prompts: Numbers

    def take(self, rows: Numbers) -> AnswerKeys:
        """Select the answers of some examples, and number those examples anew."""
        new_numbers = np.full(len(self.last_prompts), -1)
        new_numbers[rows] = np.arange(len(rows))
        answers = self.answers[new_numbers[self.answers["example"]] >= 0]
        answers["example"] = new_numbers[answers["example"]]
        return AnswerKeys(answers, self.last_prompts[rows])

    def keys(self, stock_exchanges: Numbers) -> Numbers:
        """Return the two keys of each answer, as [answers, 2]."""
        is_stock = np.isin(self.answers["exchange"], stock_exchanges)
        prompts = self.answers["prompt"]
        return np.stack([prompts, np.where(is_stock, prompts, self.answers["exchange"])], axis=1)

    def packed(self) -> bytes:
        """Return all keys in the form that `TrainedPrompts` searches."""
        return _packed(self.keys(stock_exchanges(self)))

    def are_among(self, packed: bytes) -> Flags:
        """Return for each answer whether packed keys have it, by the rule of `TrainedPrompts.has`."""
        keys = _unpacked(packed)
        return np.isin(self.answers["prompt"], keys) | np.isin(self.answers["exchange"], keys)


def merged_keys(first: bytes, second: bytes) -> bytes:
    """Return the union of two sets of packed keys."""
    return _packed(np.concatenate([_unpacked(first), _unpacked(second)]))


def _packed(keys: Numbers) -> bytes:
    return np.unique(keys).astype(">u8").view(np.uint8).reshape(-1, 8)[:, -KEY_BYTES:].tobytes()


def _unpacked(packed: bytes) -> Numbers:
    rows = np.frombuffer(packed, np.uint8).reshape(-1, KEY_BYTES)
    return np.pad(rows, ((0, 0), (8 - KEY_BYTES, 0))).view(">u8").ravel().astype(np.int64)


def stock_exchanges(*parts: AnswerKeys) -> Numbers:
    """Return the short or frequent answers to questions that end many prompts and do not always get the same answer."""
    answers = np.concatenate([part.answers for part in parts])
    questions, prompt_counts = distinct_counts(answers["question"], answers["prompt"])
    _, answer_counts = distinct_counts(answers["question"], answers["exchange"])
    stock_questions = questions[(prompt_counts >= _STOCK_PROMPTS_MIN) & (answer_counts > 1)]
    answers = answers[np.isin(answers["question"], stock_questions)]
    exchanges, prompt_counts = distinct_counts(answers["exchange"], answers["prompt"])
    return np.union1d(exchanges[prompt_counts >= _STOCK_PROMPTS_MIN], answers["exchange"][answers["is_short"] != 0])


def distinct_pairs(keys: Numbers, values: Numbers) -> tuple[Numbers, Numbers]:
    """Sort pairs by key and value, and drop the repeated ones."""
    order = np.lexsort((values, keys))
    keys = keys[order]
    values = values[order]
    is_new = (np.diff(keys, prepend=-1) != 0) | (np.diff(values, prepend=-1) != 0)
    return keys[is_new], values[is_new]


def distinct_counts(keys: Numbers, values: Numbers) -> tuple[Numbers, Numbers]:
    """Return the distinct keys in order, and how many distinct values each has."""
    return np.unique(distinct_pairs(keys, values)[0], return_counts=True)
