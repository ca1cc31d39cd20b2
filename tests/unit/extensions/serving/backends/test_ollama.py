"""The Ollama backend against a small scripted server: streaming, cancelling, and whose fault each failure is."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
import trio
from msgspec.structs import replace as replace_fields

from cyxnode.extensions.serving.backends.ollama import OllamaInference, open_ollama
from cyxnode.protocol.errors import CyxError, ExecutionFailed, LocalError, PeerUnreachable, TransientError
from cyxnode.protocol.inference import TokensGenerated, Turn
from cyxnode.protocol.language_model import ModelFiles, ModelManifest
from support.harness.patience import HANG_S
from support.models.inference_models import Heard, answers, ask, check_generation
from support.serving.ollama_script import DIGEST, END, MANIFEST, MODEL, Send, Server, part, says_good_day
from support.serving.tool_tasks import QUESTION, image_task

TURNS = (Turn("user", "Hello"), Turn("assistant", "Hi!"))


@asynccontextmanager
async def backend_of(server: Server, *, silence_max_s: float = 30.0) -> AsyncIterator[OllamaInference]:
    async with server.listening() as url, open_ollama(url, silence_max_s=silence_max_s) as backend:
        yield backend


async def refusal(
    server: Server, kind: type[CyxError], *, model: ModelFiles = MODEL, silence_max_s: float = 30.0
) -> CyxError:
    caught: CyxError | None = None
    async with backend_of(server, silence_max_s=silence_max_s) as backend:
        try:
            await answers(backend, model, ask("Hello"))
        except kind as error:
            caught = error
    assert caught is not None
    return caught


async def test_an_answer_is_streamed_and_counted() -> None:
    server = Server()
    collector = Heard()
    task = ask("Hello", "Again", system="Be brief.", temperature_micro=700_000, top_k=5, seed=3, num_predict=20)
    async with backend_of(server) as backend:
        assert backend.description["ollama"] == "0.99"
        async with backend.inference_session(MODEL, task) as session:
            first, second = await session.generate(collector)
            check = await session.check(first)
            forged = await session.check(replace(first, text="Good night."))
            counted = await session.check(replace(first, generated_tokens=300))
            absent = await session.check(replace(first, prompt_index=2))
    assert [event.text for event in collector.events] == ["Good", " day", ".", ""] * 2
    assert [event.last for event in collector.events] == [False, False, False, True] * 2
    assert [event.position for event in collector.events] == [0, 1, 2, 3] * 2
    assert (first.text, first.prompt_tokens, first.generated_tokens, first.stop_reason) == ("Good day.", 9, 3, "end")
    assert (first.tokens, first.trace, second.prompt_index) == ((), b"", 1)
    assert [check.ok, forged.ok, counted.ok, absent.ok] == [True, False, False, False]
    assert forged.reason.startswith("text[5]")
    sent, other = server.requests[:2]
    assert (sent["model"], sent["prompt"], sent["system"], sent["stream"]) == ("tiny", "Hello", "Be brief.", True)
    expected = {"temperature": 0.7, "top_k": 5, "num_predict": 20, "num_ctx": 128}
    assert sent["options"] | expected == sent["options"]
    assert sent["options"]["seed"] != other["options"]["seed"]
    assert server.requests[2] == sent


async def test_turns_prefill_schema_and_raw_mode_are_passed_on() -> None:
    async def script(_: dict[str, Any], send: Send) -> None:
        await send(part("is."))
        await send(END)

    server = Server(script)
    async with backend_of(server) as backend:
        task = ask("Who?", system="Be brief.", turns=TURNS, begun="He", form='{"type": "string"}')
        (claim,) = await answers(backend, MODEL, task)
        await answers(backend, MODEL, ask("One, two,", plain=True))
    assert claim.text == "is."
    roles = ["system", "user", "assistant", "user", "assistant"]
    assert [turn["role"] for turn in server.requests[-2]["messages"]] == roles
    assert server.requests[-2]["messages"][-1]["content"] == "He"
    assert server.requests[-2]["format"] == {"type": "string"}
    assert server.requests[-1]["raw"]


async def test_missing_token_counts_fall_back_to_the_chunk_count() -> None:
    async def script(_: dict[str, Any], send: Send) -> None:
        await send(part("a"))
        await send(part("\ud800b"))
        await send(part("", done=True, done_reason="length"))

    async with backend_of(Server(script)) as backend:
        (claim,) = await answers(backend, MODEL, ask("Hello", num_predict=2))
    assert (claim.text, claim.generated_tokens, claim.prompt_tokens, claim.stop_reason) == ("a\ufffdb", 2, 0, "length")


async def test_a_server_that_is_down_raises_a_transient_error() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener.socket.getsockname()[1]
    await listener.aclose()
    with pytest.raises(TransientError, match="ollama serve"):
        async with open_ollama(f"http://127.0.0.1:{port}"):
            pass


async def test_a_server_that_goes_down_later_raises_a_transient_error() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    stopped = trio.Event()

    async def serve(scope: trio.CancelScope) -> None:
        with scope:
            await trio.serve_listeners(Server().serve, [listener])
        stopped.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, scope := trio.CancelScope())
        async with open_ollama(f"http://127.0.0.1:{listener.socket.getsockname()[1]}") as backend:
            assert await backend.digests() == {"tiny:latest": DIGEST}
            scope.cancel()
            await stopped.wait()
            with pytest.raises(TransientError, match="ollama serve"):
                await backend.digests()


async def test_a_missing_or_other_model_is_this_nodes_fault() -> None:
    other = ModelFiles(ModelManifest(**(_fields() | {"name": "llama9"})))
    assert "ollama pull llama9" in str(await refusal(Server(), ExecutionFailed, model=other))
    changed = ModelFiles(ModelManifest(**(_fields() | {"digest": bytes(32)})))
    assert "different model" in str(await refusal(Server(), ExecutionFailed, model=changed))
    assert "(404)" in str(await refusal(Server(status=404), ExecutionFailed))
    assert "(500)" in str(await refusal(Server(status=500), ExecutionFailed))


def _fields() -> dict[str, Any]:
    return {name: getattr(MANIFEST, name) for name in MANIFEST.__struct_fields__}


async def test_a_refused_prompt_is_the_requesters_fault() -> None:
    error = await refusal(Server(status=400), LocalError)
    assert isinstance(error, LocalError)
    assert (error.field, bool(error.fix)) == ("task.prompts[0]", True)
    gguf = ModelFiles(ModelManifest(**(_fields() | {"kind": "gguf"})))
    assert "model.kind" in str(await refusal(Server(), LocalError, model=gguf))


async def test_a_silent_server_raises_a_transient_error() -> None:
    async def before(_: dict[str, Any], send: Send) -> None:
        await trio.sleep_forever()

    async def between(_: dict[str, Any], send: Send) -> None:
        await send(part("Good"))
        await trio.sleep_forever()

    for script in (before, between):
        assert "sent nothing" in str(await refusal(Server(script), TransientError, silence_max_s=0.3))


async def test_a_broken_stream_is_this_nodes_fault() -> None:
    async def dies(_: dict[str, Any], send: Send) -> None:
        await send(part("Good"))
        raise ConnectionAbortedError

    async def forgets(_: dict[str, Any], send: Send) -> None:
        await send(part("Good"))

    async def fails(_: dict[str, Any], send: Send) -> None:
        await send(part("Good"))
        await send({"error": "out of memory"})

    async def babbles(_: dict[str, Any], send: Send) -> None:
        await send(b"this is no JSON\n")

    async def floods(_: dict[str, Any], send: Send) -> None:
        for _round in range(9):
            await send(part("x" * (1 << 20)))

    words = {
        dies: "connection to the model server broke",
        forgets: "was truncated",
        fails: "out of memory",
        babbles: "invalid response",
        floods: "bytes",
    }
    for script, word in words.items():
        assert word in str(await refusal(Server(script), ExecutionFailed))


async def test_preloading_and_every_kind_of_prompt_use_one_runner() -> None:
    server = Server()
    tasks = (ask("Hello"), ask("One,", plain=True), ask("Who?", begun="He"), ask("Who?", turns=TURNS), QUESTION)
    async with backend_of(server) as backend:
        await backend.load("tiny", MANIFEST.context_length)
        for task in tasks:
            await answers(backend, MODEL, task)
    assert len(server.launches) == 1


def writing(*lines: dict[str, Any]) -> Server:
    async def script(_: dict[str, Any], send: Send) -> None:
        for line in lines:
            await send(line)

    server = Server(script)
    server.capabilities += ["tools", "thinking"]
    return server


@pytest.mark.parametrize(
    ("lines", "task", "text"),
    [
        ([part("1"), *[part("0")] * 100, END], ask("Googol?"), "1" + "0" * 31),
        ([*[part("a"), part(" a")] * 50, END], ask("Hello", turns=TURNS), "a a" * 15 + "a"),
        ([*[part("\n")] * 100, END], ask("Hello"), "\n" * 30),
        ([*[part("", thinking="0")] * 100, END], ask("Hello"), ""),
        ([part("", thinking="Hm."), part("No")], ask("Hello"), "No"),  # A parser has held back the whitespace.
        ([part("So"), part("<tool_call>"), *[part("0")] * 100, END], QUESTION, "So"),
    ],
    ids=["digits", "chat", "blank lines", "reasoning", "after reasoning", "tool call"],
)
async def test_a_response_that_ends_at_the_repeat_limit_is_cut_off(lines, task, text) -> None:
    async with backend_of(writing(*lines)) as backend:
        (claim,) = await answers(backend, MODEL, replace_fields(task, num_predict=200))
    assert (claim.text, claim.stop_reason) == (text, "context")


async def test_an_earlier_repetition_does_not_excuse_a_truncated_response() -> None:
    assert "was truncated" in str(await refusal(writing(*[part("0")] * 31, part("1")), ExecutionFailed))


async def test_cancelling_closes_the_connection() -> None:
    async def endless(_: dict[str, Any], send: Send) -> None:
        while True:
            await send(part("on "))
            await send(part("and "))
            await trio.sleep(0.001)

    server = Server(endless)
    count = 0
    async with backend_of(server) as backend:
        with trio.CancelScope() as scope:

            async def emit(_: TokensGenerated) -> None:
                nonlocal count
                count += 1
                if count == 3:
                    scope.cancel()
                    await trio.lowlevel.checkpoint()

            async with backend.inference_session(MODEL, ask("Hello")) as session:
                await session.generate(emit)
        assert (scope.cancelled_caught, count) == (True, 3)
        with trio.fail_after(HANG_S):
            await server.broken_off.wait()


async def test_an_exception_in_the_callback_propagates_unchanged() -> None:
    async def emit(_: TokensGenerated) -> None:
        raise PeerUnreachable("the requester is gone")

    async with backend_of(Server()) as backend, backend.inference_session(MODEL, ask("Hello")) as session:
        with pytest.raises(PeerUnreachable):
            await session.generate(emit)


async def test_a_prefill_with_structured_output_is_refused() -> None:
    async with backend_of(Server()) as backend:
        with pytest.raises(LocalError, match=r"task\.begun"):
            await answers(backend, MODEL, ask("Hello", begun='{"a": ', form='{"type": "object"}'))


async def test_reasoning_is_separate_and_can_be_turned_off() -> None:
    async def script(_: dict[str, Any], send: Send) -> None:
        await send(part("", thinking="Hm."))
        await says_good_day(_, send)

    server = Server(script)
    async with backend_of(server) as backend:
        (claim,) = await answers(backend, MODEL, ask("Hello"))
        await answers(backend, MODEL, ask("Hello", thinking=False))
    assert (claim.reasoning, claim.text) == ("Hm.", "Good day.")
    assert [request.get("think") for request in server.requests] == [None, False]


async def test_a_claim_of_another_server_is_judged_by_text() -> None:
    async with backend_of(Server()) as backend:
        (claim,) = await answers(backend, MODEL, ask("Hello"))
        assert (await check_generation(backend, MODEL, ask("Hello"), claim)).ok

    async def other(_: dict[str, Any], send: Send) -> None:
        await send(part("Bye."))
        await send(END)

    async with backend_of(Server(other)) as backend:
        assert not (await check_generation(backend, MODEL, ask("Hello"), claim)).ok


async def test_images_reach_a_vision_model_and_a_crash_on_one_is_the_buyers_fault() -> None:
    async def script(_: dict[str, Any], send: Send) -> None:
        await send({"error": "model runner has unexpectedly stopped"})

    server = Server(script)
    server.capabilities = ["vision"]
    async with backend_of(server) as backend:
        with pytest.raises(LocalError, match="could not process"):
            await answers(backend, MODEL, image_task())
        with pytest.raises(ExecutionFailed):
            await answers(backend, MODEL, ask("Hello"))
    assert server.requests[0]["messages"] == [{"role": "user", "content": "Is this red?", "images": ["iVBORw0KGgo="]}]
