"""Constrained decoding always follows the schema, and verification detects a response that does not."""

from __future__ import annotations

import json
from collections.abc import Generator, Iterator, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Any, TypeVar

import jsonschema
import numpy as np
import pytest
from numpy.typing import NDArray

from cyxnode.executor.data.tokens import END, VOCABULARY, encode_prompt, spell
from cyxnode.extensions.serving.text.engine import FLOAT32
from cyxnode.extensions.serving.text.sampling import SamplingParameters, choose, gaps
from cyxnode.extensions.serving.text.writing import TextGenerator, check, generate
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask, Penalties

T = TypeVar("T")
SCHEMA = {
    "type": "object",
    "properties": {"ok": {"type": "boolean"}, "why": {"enum": ["rain", "snow"]}, "n": {"type": "integer"}},
    "required": ["ok", "why", "n"],
}
INVARIANTS: list[dict[str, int]] = [
    {},
    {"temperature_micro": 900_000, "seed": 3},
    {"temperature_micro": 900_000, "top_k": 3},
]


class Babbler:
    """An engine with pseudo-random byte logits that depend on the preceding tokens."""

    context = 4_096
    vocabulary = VOCABULARY
    tolerance = FLOAT32
    repeats = True
    encode = staticmethod(encode_prompt)
    spell = staticmethod(spell)

    def __init__(self) -> None:
        self._text: list[int] = []

    def ends(self, token: int) -> bool:
        return token == END

    def begin(self) -> None:
        self._text = []

    def advance(self, tokens: Sequence[int]) -> NDArray[np.float32]:
        self._text += tokens
        seed = sha256(repr(self._text).encode()).digest()[:8]
        return np.random.default_rng(int.from_bytes(seed, "big")).normal(0, 4, VOCABULARY).astype(np.float32)

    def choices(self, prompt: Sequence[int], answer: Sequence[int]) -> Iterator[NDArray[np.float32]]:
        self.begin()
        yield self.advance(prompt)[None]
        for token in answer[:-1]:
            yield self.advance((token,))[None]


def last(steps: Generator[Any, None, T]) -> T:
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]


def make_generator(**fields: Any) -> TextGenerator:
    task = {"prompts": ("Hello",), "form": json.dumps(SCHEMA), "num_predict": 200}
    return TextGenerator(Babbler(), InferTask(**task | fields))


@pytest.mark.parametrize("law", INVARIANTS)
def test_a_response_follows_its_schema_and_passes_verification(law: dict[str, int]) -> None:
    for prompt in ("Hello", "Good day", "Who?"):
        (response,) = last(generate(make_generator(prompts=(prompt,), **law)))
        assert response.stop_reason == "end"
        found = json.loads(response.text)
        assert set(found) == {"ok", "why", "n"} and found["why"] in ("rain", "snow")
        assert last(check(make_generator(prompts=(prompt,), **law), response)).ok


def test_a_forbidden_token_is_found() -> None:
    (response,) = last(generate(make_generator()))
    free = last(generate(make_generator(form="", num_predict=len(response.tokens))))[0]
    assert not last(check(make_generator(num_predict=len(free.tokens)), free)).ok
    lie = (*response.tokens[:3], response.tokens[3] ^ 1, *response.tokens[4:])
    text = bytes(token for token in lie if token != END).decode(errors="replace")
    assert not last(check(make_generator(), replace(response, tokens=lie, text=text))).ok


@pytest.mark.slow
@pytest.mark.parametrize("law", INVARIANTS)
@pytest.mark.parametrize("form", [json.dumps(SCHEMA), ""])
def test_penalties_change_a_response_and_are_verified(law: dict[str, int], form: str) -> None:
    free = last(generate(make_generator(form=form, **law)))[0]
    penalised = {"penalties": Penalties(repetition_micro=2_000_000, presence_micro=2_000_000, window=20), **law}
    (response,) = last(generate(make_generator(form=form, **penalised)))
    assert response.tokens != free.tokens
    assert last(check(make_generator(form=form, **penalised), response)).ok
    assert not last(check(make_generator(form=form, **penalised), free)).ok


