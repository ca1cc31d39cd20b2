"""llama.cpp with a real model of 135 million parameters, or with a tiny one where its answers do not matter."""

from __future__ import annotations

import sys
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest
import trio

from cyxnode.executor.sandbox import landlock
from cyxnode.extensions.serving.backends.llama import LlamaInference
from cyxnode.extensions.serving.backends.repeated_text import compare
from cyxnode.protocol.errors import ExecutionFailed, LocalError, PeerUnreachable
from cyxnode.protocol.inference import Generated, TokensGenerated, Turn
from cyxnode.protocol.language_model import ModelFiles, ModelManifest
from support.models.byte_gguf import CONTEXT_MAX, byte_model, respond, serving
from support.models.inference_models import Heard, answers, ask
from support.models.small_model import small_model

FRANCE = ask("What is the capital of France?", system="You are a helpful assistant.", num_predict=12)
CLAIM = Generated(0, "a b", (1, 2), 7, 2, "end", 5, b"tracetra")


@pytest.fixture(scope="module")
def model() -> ModelFiles:
    return small_model(256)


@pytest.fixture
def tiny_model(tmp_path: Path) -> ModelFiles:
    return byte_model(tmp_path, context=256)


@pytest.mark.slow
async def test_a_real_model_answers_correctly_and_can_be_verified(model: ModelFiles) -> None:
    backend = LlamaInference()
    collector = Heard()
    async with backend.inference_session(model, FRANCE) as session:
        (claim,) = await session.generate(collector)
        check = await session.check(claim)
        forged = await session.check(replace(claim, tokens=(*claim.tokens[:-1], claim.tokens[-1] + 1)))
    assert "Paris" in claim.text
    assert (claim.stop_reason, claim.prompt_tokens > 10) == ("end", True)
    assert "".join(event.text for event in collector.events) == claim.text
    assert tuple(token for event in collector.events for token in event.tokens) == claim.tokens
    assert [event.last for event in collector.events] == [False] * (len(collector.events) - 1) + [True]
    assert next(event.tokens for event in collector.events if event.text) == claim.tokens[:1] != claim.tokens
    assert len(claim.trace) == 4 * len(claim.tokens) == 4 * claim.generated_tokens
    assert (check.ok, check.trace) == (True, claim.trace)
    assert not forged.ok


@pytest.mark.slow
async def test_chat_turns_prefill_and_plain_completion_work(model: ModelFiles) -> None:
    turns = (Turn("user", "What is the capital of France?"), Turn("assistant", "The capital of France is Paris."))
    task = ask("Which language do they speak there?", turns=turns, num_predict=12)
    async with serving(model, sequences=1) as loaded:
        answer = await respond(loaded, task)
        assert "French" in answer.text
        half = answer.text.rsplit(" ", 1)[0]
        rest = await respond(loaded, msgspec.structs.replace(task, begun=half))
        assert half + rest.text == answer.text
        plain = await respond(loaded, ask("One, two, three, four,", plain=True, num_predict=3))
    assert plain.text.startswith(" five") and plain.prompt_tokens < 12


@pytest.mark.slow
async def test_sampling_is_repeated_in_another_session(model: ModelFiles) -> None:
    task = ask("Tell me about boats.", num_predict=6, temperature_micro=1_500_000, seed=3)
    chunks = list[TokensGenerated]()
    async with serving(model, sequences=1) as loaded:
        claim = await respond(loaded, task, chunks=chunks)
        assert [chunk.last for chunk in chunks].index(True) == len(chunks) - 1
        assert (claim.stop_reason, claim.generated_tokens) == ("length", 6)
        async with loaded.session(task) as session:
            assert (await session.check(claim)).ok
        async with loaded.session(msgspec.structs.replace(task, seed=4)) as session:
            assert not (await session.check(claim)).ok


