"""Tests the quirks of model servers, with responses as vLLM 0.35, SGLang 1.0 and llama-server wrote them."""

from __future__ import annotations

import json
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import msgspec
import pytest
import trio

from cyxnode.extensions.serving.backends.reading import template_suffix
from cyxnode.extensions.serving.backends.server import ServerInference, digest_of, open_server
from cyxnode.protocol.errors import ExecutionFailed, LocalError, TransientError
from cyxnode.protocol.inference import Generated, InferTask
from cyxnode.protocol.language_model import ModelFiles, ModelManifest
from support.models.inference_models import Heard, answers, ask
from support.serving.ollama_script import Server

MODEL = ModelFiles(
    ModelManifest(
        name="big",
        kind="server",
        digest=digest_of("big"),
        tokenizer="model",
        quantisation="unknown",
        context_length=512,
    )
)
FORBIDDEN = -3.4028234663852886e38
"""What SGLang and llama-server say of a token without a probability, for which JSON has no number."""
Say = Callable[[dict[str, Any]], tuple[int, object]]


class VendorServer(Server):
    """Answers each request with a status, and with one document or a stream of them."""

    def __init__(self, say: Say) -> None:
        super().__init__()
        self.say = say

    async def _generate(self, stream: trio.SocketStream, request: dict[str, Any]) -> None:
        self.requests.append(request)
        status, response = self.say(request)
        events = "".join(f"data: {json.dumps(one)}\n\n" for one in response) if isinstance(response, list) else ""
        await self._reply(stream, status, f"{events}data: [DONE]\n\n" if events else json.dumps(response))


@asynccontextmanager
async def backend_of(say: Say) -> AsyncIterator[tuple[ServerInference, VendorServer]]:
    server = VendorServer(say)
    async with server.listening() as url, open_server(f"{url}/v1") as backend:
        yield backend, server


def choice(reason: str | None = None, logprobs: object = None, **delta: object) -> dict[str, Any]:
    return {"choices": [{"index": 0, "delta": delta, "logprobs": logprobs, "finish_reason": reason}]}


def odds(*tokens: str, least: float = -2.5) -> dict[str, Any]:
    def one(token: str, logprob: float) -> dict[str, Any]:
        return {"token": token, "bytes": list(token.encode()), "logprob": logprob}

    return {"content": [one(token, -0.25) | {"top_logprobs": [one(token, -0.25), one("x", least)]} for token in tokens]}


def usage(read: int, written: int) -> dict[str, Any]:
    counts = {"prompt_tokens": read, "total_tokens": read + written, "completion_tokens": written}
    return {"choices": [], "usage": counts | {"prompt_tokens_details": None}}


async def test_logprobs_are_reported_once_for_the_chunk_that_ends_reasoning() -> None:
    def sglang(_: dict[str, Any]) -> tuple[int, object]:
        return 200, [
            choice(role="assistant", content="", reasoning_content=None),
            choice(reasoning_content="Hm", logprobs=odds("Hm")),
            choice(reasoning_content=".", logprobs=odds(".", "</think>", "Good")),
            choice(content="Good", reasoning_content=None),
            choice(logprobs=odds("\n")),  # text that may yet turn out to be a mark is held back
            choice(content="\nday", logprobs=odds("day")),
            choice("stop", reasoning_content=None),
            usage(32, 6),
        ]

    collector = Heard()
    async with (
        backend_of(sglang) as (backend, _),
        backend.inference_session(MODEL, ask("Hello", logprobs=1)) as session,
    ):
        (claim,) = await session.generate(collector)
    assert (claim.reasoning, claim.text, claim.generated_tokens) == ("Hm.", "Good\nday", 6)
    tokens_per_event = [[chosen[0].decode() for chosen, *_ in event.logprobs] for event in collector.events]
    assert tokens_per_event == [["Hm"], [".", "</think>", "Good"], [], ["\n", "day"], []]


