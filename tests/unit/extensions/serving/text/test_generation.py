"""Tests generation and verification on the in-process and simulated backends, with every kind of forged claim."""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import replace

import msgspec
import numpy as np
import pytest
import torch
import trio
from torch import Tensor
from trio.testing import MockClock

from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.executor.data.tokens import END
from cyxnode.executor.limits import TOKENS_DELAY_MAX_MS
from cyxnode.executor.steps.layout import array_of
from cyxnode.extensions.serving.text.decoder import LOGITS, Decoder, check_model
from cyxnode.extensions.serving.text.writing import TokenBuffer
from cyxnode.prepare.capture.use import capture_model
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.inference import Generated, TokensGenerated
from cyxnode.protocol.language_model import Inference, ModelFiles, model_id
from cyxnode.protocol.limits.compute import MODELS_OFFERED_MAX
from support.models.inference_models import (
    Heard,
    Talker,
    answers,
    ask,
    check_generation,
    decode_tokens,
    files,
    random_model,
)
from support.serving.inprocess_inference import InProcessInference
from support.serving.simulated_models import SimulatedInference, SimulatedModels

CPU = torch.device("cpu")
SAMPLED = {"temperature_micro": 800_000, "seed": 12}


@pytest.fixture(scope="module", params=["torch", "simulated"])
def backend(request: pytest.FixtureRequest) -> Inference:
    return InProcessInference() if request.param == "torch" else SimulatedInference(seconds_per_token=0.0)


@pytest.mark.parametrize("options", [{}, SAMPLED])
async def test_an_honest_answer_is_streamed_and_passes(backend: Inference, options: dict[str, int]) -> None:
    model = random_model()
    task = ask("Hello", "Is it é?", system="Hm.", **options)
    collector = Heard()
    async with backend.inference_session(model, task) as session:
        done = await session.generate(collector)
    assert [claim.prompt_index for claim in done] == [0, 1]
    for claim in done:
        mine = [event for event in collector.events if event.prompt_index == claim.prompt_index]
        assert tuple(token for event in mine for token in event.tokens) == claim.tokens
        assert "".join(event.text for event in mine) == claim.text
        assert [event.last for event in mine] == [False] * (len(mine) - 1) + [True]
        assert [event.position for event in mine] == [
            sum(len(event.tokens) for event in mine[:place]) for place in range(len(mine))
        ]
        assert claim.generated_tokens == len(claim.tokens)
        check = await check_generation(backend, model, task, claim)
        assert check == await check_generation(backend, model, task, claim)
        assert (check.ok, check.reason, check.exact_ppm) == (True, "", 1_000_000)
        assert check.trace == claim.trace
        assert len(claim.trace) == 4 * len(claim.tokens)
        assert await check_generation(backend, model, task, replace(claim, trace=b"")) == check
    assert done[0].prompt_tokens == len("Hm.\n\nHello")
    again = await answers(backend, model, task)
    assert [(claim.tokens, claim.trace) for claim in again] == [(claim.tokens, claim.trace) for claim in done]


async def test_seed_prompt_and_temperature_each_change_the_response(backend: Inference) -> None:
    model = random_model()
    tasks = [ask(**SAMPLED), ask(**(SAMPLED | {"seed": 13})), ask("Hellp", **SAMPLED), ask()]
    texts = {(await answers(backend, model, task))[0].text for task in tasks}
    assert len(texts) == 4


