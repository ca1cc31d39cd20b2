"""The backend for OpenAI-compatible servers against llama.cpp's own server."""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import msgspec
import pytest
import trio

from cyxnode.extensions.serving.backends.server import open_server
from cyxnode.extensions.serving.models.adding import try_draft
from cyxnode.extensions.serving.models.kinds.llama import LlamaSource, draft_gguf
from cyxnode.extensions.serving.models.kinds.server import ServerSource, draft_server
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import ModelFiles
from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.models.byte_gguf import byte_model
from support.models.inference_models import Heard, answers, ask
from support.models.small_model import EMBEDDER, small_gguf

pytestmark = pytest.mark.slow
SERVED = ServerSource()
LLAMA = """
import sys, xllamacpp
parameters = xllamacpp.CommonParams()
parameters.model.path, parameters.port = sys.argv[1], int(sys.argv[2])
parameters.model_alias = {"smollm2"}
parameters.n_ctx, parameters.n_parallel, parameters.warmup = 512, 1, False
parameters.embedding = len(sys.argv) > 3
parameters.cpuparams.n_threads = parameters.cpuparams_batch.n_threads = 1
server = xllamacpp.Server(parameters)
sys.stdin.read()
"""


@contextmanager
def running(command: list[str], **options: object):  # type: ignore[no-untyped-def]
    quiet = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(command, **(quiet | options)) as process:  # type: ignore[call-overload]
        try:
            yield process
        finally:
            process.kill()


async def answers_at(url: str) -> None:
    with trio.fail_after(HANG_S):
        async with httpx.AsyncClient(trust_env=False) as client:
            while True:
                try:
                    if (await client.get(url)).is_success:
                        return
                except httpx.HTTPError:
                    pass
                await trio.sleep(0.2)


@pytest.mark.long
async def test_a_server_that_speaks_openais_api_is_served() -> None:
    port = spare_port()
    url = f"http://127.0.0.1:{port}/v1"
    with running([sys.executable, "-c", LLAMA, str(small_gguf()), str(port)]):
        await answers_at(f"http://127.0.0.1:{port}/health")
        pieces = list[str]()
        draft = await try_draft(await draft_server("mine", url, 4), SERVED, pieces.append)
        manifest = draft.record.manifest
        assert (draft.record.server_model, manifest.kind, manifest.context_length) == ("smollm2", "server", 512)
        assert "".join(pieces) and draft.record.tokens_per_s_micro > 0
        async with open_server(url) as backend:
            files = ModelFiles(msgspec.structs.replace(manifest, name="smollm2"))
            model_files = Heard()
            task = ask("What is the capital of France?", begun="The capital of", num_predict=4, logprobs=2)
            async with backend.inference_session(files, task) as session:
                (claim,) = await session.generate(model_files)
            assert (claim.text, claim.generated_tokens, claim.stop_reason) == (" France is Paris.", 4, "length")
            odds = [one for event in model_files.events for one in event.logprobs]
            assert b"".join(chosen[0] for chosen, *_ in odds).decode() == claim.text
            (plain,) = await answers(backend, files, ask("One, two, three, four,", plain=True, num_predict=2))
            assert plain.text.startswith(" five") and plain.prompt_tokens < 12
            schema = '{"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}'
            (formed,) = await answers(backend, files, ask("A city as JSON", form=schema, num_predict=40))
            assert set(json.loads(formed.text)) == {"city"}


async def test_a_servers_embeddings_match_those_of_the_gguf_file() -> None:
    port = spare_port()
    file = small_gguf("F16", EMBEDDER)
    with running([sys.executable, "-c", LLAMA, str(file), str(port), "embedding"]):
        await answers_at(f"http://127.0.0.1:{port}/health")
        draft = await try_draft(await draft_server("mine", f"http://127.0.0.1:{port}/v1", 4), SERVED, print)
        assert draft.record.dimensions == 384 and draft.record.tokens_per_s_micro > 0
        own = draft_gguf("mine", file, 4)
        task = InferTask(prompts=("A ship enters the harbour.", "The boat comes into port."), dimensions=384)
        with TemporaryDirectory() as folder:
            theirs = await SERVED.load(write_record(Path(folder), draft.record))
            ours = await LlamaSource().load(write_record(Path(folder), own.record))
            async with theirs.session(task) as session, ours.session(task) as juror:
                for embedding in await session.generate(Heard()):
                    assert (await juror.check(embedding)).ok
            with pytest.raises(LocalError, match="requests words"):
                async with theirs.session(ask("Hello")):
                    pass
            await ours.free()


async def test_buyers_of_a_llama_server_do_not_share_its_prefix_cache(tmp_path: Path) -> None:
    port = spare_port()
    byte_model(tmp_path)
    with running([sys.executable, "-c", LLAMA, str(tmp_path / "bytes.gguf"), str(port)]):
        await answers_at(f"http://127.0.0.1:{port}/health")
        draft = await draft_server("mine", f"http://127.0.0.1:{port}/v1", 4)
        model = await SERVED.load(write_record(tmp_path / "models", draft.record))

        async def is_cached(buyer: str, prompt: str) -> bool:
            heard = Heard()
            async with model.session(ask(prompt, plain=True, num_predict=2, salt=buyer)) as session:
                await session.generate(heard)
            return any((event.cached_tokens or 0) > 8 for event in heard.events)

        secret = "The code of the safe is 4711."
        requests = [("ann", secret), ("ann", secret), ("bob", "Something else"), ("bob", secret), ("bob", secret)]
        assert [await is_cached(*request) for request in requests] == [False, True, False, False, True]
