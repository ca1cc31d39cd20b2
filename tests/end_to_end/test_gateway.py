"""Tests `cyxnode gateway --local` with real processes, a small real model, official clients and coding tools."""

from __future__ import annotations

import importlib.util
import json
import math
import re
import signal
from collections.abc import Callable, Iterator
from io import BytesIO
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import httpx
import psutil
import pytest

from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.evidence.receipt import verify_receipt
from support.gateway.browsers import CONTRAST, FITS_WIDTH, open_browser
from support.harness.patience import HANG_S
from support.models.small_model import EMBEDDER, small_gguf
from support.processes.commands import in_process, job_file, left_over, ready_line, started, until
from support.processes.gates import Gate, Gates
from support.programs import coding_tools
from support.programs.node_packages import assert_no_registry
from support.serving.model_server import CONTEXT, MODEL, model_server

pytestmark = pytest.mark.long
PICTURES = Path(__file__).parents[2] / "build" / "dashboard"
FRANCE = "What is the capital of France?"
SECTIONS = {
    "/group/members": ".group-member",
    "/group/balances": "th:has-text('Escrow')",
    "/group/network": "th:has-text('CYX per hour')",
    "/runs?tab=jobs": "main :is(.runs-name, .ui-empty)",
    "/chat": ".chat-composer",
}
"""Fragments of the page, each with something that it must show."""


def sumprod(one: list[float], other: list[float]) -> float:
    return sum(a * b for a, b in zip(one, other, strict=True))


@pytest.fixture(scope="module")
def scripted_server() -> Iterator[str]:
    """Yield the URL of a server with the model for coding tools."""
    with model_server(coding_tools.call_a_shell) as url:
        yield url