def test_a_prefill_must_be_a_valid_start_of_the_document() -> None:
    (rest,) = last(generate(make_generator(begun='{"ok": tr')))
    assert json.loads('{"ok": tr' + rest.text)["ok"] is True
    with pytest.raises(LocalError, match="does not match the JSON schema"):
        make_generator(begun="Sure!")


class Stammerer(Babbler):
    """An engine whose vocabulary lacks one byte, as with many models."""

    @staticmethod
    def spell(token: int) -> bytes:
        return b"" if token == 0xF1 else spell(token)


def test_a_response_ends_when_no_token_fits_the_grammar() -> None:
    form = {"properties": {"ok": {"type": "boolean"}, "why": {"const": "\U00040000"}}, "required": ["ok", "why"]}
    task = InferTask(prompts=("Hello",), form=json.dumps(form), num_predict=200)
    (response,) = last(generate(TextGenerator(Stammerer(), task)))
    assert response.stop_reason == "end" and response.text.endswith('"')
    assert last(check(TextGenerator(Stammerer(), task), response)).ok
    early = replace(response, tokens=(*response.tokens[:3], END), generated_tokens=4, text=response.text[:3])
    assert not last(check(TextGenerator(Stammerer(), task), early)).ok


def test_top_p_limits_the_sampled_tokens() -> None:
    rng = np.random.default_rng(1)
    for seed in range(200):
        logits = rng.normal(0, 2, 50).astype(np.float32)
        sampling = SamplingParameters(seed, 0, 0.8, 20, 0.6)
        chances = np.exp(np.sort(logits)[::-1][:20].astype(np.float64) / 0.8)
        least = int(np.argmax(np.cumsum(chances) / chances.sum() >= 0.6))
        (token,) = choose(logits[None], sampling, 0)
        assert logits[token] >= np.sort(logits)[::-1][least]
        # An honest verifier with other rounding accepts the token.
        other = logits + rng.uniform(-0.0004, 0.0004, 50).astype(np.float32)
        assert gaps(other[None], sampling, 0, [int(token)])[0] < 0.001


def test_min_p_limits_the_sampled_tokens() -> None:
    rng = np.random.default_rng(2)
    for seed in range(200):
        logits = rng.normal(0, 2, 50).astype(np.float32)
        sampling = SamplingParameters(seed, 0, 1.3, 50, min_p=0.3)
        (token,) = choose(logits[None], sampling, 0)
        assert np.exp((logits[token] - logits.max()) / 1.3) >= 0.3
        other = logits + rng.uniform(-0.0004, 0.0004, 50).astype(np.float32)
        assert gaps(other[None], sampling, 0, [int(token)])[0] < 0.001
        assert gaps(logits[None], sampling, 0, [int(logits.argmin())])[0] > 1


@pytest.mark.parametrize("seed", range(5))
def test_bounds_patterns_and_formats_are_enforced(seed):
    properties = {
        "stars": {"type": "integer", "minimum": 1, "maximum": 5},
        "even": {"type": "integer", "minimum": 0, "maximum": 99, "multipleOf": 2},
        "day": {"type": "string", "format": "date"},
        "code": {"type": "string", "pattern": "^[A-Z]{3}$"},
        "title": {"type": "string", "maxLength": 20},
    }
    schema = {"properties": properties, "required": list(properties)}
    generator = make_generator(form=json.dumps(schema), num_predict=1_000, temperature_micro=900_000, seed=seed)
    (response,) = last(generate(generator))
    jsonschema.validate(json.loads(response.text), schema, format_checker=jsonschema.FormatChecker())
    assert last(check(generator, response)).ok


@pytest.mark.parametrize(("prefix", "spaces", "allows_more"), [("{", 23, True), ("{", 24, False), ('{"', 40, True)])
def test_whitespace_is_limited_only_outside_strings(prefix, spaces, allows_more):
    cursor = make_generator(form='{"type": "object"}', begun=prefix).grammar_cursor()
    for _ in range(spaces):
        cursor.take(ord(" "))
    is_allowed = np.isfinite(cursor.allowed(np.zeros(VOCABULARY, np.float32)))
    assert is_allowed[ord(" ")] == allows_more
    assert is_allowed[ord('"')]