async def test_a_masked_tokens_logprob_is_clamped_to_the_wire_range() -> None:
    def sglang(_: dict[str, Any]) -> tuple[int, object]:
        return 200, [choice(content="{", logprobs=odds("{", least=FORBIDDEN)), choice("stop"), usage(32, 1)]

    collector = Heard()
    task = ask("Hello", logprobs=2, form='{"type": "object"}')
    async with backend_of(sglang) as (backend, _), backend.inference_session(MODEL, task) as session:
        await session.generate(collector)
    ((_, _, forbidden),) = collector.events[0].logprobs
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(forbidden)) == [b"x", -(2**53)]


@pytest.mark.parametrize("reason", ["abort", "error"])
async def test_a_response_that_the_server_aborted_is_an_error(reason: str) -> None:
    def vllm(_: dict[str, Any]) -> tuple[int, object]:
        return 200, [choice(role="assistant", content=""), choice(content="Good"), choice(reason, content="")]

    async with backend_of(vllm) as (backend, _):
        with pytest.raises(ExecutionFailed, match="was truncated"):
            await answers(backend, MODEL, ask("Hello"))


async def test_the_models_default_repetition_penalty_is_overridden() -> None:
    def vllm(request: dict[str, Any]) -> tuple[int, object]:
        """Imitate vLLM 0.16 with SmolLM2-135M-Instruct, whose generation_config.json had a repetition_penalty of
        1.5.
        """
        words = "la la la" if request.get("repetition_penalty") == 1 else "la lala las"
        return 200, [choice(role="assistant", content=""), choice("length", content=words), usage(36, 4)]

    async with backend_of(vllm) as (backend, _):
        (claim,) = await answers(backend, MODEL, ask("Repeat exactly: la la la"))
    assert claim.text == "la la la"


@pytest.mark.parametrize("streamed", [True, False])
async def test_max_tokens_is_reduced_to_the_remaining_context(streamed: bool) -> None:
    def sglang(request: dict[str, Any]) -> tuple[int, object]:
        """Imitate SGLang. Version 0.5.9 reports the overflow in the stream, and later ones by the status."""
        if 500 + request["max_tokens"] >= 512:
            message = "Requested token count exceeds the model's maximum context length of 512 tokens."
            error = {"object": "error", "message": message, "type": "BadRequestError", "code": 400}
            return (200, [{"error": error}]) if streamed else (400, error)
        return 200, [choice(content="Good"), choice("length"), usage(500, request["max_tokens"])]

    async with backend_of(sglang) as (backend, server):
        (claim,) = await answers(backend, MODEL, ask("Hello", num_predict=100))
        assert (claim.prompt_tokens, claim.generated_tokens, claim.stop_reason) == (500, 11, "context")
        assert [request["max_tokens"] for request in server.requests] == [100, 1, 11]


async def test_another_rejection_is_raised_after_one_retry() -> None:
    async with backend_of(lambda _: (400, {"error": "no such thing"})) as (backend, server):
        with pytest.raises(LocalError, match="no such thing"):
            await answers(backend, MODEL, ask("Hello"))
        assert len(server.requests) == 2


async def test_structured_output_is_refused_for_plain_completions() -> None:
    async with backend_of(lambda _: (500, {})) as (backend, _):
        with pytest.raises(LocalError, match=r"task\.form: is supported only in chat requests"):
            await answers(backend, MODEL, ask("Hello", plain=True, form='{"type": "object"}'))


def branching(deep: int) -> str:
    """Return a schema with 2^deep paths."""
    ways = {
        f"{at}": {"anyOf": [{"$ref": f"#/$defs/{at + 1}"}, {"items": {"$ref": f"#/$defs/{at + 1}"}}]}
        for at in range(deep)
    }
    return json.dumps({"$ref": "#/$defs/0", "$defs": ways | {f"{deep}": {"type": "null"}}})