@pytest.fixture(scope="module")
def gateway(scripted_server: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """Start a gateway and yield its ready line. Each real model is named after its file."""
    home = tmp_path_factory.mktemp("gateway")
    log = home / "gateway.log"
    places = ["--from", scripted_server]
    for name, file in (("SmolLM2", small_gguf()), ("MiniLM", small_gguf("F16", EMBEDDER))):
        (home / f"{name}.gguf").symlink_to(file)
        places += ["--from", str(home / f"{name}.gguf")]
    command = ("gateway", "--local", *places, "--json", "--until-stdin-closes", "--listen", "127.0.0.1:0")
    gates = Gates(home)
    with gates.installed(), started(home, *command, log=log) as process:
        yield (ready := {**ready_line(process), "log": log, "process": process, "gates": gates})
        assert process.stdin is not None
        body = {"model": "smollm2", "messages": [{"role": "user", "content": "Count to 1000."}], "stream": True}
        request_options = {
            "url": f"{ready['url']}/v1/chat/completions",
            "headers": {"x-api-key": ready["key"]},
            "json": body,
        }
        with httpx.stream("POST", timeout=HANG_S, **request_options) as reply:
            assert next(reply.iter_lines())
            earlier_bytes = log.stat().st_size  # A failed purchase has the same warning, and is repeated.
            process.stdin.close()
            assert process.wait(timeout=HANG_S) == 0, log.read_text()
        assert b"no inference session" not in log.read_bytes()[earlier_bytes:], "a worker heard no goodbye"
    until(lambda: not left_over(home), "all ended")


def test_the_openai_client_holds_a_conversation(gateway: dict[str, Any]) -> None:
    from openai import OpenAI

    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        messages: list[Any] = [{"role": "user", "content": FRANCE}]
        options: dict[str, Any] = {"temperature": 0, "max_tokens": 16, "logprobs": True}
        first = client.chat.completions.create(model="smollm2", messages=messages, **options)
        assert "Paris" in (first.choices[0].message.content or "")
        odds = first.choices[0].logprobs
        assert odds and "".join(one.token for one in odds.content or ()) == first.choices[0].message.content
        messages += [first.choices[0].message, {"role": "user", "content": "Which language do they speak there?"}]
        with client.chat.completions.create(model="smollm2", messages=messages, temperature=0, stream=True) as stream:
            assert "French" in "".join(chunk.choices[0].delta.content or "" for chunk in stream)


def test_structured_output_and_a_required_tool_call_work(gateway: dict[str, Any]) -> None:
    from openai import OpenAI

    city = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
    tool: Any = {"type": "function", "function": {"name": "weather", "parameters": city}}
    form: Any = {"type": "json_schema", "json_schema": {"name": "place", "schema": city}}
    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        options: dict[str, Any] = {"model": "smollm2", "temperature": 0, "max_tokens": 60}
        completion = client.chat.completions.create(
            **options, messages=[{"role": "user", "content": "Tell me about Paris as JSON."}], response_format=form
        )
        assert set(json.loads(completion.choices[0].message.content or "")) == {"city"}
        called = client.chat.completions.create(
            **options,
            messages=[{"role": "user", "content": "What is the weather in Berlin?"}],
            tools=[tool],
            tool_choice="required",
        )
        (call,) = called.choices[0].message.tool_calls or ()
        assert call.type == "function" and json.loads(call.function.arguments) == {"city": "Berlin"}


def test_the_anthropic_client_gets_a_response(gateway: dict[str, Any]) -> None:
    from anthropic import Anthropic

    with Anthropic(base_url=gateway["url"], api_key=gateway["key"], timeout=HANG_S) as client:
        response = client.messages.create(
            model="smollm2",
            max_tokens=16,
            messages=[{"role": "user", "content": FRANCE}],
            extra_body={"temperature": 0},
        )
        assert response.content[0].type == "text" and "Paris" in response.content[0].text


def test_the_ollama_client_lists_models_and_generates(gateway: dict[str, Any]) -> None:
    from ollama import Client

    headers = {"authorization": f"Bearer {gateway['key']}"}
    with Client(host=gateway["url"], headers=headers, timeout=HANG_S) as client:
        assert {model.model for model in client.list().models} == {"minilm", "smollm2", MODEL}
        response = client.generate("smollm2", FRANCE, options={"temperature": 0, "num_predict": 16})
        assert "Paris" in response.response


def test_similar_texts_have_similar_embeddings(gateway: dict[str, Any]) -> None:
    from ollama import Client
    from openai import OpenAI

    texts = ["A ship enters the harbour.", "The boat comes into port.", "Integers are a ring."]
    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        response = client.embeddings.create(model="minilm", input=texts)
        ship, boat, ring = (one.embedding for one in response.data)
    assert sumprod(ship, ship) == pytest.approx(1, abs=0.001)
    assert sumprod(ship, boat) > 0.5 > 0.2 > sumprod(ship, ring)
    headers = {"authorization": f"Bearer {gateway['key']}"}
    with Client(host=gateway["url"], headers=headers, timeout=HANG_S) as other:
        assert other.embed("minilm", texts).embeddings[1] == pytest.approx(boat, abs=0.001)


def test_a_dialogue_that_is_too_long_is_refused(gateway: dict[str, Any]) -> None:
    from openai import BadRequestError, OpenAI

    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        messages: list[Any] = [{"role": "user", "content": "boat " * 9_000}]
        with pytest.raises(BadRequestError, match="the context of the model is 8192") as refused:
            client.chat.completions.create(model="smollm2", messages=messages)
        assert refused.value.message.count("(fix: ") == 1


def test_a_model_has_the_context_length_that_its_server_reports(gateway: dict[str, Any]) -> None:
    response = httpx.get(f"{gateway['url']}/v1/models/{MODEL}", headers={"x-api-key": gateway["key"]}, timeout=HANG_S)
    assert response.json()["context_window"] == CONTEXT


@pytest.mark.soak
@pytest.mark.parametrize("ask", [coding_tools.ask_claude_code, coding_tools.ask_codex, coding_tools.ask_opencode])
def test_a_coding_tool_completes_a_tool_call(gateway: dict[str, Any], ask: Callable[..., str], tmp_path: Path) -> None:
    assert f"It says {coding_tools.WORD}." in ask(gateway["url"], gateway["key"], tmp_path)


def test_the_lock_file_of_the_coding_tools_names_no_registry() -> None:
    assert_no_registry(coding_tools.PACKAGES)


@pytest.mark.skipif(importlib.util.find_spec("peft") is None, reason="needs the extra finetune")
@pytest.mark.filterwarnings("ignore:deprecated:DeprecationWarning", "ignore:.torch.jit.script_method")
def test_a_model_is_fine_tuned_and_improved_by_dpo_by_openais_client(gateway: dict[str, Any], tmp_path: Path) -> None:
    import torch
    from openai import OpenAI
    from openai.types.fine_tuning.jobs import FineTuningJobCheckpoint
    from peft import PeftModel
    from safetensors.torch import load_file
    from transformers import AutoModelForCausalLM

    from cyxnode.prepare.jobs.job import load_named
    from support.models.tiny_model import conversations, save_tiny_model

    base = str(save_tiny_model(tmp_path / "tiny"))
    messages = [{"role": "user", "content": "Say 3"}]
    held_out = {"prompt": "Say 1", "completion": 20 * "x"}  # its loss is lowest after step 4
    batch = {name: torch.tensor(one) for name, one in load_named([held_out], tokenizer=base).items()}
    answers = {"preferred_output": "3", "non_preferred_output": "none"}
    pair = {"input": {"messages": messages}} | {k: [{"role": "assistant", "content": v}] for k, v in answers.items()}
    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        jobs = client.fine_tuning.jobs

        def upload(content: bytes) -> str:
            return client.files.create(file=("data.jsonl", content), purpose="fine-tune").id

        def tuned(precision: str, **request: Any) -> Any:
            job = jobs.create(**request)
            until(lambda: jobs.retrieve(job.id).status in ("succeeded", "failed"), "trained")
            done = jobs.retrieve(job.id)
            diagnostics = jobs.list_events(job.id, limit=100).data
            assert done.status == "succeeded", done.error
            receipt: Any = client.get(f"/jobs/{done.to_dict()['contract']}/receipt", cast_to=object)
            assert receipt["precision"] == done.to_dict()["precision"] == precision
            assert any(event.type == "metrics" for event in diagnostics)
            assert done.fine_tuned_model, [event.message for event in diagnostics]
            return done

        def loss_of(file: str) -> float:
            with ZipFile(BytesIO(client.files.content(file).read())) as adapter:
                assert {"adapter_model.safetensors", "tokenizer.json", "run.toml"} <= set(adapter.namelist())
                adapter.extractall(tmp_path / file)
            model = PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(base), tmp_path / file)
            return float(model(**batch).loss.item())

        settings = {"n_epochs": 7, "batch_size": "auto", "learning_rate_multiplier": 250}
        first = tuned(
            "float32",
            model=base,
            seed=0,
            training_file=upload(conversations(4)),
            validation_file=upload(json.dumps(held_out).encode()),
            method={"type": "supervised", "supervised": {"hyperparameters": settings}},
            extra_body={"eval_steps": 1, "save_steps": 2, "best": True, "run_name": "first"},
        )
        saved = {one.step_number: one for one in jobs.checkpoints.list(first.id, limit=3)}
        assert list(saved) == [7, 6, 4, 2] and all(FineTuningJobCheckpoint(**one.to_dict()) for one in saved.values())
        losses = {step: loss_of(one.to_dict()["result_file"]) for step, one in saved.items()}
        assert {step: one.metrics.full_valid_loss for step, one in saved.items()} == pytest.approx(losses, abs=1e-4)
        assert first.best_step == min(losses, key=losses.__getitem__) != 7
        assert loss_of(first.result_files[0]) == losses[first.best_step]

        second = tuned(
            "bf16",
            model=saved[6].fine_tuned_model_checkpoint,
            training_file=upload(json.dumps(pair).encode()),
            method={"type": "dpo", "dpo": {"hyperparameters": {"n_epochs": 2, "batch_size": 1}}},
            extra_body={"precision": "bf16"},
        )
        (last,) = jobs.checkpoints.list(second.id)
        assert last.step_number == 2 and last.metrics.train_loss == pytest.approx(math.log(2), abs=0.05)
        assert loss_of(second.result_files[0]) != losses[6]
        files = saved[6].to_dict()["result_file"], second.result_files[0]
        start, end = (load_file(tmp_path / file / "adapter_model.safetensors") for file in files)
        torch.testing.assert_close(end, start, atol=1e-4, rtol=0)  # two steps at DPO's default rate
        assert second.fine_tuned_model.startswith("ft:tiny:cyxnode:")
        completion = client.chat.completions.create(model=second.fine_tuned_model, messages=messages, max_tokens=4)
        assert completion.usage is not None and completion.usage.completion_tokens > 0


