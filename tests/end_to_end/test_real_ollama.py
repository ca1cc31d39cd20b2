"""The real Ollama, offline and on loopback: behind a node, and as a client of the gateway."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

import cyxnode
from cyxnode.extensions.serving.models.kinds.ollama import OllamaSource, draft_ollama
from cyxnode.extensions.serving.models.kinds.server import ServerSource, draft_server
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.extensions.serving.models.registry import ModelRegistry, open_registry
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import Generated, InferTask, Penalties, Turn
from support.harness.patience import HANG_S
from support.models.inference_models import Heard
from support.models.small_model import EMBEDDER, small_gguf
from support.processes.commands import in_process, left_over, ready_line, started, until
from support.programs.ollama_server import ollama_server, run_ollama

pytestmark = pytest.mark.long
CONTEXT = 64
FRANCE = "Capital of France?"


@pytest.fixture(scope="module")
def ollama(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a server that has `smol:latest` and `mini:latest`, made from local files."""
    home = tmp_path_factory.mktemp("ollama")
    files = {"smol": small_gguf(), "mini": small_gguf("F16", EMBEDDER)}
    # Ollama sometimes loses a slot when a client closes a stream early, and by default it has only one.
    with ollama_server(home, OLLAMA_CONTEXT_LENGTH=str(CONTEXT), OLLAMA_NUM_PARALLEL="4") as url:
        for name, file in files.items():
            (home / "Modelfile").write_text(f"FROM {file}\nPARAMETER num_thread 1\n")
            run_ollama(home, url, "create", name, "-f", str(home / "Modelfile"))
        yield url


@asynccontextmanager
async def registry_with(folder: Path, url: str, way: str, model: str = "smol:latest") -> AsyncIterator[ModelRegistry]:
    """Return a registry as `models add --ollama URL` or `--from URL/v1` would leave it."""
    if way == "native":
        draft = await draft_ollama(model, url, model, context=CONTEXT)
    else:
        draft = await draft_server(model, f"{url}/v1")
    write_record(folder, draft.record)
    async with open_registry([folder], {"ollama": OllamaSource(), "server": ServerSource()}, budget=1) as registry:
        yield registry


async def answer(registry: ModelRegistry, prompt: str, collector: Heard | None = None, **fields: Any) -> Generated:
    task = InferTask(prompts=(prompt,), **({"num_predict": 4} | fields))
    async with registry.session(registry.offers()[0].model, task) as session:
        (generated,) = await session.generate(collector or Heard())
    return generated


@pytest.mark.parametrize("way", ["native", "v1"])
async def test_request_options_are_passed_to_ollama(ollama: str, way: str, tmp_path: Path) -> None:
    async with registry_with(tmp_path, ollama, way) as registry:
        greedy = await answer(registry, FRANCE, collector := Heard(), logprobs=1)
        assert greedy.text == "The capital of France"
        assert b"".join(odds[0][0] for event in collector.events for odds in event.logprobs) == greedy.text.encode()
        for only_the_likeliest in ({"top_k": 1}, {"min_p_ppm": 1_000_000}, {"top_p_ppm": 1}):
            hot = await answer(registry, FRANCE, temperature_micro=2_000_000, seed=2, **only_the_likeliest)
            assert hot.text == greedy.text
        continuation = await answer(registry, FRANCE, begun="The capital of", num_predict=3, thinking=False)
        assert (continuation.text, continuation.prompt_tokens) == (" France is Paris", greedy.prompt_tokens + 3)
        plain = await answer(registry, "one, two, three,", plain=True)
        assert plain.text.startswith(" four") and plain.prompt_tokens == 6
        repeated = await answer(registry, "1 1 1 1 1", plain=True)
        varied = await answer(registry, "1 1 1 1 1", plain=True, penalties=Penalties(frequency_micro=2_000_000))
        assert repeated.text == " 1 1" != varied.text
        formed = await answer(registry, FRANCE, form='{"enum": ["Paris", "Rome"]}', num_predict=8)
        assert json.loads(formed.text) in ("Paris", "Rome")


@pytest.mark.parametrize("way", ["native", "v1"])
async def test_nothing_is_cut_to_fit_the_context(ollama: str, way: str, tmp_path: Path) -> None:
    long = " word" * 2 * CONTEXT
    history = (Turn("user", long), Turn("assistant", "Fine."))
    async with registry_with(tmp_path, ollama, way) as registry:
        for prompt, fields in ((long, {}), (long, {"plain": True}), ("Hi", {"turns": history}), (long, {"begun": "A"})):
            with pytest.raises(LocalError, match="context length"):
                await answer(registry, prompt, **fields)
        full = await answer(registry, " ".join(map(str, range(10, 30))), plain=True, num_predict=20)
        assert full.stop_reason == "context" and full.prompt_tokens + full.generated_tokens <= CONTEXT + 1