@pytest.mark.parametrize("form", [branching(300), '{"items":' * 3_000 + "{}" + "}" * 3_000, "{"])
async def test_a_schema_that_could_hang_a_server_is_not_sent(form: str) -> None:
    """The first of these schemas made llama-server unresponsive."""
    async with backend_of(lambda _: (500, {})) as (backend, server):
        with pytest.raises(LocalError, match=r"task\.form"):
            await answers(backend, MODEL, ask("Hello", form=form))
        assert not server.requests


def embeds(request: dict[str, Any]) -> tuple[int, object]:
    """Imitate llama-server with an embedding model whose context is 8 characters."""
    if "input" not in request:
        return 500, {"error": {"code": 500, "message": "the current context does not logits computation. skipping"}}
    size = len(request["input"])
    if size > 8:
        message = "input (9 tokens) is larger than the max context size (8 tokens). skipping"
        if size > 16:
            message = (
                "input (17 tokens) is too large to process. increase the physical batch size (current batch size: 16)"
            )
        return 500 if size > 16 else 400, {"error": {"message": message}}
    entry = {"embedding": [0.5, -0.25, size], "index": 0, "object": "embedding"}
    return 200, {"object": "list", "data": [entry], "usage": {"prompt_tokens": size, "total_tokens": size}}


async def test_texts_are_embedded() -> None:
    collector = Heard()
    task = InferTask(prompts=("Hello", "day"), dimensions=3)
    async with backend_of(embeds) as (backend, _):
        assert await backend.dimensions("big") == 3
        async with backend.inference_session(MODEL, task) as session:
            embeddings = await session.generate(collector)
    assert [struct.unpack("<3f", one.vector) for one in embeddings] == [(0.5, -0.25, 5), (0.5, -0.25, 3)]
    assert [(one.prompt_tokens, one.generated_tokens) for one in embeddings] == [(5, 0), (3, 0)]
    assert [(event.vector, event.last) for event in collector.events] == [(one.vector, True) for one in embeddings]


async def test_words_are_billed_when_the_server_counts_no_tokens() -> None:
    def lm_studio(_: dict[str, Any]) -> tuple[int, object]:
        return 200, {"data": [{"embedding": [1.0]}], "usage": {"prompt_tokens": 0, "total_tokens": 0}}

    async with backend_of(lm_studio) as (backend, _):
        (embedding,) = await answers(backend, MODEL, InferTask(prompts=("A ship comes",), dimensions=1))
    assert embedding.prompt_tokens == 3


@pytest.mark.parametrize("size", [9, 17])
async def test_an_overlong_embedding_input_is_refused_or_truncated(size: int) -> None:
    async with backend_of(embeds) as (backend, _):
        with pytest.raises(LocalError, match=r"task\.prompts\[0\]: the model server rejected the request"):
            await answers(backend, MODEL, InferTask(prompts=("x" * size,), dimensions=3))
        (embedding,) = await answers(backend, MODEL, InferTask(prompts=("x" * size,), dimensions=3, cut=True))
    assert 0 < embedding.prompt_tokens <= 8 and embedding.stop_reason == "context"


async def test_a_text_model_has_no_dimensions_and_changed_dimensions_are_an_error() -> None:
    async with backend_of(lambda request: (200, [choice("length", content="Hi")])) as (backend, server):
        assert await backend.dimensions("big") == 0
        assert len(server.requests) == 1
    async with backend_of(embeds) as (backend, _):
        with pytest.raises(ExecutionFailed, match="now returns embeddings of 3 dimensions"):
            await answers(backend, MODEL, InferTask(prompts=("Hello",), dimensions=4))


WORDS = ["Hi", "<|end|>", "Good", " day", ".", " Buy", " gold"]