@pytest.mark.slow
async def test_cancelling_ends_the_generation(tmp_path: Path) -> None:
    backend = LlamaInference()
    events = 0
    endless = ask("Tell me a long story.", num_predict=CONTEXT_MAX - 100)
    async with backend.inference_session(byte_model(tmp_path, context=CONTEXT_MAX), endless) as session:
        with trio.CancelScope() as scope:

            async def emit(_: TokensGenerated) -> None:
                nonlocal events
                events += 1
                if events == 3:
                    scope.cancel()

            await session.generate(emit)
        assert scope.cancelled_caught
        assert events == 3


@pytest.mark.slow
async def test_errors_distinguish_bad_requests_from_bad_model_files(tiny_model: ModelFiles, tmp_path: Path) -> None:
    backend = LlamaInference()
    with pytest.raises(LocalError) as caught:
        await answers(backend, tiny_model, ask("boats " * 300))
    assert caught.value.field == "task.prompts[0]"
    with pytest.raises(ExecutionFailed, match="cannot be opened"):
        await answers(backend, replace(tiny_model, path=str(tmp_path / "none.gguf")), FRANCE)
    (tmp_path / "other.gguf").write_bytes(b"GGUF and nothing else")
    with pytest.raises(ExecutionFailed, match="not match the model's manifest"):
        await answers(backend, replace(tiny_model, path=str(tmp_path / "other.gguf")), FRANCE)
    digest = sha256(b"GGUF and nothing else").digest()
    manifest = ModelManifest(
        name="bad", kind="gguf", digest=digest, tokenizer="model", quantisation="Q4_1", context_length=64
    )
    with pytest.raises(ExecutionFailed, match="cannot load"):
        await answers(backend, ModelFiles(manifest, path=str(tmp_path / "other.gguf")), FRANCE)


@pytest.mark.slow
async def test_an_exception_in_the_callback_propagates_unchanged(tiny_model: ModelFiles) -> None:
    async def emit(_: TokensGenerated) -> None:
        raise PeerUnreachable("the requester is gone")

    async with LlamaInference().inference_session(tiny_model, ask("Tell me a long story.", num_predict=200)) as session:
        with pytest.raises(PeerUnreachable):
            await session.generate(emit)


def test_a_node_without_a_sandbox_warns(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("xllamacpp")
    assert LlamaInference("none").description["sandbox"] == ("landlock" if landlock.version() else "none")
    monkeypatch.setattr(landlock, "version", lambda: 0)
    assert LlamaInference("none").description["sandbox"] == "none"
    assert "this node's key" in capsys.readouterr().out


def test_without_the_package_the_fix_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "xllamacpp", None)
    with pytest.raises(LocalError, match=r"--extras llama"):
        LlamaInference()


@pytest.mark.parametrize(
    ("claim", "reason"),
    [
        (CLAIM, ""),
        (replace(CLAIM, compute_ms=9, trace=b""), ""),
        (replace(CLAIM, tokens=(1, 3)), "tokens[1]"),
        (replace(CLAIM, tokens=(1,)), "tokens[1]"),
        (replace(CLAIM, tokens=(1, 2, 2)), "tokens[2]"),
        (replace(CLAIM, text="a c"), "text"),
        (replace(CLAIM, generated_tokens=3), "generated_tokens"),
        (replace(CLAIM, prompt_tokens=8), "prompt_tokens"),
        (replace(CLAIM, stop_reason="length"), "stop_reason"),
    ],
)
def test_a_replay_must_equal_the_claim(claim: Generated, reason: str) -> None:
    check = compare(claim, CLAIM)
    assert (check.ok, check.reason.partition(":")[0]) == (not reason, reason)
    assert check.trace == CLAIM.trace


def test_text_alone_is_compared_where_there_are_no_tokens() -> None:
    own = replace(CLAIM, tokens=(), trace=b"")
    assert compare(own, own).ok
    check = compare(replace(own, text="a x"), own)
    assert (check.ok, check.exact_ppm, check.reason.partition(":")[0]) == (False, 666_666, "text[2]")
    assert not compare(replace(own, tokens=(1,)), own).ok
