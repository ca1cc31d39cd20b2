"""Compares sampling with a reference implementation without numpy, as docs/internals/verification.md describes it."""

from __future__ import annotations

import math
import struct
from hashlib import sha256
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.executor.data.tokens import END, TextStream, encode_prompt, spell
from cyxnode.extensions.serving.text.philox import philox_words
from cyxnode.extensions.serving.text.sampling import SamplingParameters, choose, gaps, logarithm, noise, top_k_ids
from support.models.inference_models import ask, decode_tokens

MASK = (1 << 64) - 1
FROZEN = ["0x1.c89ec9cc6d8a2p-2", "0x1.8374a4700d7eap+0", "-0x1.30b6bfc68cd49p-1", "0x1.1d053be95100fp-4"]


def philox_block(key: tuple[int, int], counter: int) -> list[int]:
    """Philox4x64-10 of Salmon et al. (2011)."""
    words = [counter & MASK, counter >> 64, 0, 0]
    low, high = key
    for _ in range(10):
        first = 0xD2E7470EE14C6C93 * words[0]
        second = 0xCA5A826395121157 * words[2]
        words = [(second >> 64) ^ words[1] ^ low, second & MASK, (first >> 64) ^ words[3] ^ high, first & MASK]
        low = (low + 0x9E3779B97F4A7C15) & MASK
        high = (high + 0xBB67AE8584CAA73B) & MASK
    return words


def pick(logits: np.ndarray[Any, Any], sampling: SamplingParameters, position: int) -> int:
    return int(choose(logits[None], sampling, position)[0])


def gap(logits: np.ndarray[Any, Any], sampling: SamplingParameters, position: int, token: int) -> float:
    return gaps(logits[None], sampling, position, [token])[0]


def plain_log(x: float) -> float:
    mantissa, exponent = math.frexp(x)
    if mantissa < 0.7071067811865476:
        mantissa = 2.0 * mantissa
        exponent = exponent - 1
    s = (mantissa - 1.0) / (mantissa + 1.0)
    square = s * s
    total = 1.0 / 23
    for power in range(21, 1, -2):
        total = total * square + 1.0 / power
    total = total * square + 1.0
    return s * total * 2.0 + exponent * 0.6931471805599453