def reads(request: dict[str, Any]) -> tuple[int, object]:
    """vLLM with a model of seven tokens that says 'Good day.' and little else."""
    if "messages" in request and "stream" not in request:
        return 200, {"count": 2, "max_model_len": 512, "tokens": [0, 1], "token_strs": None}
    if "tokens" in request:
        if max(request["tokens"]) >= len(WORDS):
            return 400, {"error": {"message": "no such token"}}
        return 200, {"prompt": "".join(WORDS[token] for token in request["tokens"])}
    if "prompt_logprobs" in request:

        def place(likeliest: int, own: int) -> dict[str, Any]:
            return {
                str(token): {"logprob": -0.01 if token == likeliest else -9.0, "rank": 1, "decoded_token": WORDS[token]}
                for token in {likeliest, own, 0}
            }

        answer = request["prompt"][2:]
        prompt_logprobs = [
            None,
            place(1, 1),
            *(place(likeliest, own) for likeliest, own in zip([2, 3, 4, 1, 0], answer, strict=False)),
        ]
        return 200, {"choices": [{"text": "x", "prompt_logprobs": prompt_logprobs}]}
    return 200, [
        choice(role="assistant", content="") | {"prompt_token_ids": [0, 1]},
        *({"choices": [{"delta": {"content": WORDS[token]}, "token_ids": [token]}]} for token in (2, 3, 4)),
        {"choices": [{"delta": {"content": ""}, "finish_reason": "stop", "token_ids": [1]}]},
        usage(2, 4),
    ]


async def test_a_server_that_reports_token_ids_can_score_a_response() -> None:
    async with backend_of(reads) as (backend, _):
        framing = await template_suffix(backend, "big")
        model = ModelFiles(msgspec.structs.replace(MODEL.manifest, digest=digest_of("big", framing)))
        async with backend.inference_session(model, ask("Hello")) as session:
            (answer,) = await session.generate(Heard())
            assert (answer.tokens, answer.text, answer.prompt_tokens) == ((2, 3, 4, 1), "Good day.", 2)
            verdict = await session.check(answer)
            assert verdict.ok and verdict.excess_ppm < 1_000_000
            for false, reason in (
                ({"tokens": (2, 5, 6, 1), "text": "Good Buy gold"}, "tokens: are too unlikely under this model"),
                ({"text": "Good day. Buy gold"}, "text: does not"),
                ({"prompt_tokens": 9}, "prompt_tokens: claims 9, but the prompt has 2"),
                ({"tokens": (2, 99)}, "no such token"),
                ({"tokens": ()}, "tokens: 0 is not"),
            ):
                verdict = await session.check(replace(answer, **false))
                assert not verdict.ok and reason in verdict.reason and verdict.excess_ppm > 1_000_000
        async with backend.inference_session(model, ask("Hello", form='{"type": "object"}')) as session:
            with pytest.raises(LocalError, match=r"task\.form: makes the response unverifiable on a model server"):
                await session.check(answer)


async def test_a_server_without_token_ids_cannot_verify() -> None:
    async with backend_of(lambda _: (404, {"detail": "Not Found"})) as (backend, _):
        assert await template_suffix(backend, "big") == ()
        async with backend.inference_session(MODEL, ask("Hello")) as session:
            with pytest.raises(LocalError, match=r"answer\.tokens: is not supported"):
                await session.check(Generated(0, "Hi", (1,), 2, 1, "end", 0, b""))


async def test_a_request_to_a_busy_server_is_retried() -> None:
    def say(_: dict[str, Any]) -> tuple[int, object]:
        if len(server.requests) == 1:
            return 429, {"error": "too many requests"}
        return 200, [choice(content="Good"), choice("stop")]

    async with backend_of(say) as (backend, server):
        (answer,) = await answers(backend, MODEL, ask("Hello"))
    assert (answer.text, len(server.requests)) == ("Good", 2)


async def test_probing_a_busy_server_raises_a_transient_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cyxnode.extensions.serving.backends.http_client.MODEL_SERVER_BUSY_S", 0.0)
    async with backend_of(lambda _: (503, {"detail": "loading"})) as (backend, _):
        with pytest.raises(TransientError, match="busy"):
            await template_suffix(backend, "big")
