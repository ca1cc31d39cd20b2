"""Compares the sampling penalties with a plain reference implementation."""

from __future__ import annotations

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.extensions.serving.text.penalties import penalised
from cyxnode.protocol.inference import Penalties

TOKENS = st.lists(st.integers(0, 7), max_size=12)
MICRO = 1_000_000


def plain(logits: list[float], penalties: Penalties, prompt: list[int], answer: list[int]) -> list[float]:
    text = prompt + answer
    read = text[len(text) - penalties.window :] if 0 < penalties.window < len(text) else text
    found = []
    for token, logit in enumerate(logits):
        if token in read:
            logit = (
                logit / (penalties.repetition_micro / MICRO)
                if logit > 0
                else logit * penalties.repetition_micro / MICRO
            )
        count = answer.count(token)
        found.append(logit - count * penalties.frequency_micro / MICRO - (count > 0) * penalties.presence_micro / MICRO)
    return found


@given(
    st.lists(st.floats(-30, 30, width=32), min_size=8, max_size=8),
    st.builds(
        Penalties,
        frequency_micro=st.integers(-2 * MICRO, 2 * MICRO),
        presence_micro=st.integers(-2 * MICRO, 2 * MICRO),
        repetition_micro=st.integers(MICRO // 2, 2 * MICRO),
        window=st.integers(0, 30),
    ),
    st.lists(st.integers(0, 7), min_size=1, max_size=12),
    TOKENS,
)
def test_penalties_match_the_reference_implementation(
    logits: list[float], penalties: Penalties, prompt: list[int], answer: list[int]
) -> None:
    rows = np.tile(np.array(logits, np.float32), (len(answer) + 1, 1))
    for place, row in enumerate(penalised(rows, penalties, prompt, answer)):
        np.testing.assert_allclose(row, plain(logits, penalties, prompt, answer[:place]), atol=1e-4)
    np.testing.assert_array_equal(penalised(rows[-1:], penalties, prompt, answer)[0], row)


def test_logits_are_unchanged_without_penalties() -> None:
    rows = np.ones((1, 3), np.float32)
    assert penalised(rows, None, [1], [2]) is rows
