"""How an answer is judged that nobody can write again: by how much it surprises the model.

Servers that answer many at once draw tokens by random numbers of their own, and what their engine rounds differs from
one moment to the next. So a juror lets its own server read the answer once, which tells how likely each token was, and
the likeliest ones beside it; all others count as one. With q for such probabilities at the temperature of the task, the
model's own draws make `exp(-ln q / 2) / sum of the roots of q` 1 on average, so its product over a stretch of an answer
is above e^14 once in a million times at most (Markov). What another model writes, or somebody who puts in a few words,
gets there sooner or later. The largest product over all stretches is Page's cumulative sum of the logarithms.
"""

from __future__ import annotations

from itertools import accumulate

import numpy as np
from numpy.typing import NDArray

_NATS_MAX = 14.0
_EACH = 0.02  # nats that another server's arithmetic may add for each token
_IMPOSSIBLE = -60.0  # a logarithm below which all are one, so that no probability becomes 0
_TEMPERATURE_LEAST = 0.1  # nearly equal tokens change places between machines, as if they were drawn


def excess(likeliest: NDArray[np.float64], chosen: NDArray[np.float64], temperature: float, top_k: int) -> float:
    """How surprising the worst stretch of an answer is, as a share of what could be the model's own: above 1 it is
    false. `likeliest` has the natural logarithms of the likeliest tokens' probabilities at each place, the largest
    first; `chosen` that of the token which came."""
    likeliest = np.maximum(likeliest, _IMPOSSIBLE)
    chosen = np.maximum(chosen, _IMPOSSIBLE)
    sharpness = 1 / max(temperature, _TEMPERATURE_LEAST)
    told = likeliest.shape[1]
    rest = np.maximum(1 - np.exp(likeliest).sum(1), 1e-9)
    if sharpness < 1:
        others = max(1, top_k - told) ** (1 - sharpness) * rest**sharpness
    else:
        others = rest * np.exp(likeliest[:, -1] * (sharpness - 1))
    weights = np.column_stack((np.exp(likeliest * sharpness), others))
    own = np.where(chosen < likeliest[:, -1], others, np.exp(chosen * sharpness))
    whole = weights.sum(1)
    nats = np.log(whole / own) / 2 - np.log(np.sqrt(weights / whole[:, None]).sum(1)) - _EACH
    return float(max(accumulate(nats, lambda before, now: max(0.0, before + now), initial=0.0)) / _NATS_MAX)
