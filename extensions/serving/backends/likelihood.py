"""A log-likelihood check for responses that cannot be reproduced exactly.

Servers that batch requests sample with their own random numbers, and their rounding varies from run to run. The
verifier therefore has its own server read the response once. That gives the probability of each token and of its most
likely alternatives; all other tokens are pooled into one.

Let q be these probabilities at the task's temperature. For a token that the model sampled itself, `q(token) ** -0.5 /
sum(sqrt(q))` has a mean of 1. By Markov's inequality, its product over a span of tokens exceeds e^14 with a probability
below one in a million. Text from another model, or with inserted words, eventually exceeds that bound. The largest
product over all spans is computed as Page's cumulative sum (CUSUM) of the logarithms.
"""

from __future__ import annotations

from itertools import accumulate

import numpy as np
from numpy.typing import NDArray

_NATS_MAX = 14.0
_SLACK_PER_TOKEN = 0.02  # nats that another server's arithmetic may add for each token
_LOGPROB_MIN = -60.0  # keeps every probability above 0
_TEMPERATURE_MIN = 0.1  # nearly tied tokens swap ranks between machines, as if they were sampled


def excess(
    top_logprobs: NDArray[np.float64], chosen_logprobs: NDArray[np.float64], temperature: float, top_k: int
) -> float:
    """Return the statistic of a response's least likely span, relative to its limit.

    Above 1 the response is invalid. `top_logprobs` holds the natural log-probabilities of the most likely tokens at
    each position, largest first. `chosen_logprobs` holds those of the response's tokens.
    """
    top_logprobs = np.maximum(top_logprobs, _LOGPROB_MIN)
    chosen_logprobs = np.maximum(chosen_logprobs, _LOGPROB_MIN)
    inverse_temperature = 1 / max(temperature, _TEMPERATURE_MIN)
    top_count = top_logprobs.shape[1]
    tail_mass = np.maximum(1 - np.exp(top_logprobs).sum(1), 1e-9)
    if inverse_temperature < 1:
        tail_weight = max(1, top_k - top_count) ** (1 - inverse_temperature) * tail_mass**inverse_temperature
    else:
        tail_weight = tail_mass * np.exp(top_logprobs[:, -1] * (inverse_temperature - 1))
    weights = np.column_stack((np.exp(top_logprobs * inverse_temperature), tail_weight))
    chosen_weight = np.where(
        chosen_logprobs < top_logprobs[:, -1], tail_weight, np.exp(chosen_logprobs * inverse_temperature)
    )
    total_weight = weights.sum(1)
    nats = (
        np.log(total_weight / chosen_weight) / 2
        - np.log(np.sqrt(weights / total_weight[:, None]).sum(1))
        - _SLACK_PER_TOKEN
    )
    return float(max(accumulate(nats, lambda total, term: max(0.0, total + term), initial=0.0)) / _NATS_MAX)
