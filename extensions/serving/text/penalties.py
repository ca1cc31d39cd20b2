"""Repetition, frequency and presence penalties, computed without torch.

Only basic float32 arithmetic is used, in a fixed order, so that a juror gets the same numbers.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from ....protocol.inference import Penalties
from ....protocol.limits.shared import MICRO

Rows = NDArray[np.float32]


def penalised(logits: Rows, penalties: Penalties | None, prompt: Sequence[int], answer: Sequence[int]) -> Rows:
    """Apply the penalties to `logits` of shape (positions, vocabulary), whose last row follows all of `answer`."""
    if penalties is None:
        return logits
    first = len(answer) - len(logits) + 1
    prompt_ids = np.array(prompt, np.int64)
    return np.stack(
        [penalise_row(row, penalties, prompt_ids, answer[: first + index]) for index, row in enumerate(logits)]
    )


def penalise_row(logits: Rows, penalties: Penalties, prompt_ids: NDArray[np.int64], answer: Sequence[int]) -> Rows:
    """Return a penalised copy of the logits that follow `answer`, of shape (vocabulary,)."""
    row = logits.copy()
    answer_ids = np.array(answer, np.int64)
    recent_ids = np.concatenate([prompt_ids, answer_ids])[-penalties.window :]  # a window of 0 covers all
    repetition = np.float32(penalties.repetition_micro / MICRO)
    row[recent_ids] = np.where(row[recent_ids] > 0, row[recent_ids] / repetition, row[recent_ids] * repetition)
    output_ids, counts = np.unique(answer_ids, return_counts=True)
    row[output_ids] -= np.float32(penalties.frequency_micro / MICRO) * counts.astype(np.float32)
    row[output_ids] -= np.float32(penalties.presence_micro / MICRO)
    return row
