"""Several buyers in one model process: batching, the prefix cache, cancellation, crashes and memory."""

from __future__ import annotations

import struct
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing

from cyxnode.extensions.serving.backends.llama import LlamaModel
from cyxnode.extensions.serving.backends.llama_cpp.connection import _Inbox
from cyxnode.extensions.serving.backends.llama_cpp.images import check_images
from cyxnode.extensions.serving.backends.llama_cpp.messages import ModelRequest, RequestChunk
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.inference import Image, InferTask, TokensGenerated, Turn
from support.models.byte_gguf import CONTEXT_MAX, byte_model, respond, serving
from support.models.inference_models import Heard, ask
from support.processes.worker_processes import only_worker

SECRET = "My locker code is 4711. " * 20
ENDLESS = ask("Go on.", num_predict=CONTEXT_MAX - 100)


async def finds_cache(model: LlamaModel, salt: str, *texts: str) -> bool:
    """Send a chat, and return whether reading it began after its first text."""
    turns = [Turn("assistant" if index % 2 else "user", text) for index, text in enumerate(texts)]
    chunks = list[TokensGenerated]()
    await respond(model, ask("", salt=salt, num_predict=1).with_dialogue(turns), chunks=chunks)
    return chunks[0].prompt_tokens >= len(texts[0]) - 1


@pytest.mark.slow
async def test_no_salt_gets_the_cached_tokens_of_another(tmp_path: Path) -> None:
    async with serving(byte_model(tmp_path), sequences=1) as model:
        hits = [await finds_cache(model, salt, SECRET) for salt in ("a", "a", "b", "a", "", "", "a")]
        assert hits == [False, True, False, False, False, False, False]
        with pytest.raises(LocalError):
            await finds_cache(model, "b", SECRET * 10)
        assert not await finds_cache(model, "b", SECRET), "a refused request must not inherit the sequence"


@pytest.mark.slow
async def test_alternating_chats_keep_their_tokens_while_another_buyer_opens_many(tmp_path: Path) -> None:
    chats = [[SECRET + "Boats. " * 50], [SECRET + "Ferries. " * 50]]
    async with serving(byte_model(tmp_path), sequences=4) as model:
        for turn in range(3):
            for chat in chats:
                assert await finds_cache(model, "a", *chat) == (turn > 0)
                chat += ["I see.", "And then?"]
            for number in range(4):
                await finds_cache(model, "b", f"Title {turn} {number}")


@pytest.mark.slow
async def test_a_stalled_reader_holds_nobody_up_and_a_cancelled_one_frees_its_sequence(tmp_path: Path) -> None:
    async def stall(task_status: trio.TaskStatus[None]) -> None:
        async def emit(_: TokensGenerated) -> None:
            task_status.started()
            await trio.sleep_forever()

        async with model.session(ENDLESS) as session:
            await session.generate(emit)

    task = InferTask(prompts=tuple("abcde"), num_predict=20)
    async with serving(byte_model(tmp_path, context=CONTEXT_MAX), sequences=3) as model:
        for _ in range(3):
            async with trio.open_nursery() as nursery, model.session(task) as session:
                await nursery.start(stall)
                collector = Heard()
                for index, response in enumerate(await session.generate(collector)):
                    assert response.text == "".join(
                        chunk.text for chunk in collector.events if chunk.prompt_index == index
                    )
                    assert (await session.check(response)).ok
                nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_crash_fails_the_newest_request_and_the_other_continues(tmp_path: Path) -> None:
    task = ask("Go on.", num_predict=ENDLESS.num_predict, temperature_micro=1_000_000, top_k=10)
    chunks = list[TokensGenerated]()

    async def newcomer() -> None:
        with pytest.raises(ExecutionFailed, match="SIGKILL"):
            await respond(model, ask("Hi"))

    async def emit(chunk: TokensGenerated) -> None:
        chunks.append(chunk)
        if len(chunks) == 5:
            process.suspend()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(newcomer)
                await trio.testing.wait_all_tasks_blocked()
                process.kill()
        if chunk.position > 5 and model._connection is not connection:
            scope.cancel()

    async with serving(byte_model(tmp_path, context=CONTEXT_MAX), sequences=2) as model:
        process = only_worker()
        connection = model._connection
        with trio.CancelScope() as scope:
            async with model.session(task) as session:
                await session.generate(emit)
        assert scope.cancelled_caught
        tokens = tuple(token for chunk in chunks for token in chunk.tokens)
        undisturbed = await respond(model, msgspec.structs.replace(task, num_predict=len(tokens)))
    assert (tokens, "".join(chunk.text for chunk in chunks)) == (undisturbed.tokens, undisturbed.text)


def test_images_are_measured_before_they_are_decoded() -> None:
    library_path = pytest.importorskip("xllamacpp").xllamacpp.__file__
    image = Image("image/gif", b"GIF89a" + struct.pack("<HH3x", 8_000, 8_000))
    check_images(library_path, [image] * 2)
    with pytest.raises(LocalError, match="192,000,000 pixels"):
        check_images(library_path, [image] * 3)
    with pytest.raises(LocalError, match="cannot be decoded"):
        check_images(library_path, [Image("image/webp", b"RIFF\0\0\0\0WEBP")])


@pytest.mark.parametrize(
    "chunk",
    [
        TokensGenerated(0, 0, (1,) * 9, "a", False),
        TokensGenerated(0, 0, (1,), "", False, reasoning="a" * 9_000),
        TokensGenerated(1, 0, (1,), "a", False),
        TokensGenerated(0, 0, (1,), "a", True),
    ],
)
def test_output_that_the_request_does_not_allow_is_refused(chunk: TokensGenerated) -> None:
    with pytest.raises(ExecutionFailed, match="invalid model output"):
        _Inbox(ModelRequest(ask("Hi", num_predict=4))).put(RequestChunk(0, chunk))