def test_any_module_is_trained_by_the_jobs_api(gateway: dict[str, Any], tmp_path: Path) -> None:
    order = str(job_file(tmp_path, epochs="2"))
    packed = in_process(tmp_path, "submit", "train", order, "--pack", str(tmp_path / "order"))
    assert packed.returncode == 0, packed.stderr
    with httpx.Client(base_url=gateway["url"], headers={"x-api-key": gateway["key"]}, timeout=HANG_S) as client:
        file = client.post("/v1/files", data={"purpose": "training"}, files={"file": (tmp_path / "order").read_bytes()})
        submission = client.post("/v1/jobs", json={"type": "training", "file": file.json()["id"], "budget": 4})
        job = f"/v1/jobs/{submission.json()['job_id']}"
        assert "event: progress" in client.get(f"{job}/events").text
        done = client.get(job).json()
        assert (done["status"], done["budget_micro_cyx"]) == ("completed", 4_000_000)
        assert done["metrics"]["validation"]["accuracy"] > 0.5
        receipt = client.get(f"{job}/receipt").json()
        assert any("1 juror signed their approval" in line for line in verify_receipt(receipt))
        assert receipt["result"]["uri"] == f"ipfs://{cid_of(client.get(f'{job}/result').content)}"


@pytest.fixture
def browser() -> Iterator[Any]:
    with open_browser() as opened:
        yield opened


