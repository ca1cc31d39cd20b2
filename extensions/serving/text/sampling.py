"""Bit-exact sampling of a token from the logits, the seed and the position, without torch.

A token's score is its logit plus the temperature times Gumbel noise. The highest score wins among the tokens that
`top_k`, `top_p` and `min_p` allow, and ties go to the lower id. This is equivalent to sampling from the softmax at that
temperature, but leaves the worker no choice: the noise is a function of seed, prompt, position and token.

The noise is computed from raw Philox words with only basic IEEE double arithmetic in a fixed order, because library
logarithms differ in their last bits. Temperature 0 means greedy decoding, without noise. Scores are in logits, so gaps
have the same unit in both modes.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from ....protocol.inference import InferTask
from ....protocol.limits.shared import MICRO
from .philox import philox_words

Floats = NDArray[np.float64]
_LN2 = 0.6931471805599453
_SQRT_HALF = 0.7071067811865476
_TERMS = tuple(1.0 / power for power in range(23, 1, -2))
_CLEAR_LEAD = 1e-9  # relative; the error of a library logarithm is below 1e-14
_TOP_K_GROUPS = 1024


class SamplingParameters(NamedTuple):
    """The sampling settings for one prompt."""

    seed: int
    prompt_index: int
    temperature: float
    top_k: int
    top_p: float = 1.0
    min_p: float = 0.0

    @classmethod
    def of(cls, task: InferTask, prompt_index: int) -> SamplingParameters:
        """Return the settings for one prompt of a task."""
        thresholds = task.top_p_ppm / MICRO, task.min_p_ppm / MICRO
        return cls(task.seed, prompt_index, task.temperature_micro / MICRO, task.top_k, *thresholds)


def logarithm(x: Floats) -> Floats:
    """Return the natural logarithm of positive doubles, accurate to 2 ULP and bit-identical on every machine.

    x = m * 2^e with m in [sqrt(1/2), sqrt(2)), s = (m - 1) / (m + 1), ln m = 2 (s + s^3/3 + ... + s^23/23) by Horner.
    """
    mantissa, exponent = np.frexp(x)
    small = mantissa < _SQRT_HALF
    mantissa = np.where(small, mantissa * 2.0, mantissa)
    exponent = exponent - small
    s = (mantissa - 1.0) / (mantissa + 1.0)
    square = s * s
    total = np.full_like(s, _TERMS[0])
    for term in _TERMS[1:]:
        total = total * square
        total = total + term
    total = total * square
    total = total + 1.0
    product = s * total
    return product * 2.0 + exponent * _LN2


def noise(sampling: SamplingParameters, position: int, tokens: NDArray[np.int64]) -> Floats:
    """Return the Gumbel noise of `tokens` at `position` of the response (0-based).

    Word t of the stream of Philox4x64-10 whose key is the first 16 bytes of sha256("cyx/infer/gumbel" ‖ seed ‖ prompt
    index ‖ position) belongs to token t; u = (word >> 12 + 1/2) / 2^52, noise = -ln(-ln u).
    """
    return -logarithm(-logarithm(np.array(_uniforms(sampling, position, tokens))))


def _uniforms(sampling: SamplingParameters, position: int, tokens: NDArray[np.int64]) -> list[float]:
    digest = sha256(b"cyx/infer/gumbel" + struct.pack("<3Q", sampling.seed, sampling.prompt_index, position)).digest()
    return [((word >> 12) + 0.5) * 2.0**-52 for word in philox_words(digest[:16], tokens.tolist())]


def choose(logits: NDArray[np.float32], sampling: SamplingParameters, first: int) -> NDArray[np.int64]:
    """Sample one token per row of finite `logits`, of shape (positions, vocabulary), starting at position `first`."""
    return np.array([choose_token(row, sampling, position) for position, row in enumerate(logits, first)], np.int64)


def choose_token(logits: NDArray[np.float32], sampling: SamplingParameters, position: int) -> int:
    """Sample the token at `position` of the response from `logits` of shape (vocabulary,)."""
    if sampling.temperature == 0.0:
        return int(logits.argmax())
    candidates = top_k_ids(logits, sampling.top_k)
    if sampling.top_p < 1.0 or sampling.min_p > 0.0:
        ordered = np.sort(logits[candidates])[::-1].astype(np.float64)
        candidates = candidates[logits[candidates] >= ordered[_nucleus_size(ordered, sampling) - 1]]
    if (winner := _clear_winner(logits[candidates].tolist(), sampling, position, candidates)) is not None:
        return winner
    scores = logits[candidates].astype(np.float64) + sampling.temperature * noise(sampling, position, candidates)
    return int(candidates[scores.argmax()])


def _clear_winner(
    logits: Sequence[float], sampling: SamplingParameters, position: int, tokens: NDArray[np.int64]
) -> int | None:
    """Return the best of `tokens` by the library's fast logarithm, or None if its last bits could decide."""
    if len(tokens) == 1:
        return int(tokens[0])
    temperature = sampling.temperature
    pairs = zip(logits, _uniforms(sampling, position, tokens), strict=True)
    scores = [logit - temperature * math.log(-math.log(uniform)) for logit, uniform in pairs]
    second, best = sorted(scores)[-2:]
    return int(tokens[scores.index(best)]) if best - second > _CLEAR_LEAD * (temperature + abs(best)) else None


