"""A gap is bounded by the difference between two machines, and a cutoff hides no cheat."""

import numpy as np
import pytest

from cyxnode.extensions.serving.text.engine import QUANTISED
from cyxnode.extensions.serving.text.sampling import SamplingParameters, choose, gaps

SETTINGS = [(0.7, 3, 1.0, 0.0), (0.7, 40, 0.9, 0.0), (1.3, 300, 1.0, 0.2), (1.0, 200, 0.9, 0.02), (0.05, 40, 0.5, 0.1)]


@pytest.mark.slow
@pytest.mark.parametrize("settings", SETTINGS)
@pytest.mark.parametrize("error", [0.05, 0.5])
def test_an_honest_gap_is_at_most_twice_the_error_of_the_logits(settings, error):
    random = np.random.default_rng(0)
    logits = random.normal(0, 1.5, (500, 256)).astype(np.float32)
    logits[::3, 5:] = -np.inf  # as under a grammar
    worker_logits = logits + random.choice([-error, error], logits.shape).astype(np.float32)
    sampling = SamplingParameters(1, 0, *settings)
    tokens = choose(worker_logits, sampling, 0).tolist()
    assert 0 < max(gaps(logits, sampling, 0, tokens)) <= 2 * error + 1e-5


@pytest.mark.parametrize("settings", SETTINGS[:4])
def test_a_worker_cannot_choose_freely_among_the_likely_tokens(settings):
    logits = np.random.default_rng(0).normal(0, 1.5, (64, 256)).astype(np.float32)
    tokens = choose(logits, SamplingParameters(2, 0, *settings), 0).tolist()
    total = sum(gaps(logits, SamplingParameters(1, 0, *settings), 0, tokens))
    assert total > 3 * (QUANTISED.token + 64 * QUANTISED.mean)
