"""Sampling: which token follows from logits, seed and place, to the bit. No torch.

The score of token t is its logit plus temperature times Gumbel noise, and the token with the highest score is chosen
among the `top_k` largest logits, and of those among as few as have the share `top_p` of all probability, none of
which is less likely than the share `min_p` of the likeliest; ties go to the lower id. That is sampling from the
softmax at that temperature, but with no freedom: the noise is a function of (seed, prompt, position, token). It is
computed from raw Philox words with the four basic operations of IEEE doubles only, in a fixed order, because the
logarithms of libraries differ in their last bits. Temperature 0 has no noise: greedy. Scores are in logits, so gaps
of both modes have one unit.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from ...protocol.inference import InferTask
from ...protocol.limits.shared import MICRO

Floats = NDArray[np.float64]
_LN2 = 0.6931471805599453
_SQRT_HALF = 0.7071067811865476
_TERMS = tuple(1.0 / power for power in range(23, 1, -2))


class SamplingParameters(NamedTuple):
    """How tokens of one prompt are chosen."""

    seed: int
    prompt_index: int
    temperature: float
    top_k: int
    top_p: float = 1.0
    min_p: float = 0.0

    @classmethod
    def of(cls, task: InferTask, prompt_index: int) -> SamplingParameters:
        """The parameters of one prompt of a task."""
        shares = task.top_p_ppm / MICRO, task.min_p_ppm / MICRO
        return cls(task.seed, prompt_index, task.temperature_micro / MICRO, task.top_k, *shares)


def logarithm(x: Floats) -> Floats:
    """Natural logarithm of positive doubles within 2 units in the last place, the same bits on every machine.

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


def noise(sampling: SamplingParameters, position: int, tokens: NDArray[np.int64], vocabulary: int) -> Floats:
    """Gumbel noise of `tokens` at `position` of the answer (0-based).

    Word t of the stream of Philox4x64-10 whose key is the first 16 bytes of sha256("cyx/infer/gumbel" ‖ seed ‖ prompt
    index ‖ position) belongs to token t; u = (word >> 12 + 1/2) / 2^52, noise = -ln(-ln u).
    """
    return _gumbel(_words(sampling, position, vocabulary)[tokens])


def _words(sampling: SamplingParameters, position: int, vocabulary: int) -> NDArray[np.uint64]:
    digest = sha256(b"cyx/infer/gumbel" + struct.pack("<3Q", sampling.seed, sampling.prompt_index, position)).digest()
    words: NDArray[np.uint64] = np.random.Philox(key=int.from_bytes(digest[:16], "little")).random_raw(vocabulary)
    return words


def _gumbel(words: NDArray[np.uint64]) -> Floats:
    uniform = ((words >> np.uint64(12)).astype(np.float64) + 0.5) * 2.0**-52
    return -logarithm(-logarithm(uniform))


def choose(logits: NDArray[np.float32], sampling: SamplingParameters, first: int) -> NDArray[np.int64]:
    """The tokens that follow from finite `logits`, shape (positions, vocabulary), at `first` and the next positions."""
    if sampling.temperature == 0.0:
        likeliest: NDArray[np.int64] = logits.argmax(axis=1).astype(np.int64)
        return likeliest
    if sampling.top_p < 1.0 or sampling.min_p > 0.0:
        logits = np.stack([_shared(row, sampling) for row in logits])
    candidates = np.stack([_likeliest(row, sampling.top_k) for row in logits])
    words = [_words(sampling, first + row, logits.shape[1])[chosen] for row, chosen in enumerate(candidates)]
    scores = np.take_along_axis(logits, candidates, 1).astype(np.float64) + sampling.temperature * _gumbel(
        np.stack(words)
    )
    best: NDArray[np.int64] = np.take_along_axis(candidates, scores.argmax(axis=1)[:, None], 1)[:, 0]
    return best


def _likeliest(logits: NDArray[np.float32], count: int) -> NDArray[np.int64]:
    """The largest logits' tokens by id, which wins among equal scores; of equal logits at the border the lower ids."""
    if count >= len(logits):
        return np.arange(len(logits))
    last = np.partition(logits, len(logits) - count)[len(logits) - count]
    surely = np.flatnonzero(logits > last)
    return np.sort(np.concatenate([surely, np.flatnonzero(logits == last)[: count - len(surely)]]))


def _shared(logits: NDArray[np.float32], sampling: SamplingParameters) -> NDArray[np.float32]:
    """Without the tokens that `top_p` and `min_p` leave out."""
    ordered = np.sort(logits)[::-1][: sampling.top_k].astype(np.float64)
    last = ordered[_nucleus(ordered, sampling, 1.0) - 1]
    return np.where(logits >= last, logits, np.float32(-np.inf))


def _nucleus(ordered: Floats, sampling: SamplingParameters, doubt: float) -> int:
    """How many of the largest logits `top_p` and `min_p` leave. `doubt` is a factor for odds: what lies between the
    counts of two doubts may be on either side of the border on another honest machine."""
    shares = np.exp((ordered - ordered[0]) / sampling.temperature)
    count = max(1, int((doubt * shares >= sampling.min_p).sum()))
    if sampling.top_p >= 1.0:
        return count
    sums = np.cumsum(shares)
    rest = np.maximum(sums[-1] - sums, 1e-300)
    return min(count, 1 + int(np.searchsorted(sums / rest, doubt * sampling.top_p / (1.0 - sampling.top_p))))


def gaps(
    logits: NDArray[np.float32],
    sampling: SamplingParameters,
    first: int,
    tokens: Sequence[int],
    *,
    border: float = 0.001,
) -> list[float]:
    """How far the score of each claimed token lies below the best one, in logits; 0 for what `choose` takes. `border`
    is how far logits of two honest machines may be apart: it decides who belongs to the top k."""
    rows = enumerate(zip(logits, choose(logits, sampling, first), tokens, strict=True), start=first)
    return [
        0.0 if token == best else _gap(row, sampling, position, token, border) for position, (row, best, token) in rows
    ]


def _gap(logits: NDArray[np.float32], sampling: SamplingParameters, position: int, token: int, border: float) -> float:
    """Of a token that is not the best one.

    Another honest machine's logits differ a little, so who is last among the top k may differ too: a token within the
    border counts as a candidate, and only candidates beyond it count against one.
    """
    if sampling.temperature == 0.0:
        return float(np.float64(logits.max()) - np.float64(logits[token]))
    k = min(sampling.top_k, len(logits))
    ordered = np.sort(logits)[::-1].astype(np.float64)
    doubt = math.exp(min(700.0, 2.0 * border / sampling.temperature))
    surely, perhaps = (_nucleus(ordered[:k], sampling, factor) for factor in (1.0 / doubt, doubt))
    last_in = ordered[perhaps - 1]
    first_out = ordered[surely] if surely < len(logits) else -np.inf
    sure = np.flatnonzero(logits.astype(np.float64) > first_out + border)
    asked = np.append(sure, token)
    scores = logits[asked].astype(np.float64) + sampling.temperature * noise(sampling, position, asked, len(logits))
    outside = max(0.0, last_in - float(logits[token]))
    return max(0.0, float(scores.max() - scores[-1])) + (outside if outside > border else 0.0)