async def test_ollamas_repeat_limit_cuts_a_response_off(ollama: str, tmp_path: Path) -> None:
    async with registry_with(tmp_path, ollama, "native") as registry:
        zeros = await answer(registry, "1" + "0" * 15, plain=True, num_predict=40)
    assert (zeros.text, zeros.generated_tokens, zeros.stop_reason) == ("0" * 31, 31, "context")


async def test_a_text_is_cut_for_an_embedding_only_on_request(ollama: str, tmp_path: Path) -> None:
    async with registry_with(tmp_path, ollama, "v1", "mini:latest") as registry:
        httpx.post(f"{ollama}/api/embed", json={"model": "mini", "keep_alive": 0}, trust_env=False, timeout=HANG_S)  # noqa: ASYNC210
        assert (await answer(registry, "A ship.", dimensions=384, cut=True)).stop_reason == "end"
        assert (await answer(registry, " word" * 600, dimensions=384, cut=True)).stop_reason == "context"
        with pytest.raises(LocalError, match="context length"):
            await answer(registry, " word" * 600, dimensions=384)


async def test_a_pause_unloads_the_model(ollama: str, tmp_path: Path) -> None:
    async with registry_with(tmp_path, ollama, "native") as registry:
        await answer(registry, FRANCE)
        assert "smol" in run_ollama(tmp_path, ollama, "ps")
        registry.set_paused(True)
        await registry.unload_idle()
        until(lambda: "smol" not in run_ollama(tmp_path, ollama, "ps"), "the model is unloaded")


def check_jobs(home: Path, rpc: str, gateway: httpx.Client, capsys) -> None:
    """Buy a job over HTTP, from the command line and from Python."""
    job = gateway.post("/v1/jobs", json={"model": "smol", "prompt": FRANCE, "max_tokens": 4}).json()["job_id"]
    assert gateway.get(f"/v1/jobs/{job}/receipt").json()["verification"] == "not verified"
    assert gateway.get(f"/v1/jobs/{job}").json()["result"][0]["text"] == "The capital of France"

    command = ("submit", "infer", "--model", "smol", "--prompt", FRANCE, "--num-predict", "4", "--temperature", "0")
    command += ("--rpc", rpc)
    submission = in_process(home, *command, "--faucet", "--json")
    assert submission.returncode == 0 and "not verified" in submission.stderr, submission.stderr
    summary = json.loads(submission.stdout)
    assert summary["results"][0]["text"] == "The capital of France" and summary["cost_micro_cyx"] > 0
    check = json.loads(in_process(home, "receipt", "verify", summary["receipt"], "--rpc", rpc, "--json").stdout)
    assert check["result_checked"] and check["verification"]["verdict"] == "not verified"
    assert "detach: is not possible" in in_process(home, *command, "--detach").stderr

    with cyxnode.Client(home=home, rpc=rpc) as client:
        with pytest.raises(LocalError, match="jurors cannot verify it"):
            cyxnode.infer("smol", FRANCE, min_jurors=1, client=client)
        result = cyxnode.infer("smol", FRANCE, max_tokens=4, client=client)
    assert "note: this job is not verified" in capsys.readouterr().err
    assert result.answers[0]["text"] == "The capital of France"


def test_ollamas_command_uses_a_gateway_whose_nodes_use_ollama(ollama: str, tmp_path: Path, capsys) -> None:
    options = ("--from", f"{ollama}/v1", "--no-key", "--json", "--until-stdin-closes", "--listen", "127.0.0.1:0")
    with started(tmp_path, "gateway", "--local", *options, log=tmp_path / "gateway.log") as process:
        url = ready_line(process)["url"]
        run_ollama(tmp_path, ollama, "stop", "smol")
        assert "smol:latest" in run_ollama(tmp_path, url, "list")
        model_details = run_ollama(tmp_path, url, "show", "smol").split()
        assert {"completion", "tools", "4096"} <= set(model_details)
        with httpx.Client(base_url=url, timeout=HANG_S, trust_env=False) as client:

            def chat(content: str) -> httpx.Response:
                body = {"model": "smol:latest", "messages": [{"role": "user", "content": content}], "max_tokens": 1}
                return client.post("/v1/chat/completions", content=json.dumps(body))

            (network_home,) = tmp_path.glob("local-homes/*/")
            rpc = re.search(r"chain +(http://\S+)", (tmp_path / "gateway.log").read_text())[1]
            check_jobs(network_home, rpc, client, capsys)
            assert chat("Hi \ud83d").status_code == 200
            assert chat(" word" * 2 * CONTEXT).json()["error"]["code"] == "context_length_exceeded"
        assert run_ollama(tmp_path, url, "run", "smol", "--think=false", "--format", "json", FRANCE).startswith("{")
        until(lambda: "smol" in run_ollama(tmp_path, url, "ps"), "the model is listed as loaded")
        (running,) = (line for line in run_ollama(tmp_path, url, "ps").splitlines() if line.startswith("smol"))
        assert " 4096 " in running and "from now" in running
        assert process.stdin is not None
        process.stdin.close()
        assert process.wait(timeout=HANG_S) == 0
    until(lambda: not left_over(tmp_path), "all ended")