LIES: dict[str, Callable[[Generated], Generated]] = {
    "one forged token": lambda claim: _with_tokens(claim, [*claim.tokens[:5], claim.tokens[5] ^ 1, *claim.tokens[6:]]),
    "truncated": lambda claim: _with_tokens(claim, claim.tokens[:9]),
    "truncated with an end token": lambda claim: replace(
        _with_tokens(claim, [*claim.tokens[:9], END]), stop_reason="end"
    ),
    "too many tokens counted": lambda claim: replace(claim, generated_tokens=claim.generated_tokens + 5),
    "too many tokens": lambda claim: _with_tokens(claim, [*claim.tokens, 65]),
    "prompt counted longer": lambda claim: replace(claim, prompt_tokens=claim.prompt_tokens + 1),
    "invented": lambda claim: _with_tokens(claim, list(b"I am so glad that you ask")[: len(claim.tokens)]),
    "text of other tokens": lambda claim: replace(claim, text=claim.text + "!"),
    "no tokens": lambda claim: _with_tokens(claim, []),
    "a token that does not exist": lambda claim: _with_tokens(claim, [*claim.tokens[:-1], 2**64 - 1]),
    "a negative token": lambda claim: _with_tokens(claim, [*claim.tokens[:-1], -1]),
    "another prompt": lambda claim: replace(claim, prompt_index=1),
    "a prompt that was not asked": lambda claim: replace(claim, prompt_index=7),
    "a negative prompt": lambda claim: replace(claim, prompt_index=-1),
    "another stop": lambda claim: replace(claim, stop_reason="context"),
    "half a trace": lambda claim: replace(claim, trace=claim.trace[: len(claim.trace) // 2]),
}


def _with_tokens(claim: Generated, tokens: list[int] | tuple[int, ...]) -> Generated:
    text = decode_tokens(token for token in tokens if 0 <= token <= END)
    trace = (claim.trace * 9)[: 4 * len(tokens)]
    return replace(claim, tokens=tuple(tokens), text=text, generated_tokens=len(tokens), trace=trace)


@pytest.mark.parametrize("options", [{}, SAMPLED])
@pytest.mark.parametrize("lie", LIES)
async def test_lies_are_caught(backend: Inference, lie: str, options: dict[str, int]) -> None:
    model = random_model()
    for greeting in ("Hi", "Hey", "Hello", "Well met"):  # a simulated model may end at any token
        task = ask(greeting, "Good day", num_predict=12, **options)
        honest = (await answers(backend, model, task))[0]
        if honest.stop_reason == "length":
            break
    assert honest.stop_reason == "length"
    check = await check_generation(backend, model, task, LIES[lie](honest))
    assert not check.ok
    assert check.reason
    if lie != "half a trace":
        sealed = await check_generation(backend, model, task, replace(LIES[lie](honest), trace=b""))
        assert (sealed.ok, sealed.reason) == (False, check.reason)


async def test_a_forged_token_is_named() -> None:
    backend = InProcessInference()
    model = random_model()
    task = ask(num_predict=12)
    honest = (await answers(backend, model, task))[0]
    check = await check_generation(backend, model, task, LIES["one forged token"](honest))
    assert check.reason.startswith("tokens[")
    assert check.excess_ppm > 1_000_000
    assert check.exact_ppm < 1_000_000


async def test_other_weights_and_a_falsified_logit_trace_are_rejected() -> None:
    backend = InProcessInference()
    task = ask(num_predict=12)
    honest = (await answers(backend, random_model(), task))[0]
    assert not (
        await check_generation(backend, random_model(), task, (await answers(backend, random_model(seed=2), task))[0])
    ).ok
    logits = np.frombuffer(honest.trace, "<f4") + np.float32(0.01)
    check = await check_generation(backend, random_model(), task, replace(honest, trace=logits.tobytes()))
    assert (check.ok, check.reason.partition("[")[0]) == (False, "trace")


def decoder_of(model: ModelFiles) -> Decoder:
    document, context = check_model(model)
    return Decoder(document, context, model.weights, CPU)


@pytest.mark.parametrize("options", [{}, SAMPLED])
async def test_the_logit_trace_equals_one_forward_pass_over_the_response(options: dict[str, int]) -> None:
    model = random_model()
    task = ask(num_predict=16, **options)
    claim = (await answers(InProcessInference(), model, task))[0]
    (passed,) = decoder_of(model).choices(list(b"Hello"), claim.tokens)
    chosen = [row[token] for row, token in zip(passed, claim.tokens, strict=True)]
    assert claim.trace == struct.pack("<16f", *chosen)


async def test_generation_stops_at_the_end_token_the_count_and_the_context() -> None:
    backend = InProcessInference()
    model = random_model()
    counted = (await answers(backend, model, ask("12345", num_predict=3)))[0]
    assert (counted.stop_reason, counted.generated_tokens) == ("length", 3)
    full = (await answers(backend, model, ask("12345", num_predict=500)))[0]
    assert (full.stop_reason, full.prompt_tokens + full.generated_tokens) == ("context", 32)
    assert (await check_generation(backend, model, ask("12345", num_predict=500), full)).ok
    # a head that always prefers the end token
    arrays = dict(read_tensors(model.weights))
    arrays["head.bias"] = np.where(np.arange(257) == END, 1e3, 0).astype(np.float32)
    ending = files(model.program, write_tensors(arrays))
    empty_response = (await answers(backend, ending, ask("12345")))[0]
    assert (
        empty_response.stop_reason,
        empty_response.tokens,
        empty_response.text,
        empty_response.generated_tokens,
    ) == ("end", (END,), "", 1)
    assert (await check_generation(backend, ending, ask("12345"), empty_response)).ok


def test_incremental_decoding_equals_one_forward_pass() -> None:
    decoder = decoder_of(random_model())
    tokens = list(b"The whole text in one pass.")
    (whole,) = decoder.choices(tokens[:1], tokens[1:])
    assert whole.shape == (len(tokens) - 1, 257)
    decoder.begin()
    pieces = [decoder.advance([token]) for token in tokens[:-1]]
    assert np.array_equal(whole, pieces)


class Seer(Talker):
    """A non-causal model, in which each position sees the last one."""

    def forward(self, tokens: Tensor) -> Tensor:
        return super().forward(tokens) + tokens[:, -1:, None]


def test_a_non_causal_model_is_refused() -> None:
    captured = capture_model(Seer(32, 32, 1, 4), torch.zeros(1, 32, dtype=torch.int64), LOGITS)
    weights = write_tensors({name: array_of(tensor) for name, tensor in captured.tensors.items()})
    with pytest.raises(LocalError, match="attends to future tokens"):
        decoder_of(files(captured.document, weights))


async def test_bad_models_are_refused_with_field_and_fix() -> None:
    backend = InProcessInference()
    model = random_model()
    arrays = dict(read_tensors(model.weights))
    bad = {
        "model.digest": replace(model, weights=random_model(seed=2).weights),
        "model.weights": files(model.program, random_model(width=16).weights),
    }
    for field, broken in bad.items():
        with pytest.raises(LocalError) as caught:
            await answers(backend, broken, ask())
        assert (caught.value.field, bool(caught.value.fix)) == (field, True)
    infinite = write_tensors(arrays | {"head.bias": np.full(257, np.nan, np.float32)})
    with pytest.raises(LocalError, match="NaN"):
        await answers(backend, files(model.program, infinite), ask())
    huge = write_tensors(arrays | {"head.weight": np.full((257, 32), 3e38, np.float32)})
    with pytest.raises(ExecutionFailed, match="NaN or infinity"):
        await answers(backend, files(model.program, huge), ask())


async def test_simulated_tokens_take_virtual_time(autojump_clock: MockClock) -> None:
    backend = SimulatedInference(seconds_per_token=2.0)
    started = trio.current_time()
    claim = (await answers(backend, random_model(), ask(num_predict=10)))[0]
    assert trio.current_time() - started == pytest.approx(2.0 * len(claim.tokens))
    assert claim.compute_ms == round(2000 * len(claim.tokens))
    assert SimulatedInference("a").execution_class != SimulatedInference("b").execution_class


async def test_simulated_models_are_served_by_id_and_class() -> None:
    first = msgspec.structs.replace(random_model().manifest, name="b")
    second = msgspec.structs.replace(first, name="a", digest=bytes(32))
    models = SimulatedModels([(first, 2_000), (second, 4)], seconds_per_token=0.0)
    assert [offer.name for offer in models.offers()] == ["a", "b"]
    offer = models.offers()[1]
    assert (offer.model, offer.backend) == (model_id(first), models.execution_class)
    assert (offer.price, offer.context_length) == (2_000, 32)
    async with models.session(offer.model, ask("Hello")) as session:
        (claim,) = await session.generate(Heard())
        assert (await session.check(claim)).ok
    with pytest.raises(ExecutionFailed, match="not served"):
        async with models.session(bytes(32), ask("Hello")):
            pass
    with pytest.raises(LocalError, match="twice"):
        SimulatedModels([(first, 1), (msgspec.structs.replace(first, name="c"), 1)])
    many = [(msgspec.structs.replace(first, digest=bytes([n]) * 32), 1) for n in range(MODELS_OFFERED_MAX + 1)]
    with pytest.raises(LocalError, match="are 9"):
        SimulatedModels(many)


@pytest.mark.parametrize(("token_ms", "most_events"), [(1, 7), (7, 35), (50, 100)])
def test_fast_tokens_are_batched_with_a_bounded_delay(token_ms: int, most_events: int) -> None:
    now = 0.0
    waiting = dict[int, float]()
    sent = list[TokensGenerated]()
    outbox = TokenBuffer(0, 5, lambda: now)
    for place in range(100):
        now += token_ms / 1000
        waiting[place] = now
        event = outbox.push(65, "A", "length" if place == 99 else None)
        if event is not None:
            sent.append(event)
            for early in range(event.position, event.position + len(event.tokens)):
                assert now - waiting.pop(early) < TOKENS_DELAY_MAX_MS / 1000
    assert not waiting
    assert sent[0].tokens == (65,)
    assert len(sent) <= most_events


async def test_a_claim_with_extreme_logits_is_rejected_without_an_exception() -> None:
    backend = InProcessInference()
    model = random_model()
    task = ask(num_predict=4)
    honest = (await answers(backend, model, task))[0]
    for trace in (struct.pack("<4f", *[float("nan")] * 4), struct.pack("<4f", *[float("inf")] * 4)):
        assert "trace" in (await check_generation(backend, model, task, replace(honest, trace=trace))).reason
    check = await check_generation(backend, model, task, replace(honest, trace=struct.pack("<4f", *[3e38] * 4)))
    assert not check.ok