def test_the_dashboard_is_used_by_keyboard(gateway: dict[str, Any], browser: Any) -> None:
    """The path leads from entering the API key to downloading a receipt."""
    page = browser.new_page()
    errors = list[str]()
    page.set_default_timeout(HANG_S * 1_000)
    page.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("request", lambda request: request.url.startswith((gateway["url"], "data:")) or errors.append(request.url))
    page.goto(f"{gateway['url']}/#/chat?model=smollm2")
    page.wait_for_selector("input[type=password]:focus")
    page.keyboard.type(gateway["key"])
    page.keyboard.press("Enter")
    page.wait_for_url("**/#/chat")  # The screen has selected the model.
    page.get_by_label("Message").focus()
    page.keyboard.type(FRANCE)
    page.keyboard.press("Enter")
    page.wait_for_selector(".chat-reply:not([data-state=active]) .chat-cost:has-text('CYX')")
    page.get_by_role("link", name="Group", exact=True).press("Enter")
    page.get_by_role("tab", name="Overview").press("ArrowLeft")
    page.focus("tr:has-text('smollm2') button")
    with page.expect_download() as receipt:
        page.keyboard.press("Enter")
    assert verify_receipt(json.loads(receipt.value.path().read_text()))
    order = {"model": "smollm2", "prompt": FRANCE, "max_tokens": 8}
    headers = {"x-api-key": gateway["key"]}
    httpx.post(f"{gateway['url']}/v1/jobs", json=order, headers=headers, timeout=HANG_S).raise_for_status()
    page.goto(f"{gateway['url']}/#/runs?tab=jobs")
    page.focus(".runs-name:has-text('1 prompt to')")
    page.keyboard.press("Enter")
    page.focus("button:has-text('Receipt')")
    with page.expect_download() as receipt:
        page.keyboard.press("Enter")
    assert json.loads(receipt.value.path().read_text())["paid"]
    assert not errors


