"""Models on a real registry: torch in worker processes, a GGUF file in llama.cpp, and a scripted model server."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from cyxnode.executor.data.gguf_header import read_gguf_header
from cyxnode.executor.limits import MODEL_CONTEXT_DEFAULT, MODEL_IDLE_MAX_S
from cyxnode.executor.sandbox.runner import open_runner
from cyxnode.extensions.serving.models.adding import ModelDraft, try_draft
from cyxnode.extensions.serving.models.kinds.captured import TorchSource, draft_torch
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource, draft_gguf
from cyxnode.extensions.serving.models.kinds.ollama import OllamaSource, draft_ollama
from cyxnode.extensions.serving.models.record import RegisteredModel, write_record
from cyxnode.extensions.serving.models.registry import ModelRegistry, open_registry
from cyxnode.extensions.serving.models.sources import ModelSource
from cyxnode.protocol.errors import ExecutionFailed, LocalError, TransientError
from cyxnode.protocol.inference import Generated, InferTask, ModelKind, TokensGenerated
from support.harness.patience import HANG_S
from support.models.inference_models import EXAMPLES, Heard, ask, random_model, trained_model
from support.models.small_model import small_gguf
from support.serving.ollama_script import DIGEST, Server
from support.training.small_programs import line_document, packed

PRICE = 2_000
GIB = 1024**3


def stored(folder: Path, draft: ModelDraft) -> RegisteredModel:
    return write_record(folder, draft.record, program=draft.program, weights=draft.weights)


async def answer(registry: ModelRegistry, task: InferTask) -> Generated:
    async with registry.session(registry.offers()[0].model, task) as session:
        (claim,) = await session.generate(Heard())
    return claim


def opened(folder: Path, sources: Mapping[ModelKind, ModelSource], budget: int = GIB):  # type: ignore[no-untyped-def]
    return open_registry([folder], sources, budget=budget)


# torch


@pytest.mark.long
async def test_weights_of_a_job_are_served_as_they_are(tmp_path: Path) -> None:
    model = trained_model()
    pieces = list[str]()
    draft = draft_torch("tiny-lm", model.program, model.weights, PRICE)
    async with open_runner(device="cpu", warm=0) as runner:
        source = TorchSource(runner)
        tested_draft = await try_draft(draft, source, pieces.append)
        assert tested_draft.record.tokens_per_s_micro > 0
        assert "".join(pieces)
        registered = stored(tmp_path / "models", tested_draft)
        async with opened(tmp_path / "models", {"torch": source}) as registry:
            (offer,) = registry.offers()
            assert (offer.name, offer.backend, offer.warm) == ("tiny-lm", runner.execution_class, False)
            registry.prepare(offer.model)
            task = ask("A harbour at night", num_predict=12)
            claim = await answer(registry, task)
            assert ("A harbour at night" + claim.text) in (EXAMPLES / "tiny_lm.txt").read_text()
            assert registry.offers()[0].warm
            async with registry.session(registry.offers()[0].model, task) as session:
                check = await session.check(replace(claim, trace=b""))
            assert (check.ok, check.trace) == (True, claim.trace)
            with pytest.raises(LocalError, match=r"task\.prompts"):
                await answer(registry, ask("x" * 64))
            # A loaded model stays available. The changed file is detected at the next load.
            registered.weights_path.write_bytes(random_model().weights)
            await registry.refresh()
            with pytest.raises(ExecutionFailed, match="add the model again"):
                await registry.unload_idle()
                await answer(registry, task)
            assert registry.offers() == ()
            registered.weights_path.unlink()
            await registry.refresh()
            assert "No such file" in registry.unavailable_reason(registry.served[0])


@pytest.mark.slow
async def test_weights_of_another_graph_fail_the_trial(tmp_path: Path) -> None:
    draft = draft_torch("mixed", random_model().program, random_model(width=16).weights, PRICE)
    async with open_runner(device="cpu", warm=0) as runner:
        with pytest.raises(LocalError, match=r"model.weights"):
            await try_draft(draft, TorchSource(runner), lambda text: None)


def test_an_invalid_graph_is_refused() -> None:
    for program, field in ((b"", "program"), (packed(line_document()), "model.program")):
        with pytest.raises(LocalError) as caught:
            draft_torch("x", program, b"weights", PRICE)
        assert caught.value.field == field


# llama.cpp


@pytest.fixture
def gguf() -> Path:
    return small_gguf()


@pytest.mark.slow
async def test_a_gguf_file_stays_loaded_between_sessions(gguf: Path, tmp_path: Path) -> None:
    draft = draft_gguf("smollm2", gguf, PRICE, context=256)
    source = LlamaSource()
    assert draft.record.manifest.quantisation == "Q8_0"
    registered = stored(tmp_path, draft)
    size = (await source.probe(registered)).size
    assert 0 < size - 256 * 23_040 - (await trio.Path(gguf).stat()).st_size < 4 * 1024**2, "the compute buffer"
    async with opened(tmp_path, {"gguf": source}, size) as registry:
        task = ask("What is the capital of France?", num_predict=6)
        first = await answer(registry, task)
        loaded = registry.served[0].loaded
        assert loaded is not None
        with trio.CancelScope() as scope:

            async def emit(_: TokensGenerated) -> None:
                scope.cancel()

            async with registry.session(
                registry.offers()[0].model, ask("Tell me a long story.", num_predict=100)
            ) as session:
                await session.generate(emit)
        assert scope.cancelled_caught
        second = await answer(registry, task)
        assert (second.tokens, second.trace) == (first.tokens, first.trace)
        # sessions of one model take turns
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(answer, registry, task)
        assert registry.served[0].loaded is loaded
        assert registry.offers()[0].tokens_per_s_micro > 0
    assert registry.served[0].loaded is None
    async with opened(tmp_path, {"gguf": source}, size - 1) as registry:
        assert registry.offers() == ()
        assert "MiB" in registry.unavailable_reason(registry.served[0])


def test_a_gguf_draft_takes_its_metadata_from_the_file(gguf: Path, tmp_path: Path) -> None:
    header = read_gguf_header(gguf)
    assert (header.quantisation, header.context_length) == ("Q8_0", 8_192)
    assert draft_gguf("a", gguf, PRICE).record.manifest.context_length == MODEL_CONTEXT_DEFAULT
    for context in (1, 8_193):
        with pytest.raises(LocalError, match="from 2 to 8192"):
            draft_gguf("a", gguf, PRICE, context=context)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"GGUF",
        b"GGML" + bytes(60),
        b"GGUF" + (9).to_bytes(4, "little") + bytes(60),
        b"GGUF" + (3).to_bytes(4, "little") + bytes(8) + (2**63).to_bytes(8, "little"),
        b"GGUF" + (3).to_bytes(4, "little") + bytes(8) + (1).to_bytes(8, "little") + (2**63).to_bytes(8, "little"),
        b"GGUF"
        + (3).to_bytes(4, "little")
        + bytes(8)
        + (1).to_bytes(8, "little")
        + (1).to_bytes(8, "little")
        + b"a"
        + (9).to_bytes(4, "little")
        + (4).to_bytes(4, "little")
        + (2**62).to_bytes(8, "little"),
    ],
)
def test_invalid_gguf_files_are_refused(data: bytes, tmp_path: Path) -> None:
    (tmp_path / "x.gguf").write_bytes(data)
    with pytest.raises(LocalError) as caught:
        read_gguf_header(tmp_path / "x.gguf")
    assert caught.value.field == "gguf"
    with pytest.raises(LocalError, match="No such file"):
        read_gguf_header(tmp_path / "none.gguf")


@pytest.mark.parametrize(("count", "reason"), [(30_000_000, "3000000 elements"), (2_000_000, "65536 empty strings")])
def test_a_header_of_empty_strings_is_refused_early(count: int, reason: str, tmp_path: Path) -> None:
    with (tmp_path / "x.gguf").open("wb") as file:
        file.write(b"GGUF" + struct.pack("<IQQQ1sIIQ", 3, 0, 1, 1, b"a", 9, 8, count))
        file.truncate(file.tell() + 8 * count)
    with pytest.raises(LocalError, match=reason):
        read_gguf_header(tmp_path / "x.gguf")


def test_a_damaged_header_is_read_or_refused(tmp_path: Path) -> None:
    header = b"GGUF" + struct.pack("<IQQQ1sIIQQ1s", 3, 0, 1, 1, b"a", 9, 8, 1, 1, b"b")
    path = tmp_path / "x.gguf"
    for place in range(len(header)):
        path.write_bytes(header[:place])
        with pytest.raises(LocalError, match="is not a GGUF file"):
            read_gguf_header(path)
        path.write_bytes(header[:place] + b"\xff" + header[place + 1 :])
        with suppress(LocalError):
            assert read_gguf_header(path).context_length == 0


def test_a_file_that_ends_in_its_last_array_is_refused(tmp_path: Path) -> None:
    (tmp_path / "x.gguf").write_bytes(b"GGUF" + struct.pack("<IQQQ1sIIQ", 3, 0, 1, 1, b"a", 9, 4, 1_000))
    with pytest.raises(LocalError, match="its header is truncated"):
        read_gguf_header(tmp_path / "x.gguf")


# a model server


async def test_offers_follow_a_model_server_through_outages_and_changes(tmp_path: Path) -> None:
    server = Server()
    task = ask("Hello")
    async with server.listening() as url:
        draft = await try_draft(await draft_ollama("mine", url, "tiny", PRICE), OllamaSource(), lambda text: None)
        manifest = draft.record.manifest
        assert (manifest.digest, manifest.quantisation, manifest.context_length) == (DIGEST, "Q4_K_M", 512)
        stored(tmp_path, draft)
        server.loaded = False
        async with opened(tmp_path, {"ollama": OllamaSource()}) as registry:
            (offer,) = registry.offers()
            assert (offer.name, offer.kind, offer.warm) == ("mine", "ollama", False)
            assert (await answer(registry, task)).text == "Good day."
            assert registry.offers()[0].warm
            request = server.requests[-1]
            assert (request["model"], request["keep_alive"]) == ("tiny", MODEL_IDLE_MAX_S)
            loading = [one for one in server.requests if not one["prompt"]]
            assert loading[-1]["options"]["num_ctx"] == request["options"]["num_ctx"] == 512
            # another version is another class: what is loaded in its name is not served in that of the new one
            before = registry.offers()[0]
            server.version = "1.0"
            with pytest.raises(TransientError, match="has changed"):
                await answer(registry, task)
            await registry.refresh()
            await registry.unload_idle()
            assert registry.offers()[0].backend != before.backend
            assert (await answer(registry, task)).text == "Good day."
            server.models[0]["digest"] = bytes(32).hex()
            await registry.refresh()
            assert "now a different model" in registry.unavailable_reason(registry.served[0])
            server.models[0]["digest"] = DIGEST.hex()
            await registry.refresh()
            server.tells = False
            await registry.refresh()
            assert registry.offers()[0].warm
            model = registry.offers()[0].model
            server.models = []
            await registry.refresh()
            assert "ollama pull tiny" in registry.unavailable_reason(registry.served[0])
    async with opened(tmp_path, {"ollama": OllamaSource()}) as registry:
        assert registry.offers() == ()
        assert "ollama serve" in registry.unavailable_reason(registry.served[0])
        with pytest.raises(ExecutionFailed, match=r"unavailable: the provider's model server does not serve it$"):
            async with registry.session(model, task):
                pass
        server.models = [{"model": "tiny:latest", "name": "tiny:latest", "digest": DIGEST.hex()}]
        async with server.listening(int(url.rpartition(":")[2])):
            await registry.refresh()
            assert (await answer(registry, task)).text == "Good day."


async def test_an_unloaded_model_is_loaded_once_and_is_cold_until_then(tmp_path: Path) -> None:
    server = Server()
    task = ask("Hello")
    async with server.listening() as url:
        stored(tmp_path, await draft_ollama("mine", url, "tiny", PRICE))
        async with opened(tmp_path, {"ollama": OllamaSource()}) as registry:
            await answer(registry, task)
            server.loaded = False
            server.requests = []
            async with server.disk:
                with trio.fail_after(HANG_S):
                    async with trio.open_nursery() as impatient:
                        impatient.start_soon(answer, registry, task)
                        while not server.requests:  # noqa: ASYNC110
                            await trio.sleep(0.01)
                        impatient.cancel_scope.cancel()
                await registry.refresh()
                assert server.loaded and not registry.offers()[0].warm
            assert (await answer(registry, task)).text == "Good day."
            assert [one["prompt"] for one in server.requests] == ["", "Hello"]
            assert registry.offers()[0].warm


async def test_a_nondeterministic_server_fails_the_trial() -> None:
    count = 0

    async def changes(_: dict[str, object], send) -> None:  # type: ignore[no-untyped-def]
        nonlocal count
        count += 1
        await send({"model": "tiny", "created_at": "2026-01-01T00:00:00Z", "response": f"{count}", "done": False})
        await send({"model": "tiny", "created_at": "2026-01-01T00:00:00Z", "response": "", "done": True})

    async with Server(changes).listening() as url:
        draft = await draft_ollama("mine", url, "tiny", PRICE)
        with pytest.raises(ExecutionFailed, match="own response fails verification"):
            await try_draft(draft, OllamaSource(), lambda text: None)
        with pytest.raises(ExecutionFailed, match="ollama pull other"):
            await draft_ollama("mine", url, "other", PRICE)
    for bad in ("127.0.0.1:11434", "file:///x", ""):
        with pytest.raises(LocalError, match="is not a URL"):
            await draft_ollama("mine", bad, "tiny", PRICE)