def top_k_ids(logits: NDArray[np.float32], count: int) -> NDArray[np.int64]:
    """Return the ids of the `count` largest logits, preferring lower ids on a tie.

    The ids are sorted, so that the lower id also wins among equal scores.
    """
    if count >= len(logits):
        return np.arange(len(logits))
    # At least `count` logits reach the count-th largest of the groups' maxima, and usually few more do.
    groups = min(len(logits), max(count, _TOP_K_GROUPS))
    maxima = logits[: len(logits) // groups * groups].reshape(-1, groups).max(axis=0)
    bound = np.partition(maxima, -count)[-count]
    ids = np.flatnonzero(logits >= bound if bound > -np.inf else logits > bound)  # a mask can leave most at -inf
    if len(ids) == count:
        return ids
    if len(ids) < count:
        return np.sort(np.concatenate([ids, np.flatnonzero(logits == bound)[: count - len(ids)]]))
    return np.sort(ids[np.argsort(-logits[ids], kind="stable")[:count]])


def _nucleus_size(ordered: Floats, sampling: SamplingParameters) -> int:
    """Return how many of the descending logits `ordered` are kept by `top_p` and `min_p`."""
    weights = np.exp((ordered - ordered[0]) / sampling.temperature)
    count = max(1, int((weights >= sampling.min_p).sum()))
    if sampling.top_p >= 1.0:
        return count
    sums = np.cumsum(weights)
    tail_mass = np.maximum(sums[-1] - sums, 1e-300)
    return min(count, 1 + int(np.searchsorted(sums / tail_mass, sampling.top_p / (1.0 - sampling.top_p))))


def gaps(logits: NDArray[np.float32], sampling: SamplingParameters, first: int, tokens: Sequence[int]) -> list[float]:
    """Return how far each claimed token is from being drawn, in logits; 0 if `choose` picks it.

    If no logit of an honest worker is more than e away from these, none of its gaps exceeds 2e.
    """
    rows = enumerate(zip(logits, choose(logits, sampling, first), tokens, strict=True), start=first)
    return [0.0 if token == best else _gap(row, sampling, position, token) for position, (row, best, token) in rows]


def _gap(logits: NDArray[np.float32], sampling: SamplingParameters, position: int, token: int) -> float:
    """Return the gap of a token that is not the best one.

    On another machine, the cutoff may lie at another rank. For each rank, three things would have to happen: the cutoff
    moves there, the token rises above it, and each rival with a better score loses its lead or falls below the cutoff.
    The gap is the largest of these distances, at the rank where that is smallest.
    """
    logit = float(logits[token])
    if sampling.temperature == 0.0 or logit == -math.inf:
        return float(logits.max()) - logit
    ids = top_k_ids(logits, sampling.top_k + 1)
    ids = ids[np.isfinite(logits[ids])]
    values = logits[ids].astype(np.float64)
    ordered = np.append(np.sort(values)[::-1], -np.inf)
    count = min(sampling.top_k, len(ids))
    last_kept = ordered[:count]
    first_dropped = ordered[1 : count + 1]
    margins = _cutoff_margins(last_kept, sampling)
    distances = np.maximum.reduce([-margins[:-1], margins[1:], last_kept - logit])
    gumbel = noise(sampling, position, np.append(ids, token))
    leads = values - logit + sampling.temperature * (gumbel[:-1] - gumbel[-1])
    for rival in np.flatnonzero(leads > 0):
        distances = np.maximum(distances, np.minimum(leads[rival], values[rival] - first_dropped))
    return max(0.0, float(distances.min()))


def _cutoff_margins(ordered: Floats, sampling: SamplingParameters) -> Floats:
    """Return by how many logits each rank passes `top_p` and `min_p`, given the top k logits in descending order.

    A rank that is cut off has a negative margin. The result has one more entry, for the first rank beyond the top k.
    """
    log_weights = (ordered - ordered[0]) / sampling.temperature
    margins = np.full(len(ordered) - 1, np.inf)
    if sampling.min_p > 0.0:
        margins = log_weights[1:] - math.log(sampling.min_p)
    if sampling.top_p < 1.0:
        log_head = np.logaddexp.accumulate(log_weights)[:-1]
        log_tail = np.logaddexp.accumulate(log_weights[::-1])[::-1][1:]
        margins = np.minimum(margins, math.log(sampling.top_p / (1.0 - sampling.top_p)) - log_head + log_tail)
    return np.concatenate([[np.inf], sampling.temperature * margins, [-np.inf]])