def plain_choice(logits: list[float], sampling: SamplingParameters, position: int) -> int:
    if sampling.temperature == 0.0:
        return logits.index(max(logits))
    digest = sha256(b"cyx/infer/gumbel" + struct.pack("<3Q", sampling.seed, sampling.prompt_index, position)).digest()
    key = struct.unpack("<2Q", digest[:16])
    best = -math.inf
    chosen = -1
    for token in sorted(sorted(range(len(logits)), key=lambda token: (-logits[token], token))[: sampling.top_k]):
        word = philox_block(key, token // 4 + 1)[token % 4]
        uniform = ((word >> 12) + 0.5) * 2.0**-52
        score = logits[token] + sampling.temperature * -plain_log(-plain_log(uniform))
        if score > best:
            best = score
            chosen = token
    return chosen


@given(
    st.lists(st.floats(-30, 30, width=32), min_size=1, max_size=40),
    st.integers(0, 2**53),
    st.integers(0, 63),
    st.integers(0, 4095),
    st.sampled_from([0, 1, 700_000, 1_000_000, 2_000_000]),
    st.integers(1, 50),
)
def test_sampling_matches_the_reference_implementation(
    logits: list[float], seed: int, prompt: int, position: int, temperature_micro: int, top_k: int
) -> None:
    sampling = SamplingParameters(seed, prompt, temperature_micro / 1_000_000, top_k)
    row = np.array(logits, np.float32)
    token = pick(row, sampling, position)
    assert token == plain_choice(logits, sampling, position)
    assert gap(row, sampling, position, token) == 0.0


@pytest.mark.slow
@pytest.mark.parametrize("top_k", [1, 40, 256])
@pytest.mark.parametrize("kind", ["distinct", "tied", "masked"])
def test_the_shortcuts_for_a_large_vocabulary_choose_the_same(kind: str, top_k: int) -> None:
    logits = np.random.default_rng(top_k).normal(0, 3, 151_936).astype(np.float32)
    logits[-1] = logits.max()
    if kind == "tied":
        logits = logits.round()
    if kind == "masked":
        logits[np.arange(len(logits)) % 9_999 > 1] = -np.inf
    sampling = SamplingParameters(7, 1, 2.0, top_k)
    assert top_k_ids(logits, top_k).tolist() == sorted(np.argsort(-logits, kind="stable")[:top_k])
    assert pick(logits, sampling, 5) == plain_choice(logits.tolist(), sampling, 5)


@given(st.binary(min_size=16, max_size=16), st.lists(st.integers(0, 2**20), max_size=50))
def test_single_words_are_those_of_numpys_stream(key: bytes, indices: list[int]) -> None:
    blocks = [np.random.Philox(key=int.from_bytes(key, "little"), counter=index // 4) for index in indices]
    expected = [int(block.random_raw(4)[index % 4]) for block, index in zip(blocks, indices, strict=True)]
    assert philox_words(key, indices) == expected


@pytest.mark.parametrize("error", [-1e-15, 1e-15])
def test_the_last_bits_of_the_librarys_logarithm_never_decide(error: float, monkeypatch: pytest.MonkeyPatch) -> None:
    library_log = math.log
    monkeypatch.setattr(math, "log", lambda x: library_log(x) * (1 + error))
    row = np.array([0.0, 1.0], np.float32)
    for position in range(100):
        first, second = noise(SamplingParameters(7, 1, 1.0, 2), position, np.arange(2)).tolist()
        sampling = SamplingParameters(7, 1, 1 / abs(first - second), 2)  # It often makes the two scores equal.
        assert pick(row, sampling, position) == plain_choice(row.tolist(), sampling, position)


def test_noise_has_fixed_bits() -> None:
    values = noise(SamplingParameters(7, 1, 1.0, 4), 3, np.arange(4))
    digest = sha256(b"cyx/infer/gumbel" + struct.pack("<3Q", 7, 1, 3)).digest()
    words = philox_block(struct.unpack("<2Q", digest[:16]), 1)
    expected = [-plain_log(-plain_log(((word >> 12) + 0.5) * 2.0**-52)) for word in words]
    assert values.tolist() == expected
    assert [value.hex() for value in expected] == FROZEN


@given(st.floats(1e-16, 1.0, exclude_min=True) | st.floats(1.0, 40.0))
def test_logarithm_matches_math_log(x: float) -> None:
    assert float(logarithm(np.array([x]))[0]) == pytest.approx(math.log(x), rel=1e-14, abs=2e-16)


def test_frequencies_are_those_of_the_softmax() -> None:
    logits = np.array([0.0, 1.0, 2.0, -1.0, 0.5], np.float32)
    sampling = SamplingParameters(11, 0, 0.7, 4)
    count = 1500
    chosen = np.bincount(choose(np.tile(logits, (count, 1)), sampling, 0), minlength=5) / count
    weights = np.exp(logits / 0.7)
    weights[3] = 0.0  # the smallest of five is not among the top four
    expected = weights / weights.sum()
    assert chosen == pytest.approx(expected, abs=4 * math.sqrt(0.25 / count))


def test_a_gap_is_the_distance_in_logits() -> None:
    logits = np.array([1.0, 3.0, 2.5, -4.0], np.float32)
    greedy = SamplingParameters(0, 0, 0.0, 40)
    assert [gap(logits, greedy, 0, token) for token in range(4)] == [2.0, 0.0, 0.5, 7.0]
    sampled = SamplingParameters(0, 0, 1.0, 2)
    assert gap(logits, sampled, 0, 3) == 6.5  # its distance to the top two


@given(st.integers(0, 10_000), st.integers(0, 200))
def test_rounding_at_the_top_k_cutoff_does_not_fail_an_honest_worker(seed: int, position: int) -> None:
    """Token 2 and 3 differ by a last bit, so worker and verifier disagree who belongs to the top three."""
    sampling = SamplingParameters(seed, 0, 1.5, 3)
    worker = np.array([1.0, 0.5, 0.2500001, 0.25], np.float32)
    verifier = np.array([1.0, 0.5, 0.25, 0.2500001], np.float32)
    assert gap(verifier, sampling, position, pick(worker, sampling, position)) < 1e-5


@given(st.lists(st.integers(0, 256), max_size=40), st.data())
def test_pieces_of_text_join_to_the_text(tokens: list[int], data: st.DataObject) -> None:
    stream = TextStream()
    pieces = []
    rest = list(tokens)
    while rest:
        count = data.draw(st.integers(1, len(rest)))
        pieces.append(stream.push(b"".join(map(spell, rest[:count]))))
        rest = rest[count:]
    pieces.append(stream.push(b"", last=True))
    assert "".join(pieces) == decode_tokens(tokens)


@given(st.text(st.characters(exclude_categories=["Cs"]), min_size=1))
def test_text_survives_the_tokenizer(text: str) -> None:
    assert decode_tokens((*encode_prompt(ask(text), 0), END)) == text
    assert decode_tokens(encode_prompt(ask(text, system="Be brief."), 0)) == f"Be brief.\n\n{text}"
