"""The log-probabilities that a response reports with its tokens."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray

from ....protocol.inference import TokenLogprobs
from ....protocol.limits.compute import TOKEN_TEXT_MAX_BYTES
from ....protocol.limits.shared import MICRO
from .sampling import top_k_ids

_LOGPROB_MIN = -9999.0  # stands for a probability of zero, as in OpenAI's API


def token_logprobs(
    logits: NDArray[np.float32], token: int, top_count: int, spell: Callable[[int], bytes]
) -> TokenLogprobs:
    """Return the log-probabilities of `token` and of the `top_count` likeliest tokens."""
    shifted = logits - logits.max()
    log_total = float(np.log(np.exp(shifted).sum(dtype=np.float64)))
    top_ids = top_k_ids(logits, max(1, top_count))[:top_count]
    token_ids = [token, *top_ids[np.argsort(-logits[top_ids], kind="stable")].tolist()]
    logprobs = np.clip(shifted[token_ids].astype(np.float64) - log_total, _LOGPROB_MIN, 0.0)
    return tuple(
        (spell(token_id)[:TOKEN_TEXT_MAX_BYTES], round(MICRO * logprob))
        for token_id, logprob in zip(token_ids, logprobs.tolist(), strict=True)
    )
