"""Tests the log-likelihood check of a response, with tables of log-probabilities as models."""

from __future__ import annotations

import numpy as np
import pytest
from numpy.typing import NDArray

from cyxnode.extensions.serving.backends.likelihood import excess

VOCABULARY = 400
TOP_LOGPROBS = 20
TokenLogprobs = NDArray[np.float64]


def model(rng: np.random.Generator, places: int) -> TokenLogprobs:
    """Return log-probabilities that are sharply peaked at some positions and flat at others."""
    sharp = rng.uniform(1, 8, (places, 1))
    logits = sharp * rng.gumbel(size=(places, VOCABULARY)) / 2
    return np.asarray(logits - np.log(np.exp(logits).sum(1, keepdims=True)))


def drawn(rng: np.random.Generator, odds: TokenLogprobs, temperature: float) -> NDArray[np.int64]:
    noise = rng.gumbel(size=odds.shape)
    return np.asarray((odds + temperature * noise).argmax(1))


def excess_of(odds: TokenLogprobs, tokens: NDArray[np.int64], temperature: float) -> float:
    top_logprobs = -np.sort(-odds, 1)[:, :TOP_LOGPROBS]
    return excess(top_logprobs, np.take_along_axis(odds, tokens[:, None], 1)[:, 0], temperature, VOCABULARY)


@pytest.mark.slow
@pytest.mark.parametrize("temperature", [0.0, 0.3, 0.7, 1.0, 1.5])
def test_the_models_own_samples_pass_and_another_models_fail(temperature: float) -> None:
    rng = np.random.default_rng(7)
    for _ in range(15):
        odds = model(rng, 200)
        near = odds + rng.normal(0, 0.03, odds.shape)  # another machine's arithmetic
        assert excess_of(odds, drawn(rng, near, temperature), temperature) < 1
        assert excess_of(odds, drawn(rng, model(rng, 200), temperature), temperature) > 1


def test_a_few_injected_tokens_are_found_in_a_long_response() -> None:
    rng = np.random.default_rng(8)
    for _ in range(5):
        odds = model(rng, 1000)
        tokens = drawn(rng, odds, 0.3)
        assert excess_of(odds, tokens, 0.3) < 1
        tokens[500:512] = rng.integers(0, VOCABULARY, 12)
        assert excess_of(odds, tokens, 0.3) > 1


def test_one_token_can_be_judged() -> None:
    odds = model(np.random.default_rng(9), 1)
    assert excess_of(odds, odds.argmax(1), 0) == 0
    assert excess_of(odds, odds.argmin(1), 0) > 1


def test_an_impossible_token_fails_with_a_finite_score() -> None:
    """vLLM writes -9999 for a probability of 0."""
    for temperature in (0, 1, 2):
        assert 1 < excess(np.array([[0.0, -9999.0]]), np.array([-9999.0]), temperature, 40) < 1_000