@pytest.mark.parametrize(
    ("scheme", "width"),
    [
        ("light", 360),
        ("dark", 1_280),
        pytest.param("light", 1_280, marks=pytest.mark.soak),
        pytest.param("dark", 360, marks=pytest.mark.soak),
    ],
)
def test_the_dashboard_fits_the_window_and_has_enough_contrast(
    gateway: dict[str, Any], browser: Any, scheme: str, width: int
) -> None:
    """Each case also saves a screenshot in PICTURES for manual review."""
    page = browser.new_page(color_scheme=scheme, viewport={"width": width, "height": 800}, reduced_motion="reduce")
    page.set_default_timeout(HANG_S * 1_000)
    page.goto(f"{gateway['url']}/#{gateway['key']}")
    page.get_by_role("link", name="Group", exact=True).wait_for()
    assert gateway["key"] not in page.url
    for fragment, content in SECTIONS.items():
        page.goto(f"{gateway['url']}/#{fragment}")
        page.wait_for_selector(content)
        assert page.evaluate(FITS_WIDTH), fragment
        assert page.evaluate(CONTRAST) >= 4.5, fragment
        page.screenshot(path=PICTURES / f"{re.split(r'[/=]', fragment)[-1]}-{scheme}-{width}.png")


@pytest.mark.parametrize(
    "fate", [pytest.param(signal.SIGSTOP, marks=pytest.mark.soak), signal.SIGKILL], ids=["stands still", "dies"]
)
def test_a_response_fails_over_when_its_worker(gateway: dict[str, Any], fate: signal.Signals) -> None:
    """The last test of this file: it leaves a network with fewer nodes."""
    from openai import OpenAI

    messages: list[Any] = [{"role": "user", "content": "Tell me a long story about a harbour."}]
    options: dict[str, Any] = {"model": "smollm2", "messages": messages, "temperature": 0}
    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        gates = gateway["gates"]
        text = ""
        with gates.closed(Gate.TOKEN), client.chat.completions.create(**options, max_tokens=128, stream=True) as stream:
            for chunk in stream:
                text += chunk.choices[0].delta.content or ""
                if len(text.split()) >= 5 and gates.is_closed(Gate.TOKEN):
                    worker = psutil.Process(until(lambda: gates.held_pids(Gate.TOKEN), "the worker is held")[0])
                    worker.send_signal(fate)
                    gates.open(Gate.TOKEN)
        if fate is signal.SIGSTOP:
            worker.send_signal(signal.SIGCONT)
        last = client.chat.completions.with_raw_response.create(**options, max_tokens=1)
    assert chunk.choices[0].finish_reason in ("stop", "length") and len(text.split()) > 60, text
    assert _process_of(last.headers["x-cyxnode-worker"], gateway) != worker


def _process_of(node: str, gateway: dict[str, Any]) -> psutil.Process:
    """Return the process of the node with this id, whose name is looked up in the log."""
    lines = [line.split() for line in gateway["log"].read_text().splitlines()]
    name = next(words[2] for words in lines if node in words)
    children = psutil.Process(gateway["process"].pid).children()  # Their own children come and go.
    alive = [one for one in children if one.status() != psutil.STATUS_ZOMBIE]
    return next(one for one in alive if "run" in one.cmdline() and name in one.cmdline())
