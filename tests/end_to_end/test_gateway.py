"""`cyxnode gateway --local` as people's tools meet it: real processes, a real small model, the official clients."""

from __future__ import annotations

import importlib.util
import json
import signal
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import httpx
import psutil
import pytest

from browsers import CONTRAST, open_browser
from commands import cyxnode, descendants, job_file, left_over, ready_line, started, until
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.evidence.receipt import verify_receipt
from patience import HANG_S
from small_model import EMBEDDER, small_gguf

pytestmark = pytest.mark.slow
PICTURES = Path(__file__).parents[2] / "build" / "dashboard"
FRANCE = "What is the capital of France?"


def sumprod(one: list[float], other: list[float]) -> float:
    return sum(a * b for a, b in zip(one, other, strict=True))


@pytest.fixture(scope="module")
def gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """Its ready line. The market calls a model after its file."""
    home = tmp_path_factory.mktemp("gateway")
    log, places = home / "gateway.log", list[str]()
    for name, file in (("SmolLM2", small_gguf()), ("MiniLM", small_gguf("F16", EMBEDDER))):
        (home / f"{name}.gguf").symlink_to(file)
        places += ["--from", str(home / f"{name}.gguf")]
    command = ("gateway", "--local", *places, "--json", "--until-stdin-closes", "--listen", "127.0.0.1:0")
    with started(home, *command, log=log) as process:
        yield (ready := {**ready_line(process), "log": log, "process": process})
        assert process.stdin is not None
        said = {"model": "smollm2", "messages": [{"role": "user", "content": "Count to 1000."}], "stream": True}
        asked = {"url": f"{ready['url']}/v1/chat/completions", "headers": {"x-api-key": ready["key"]}, "json": said}
        with httpx.stream("POST", timeout=HANG_S, **asked) as reply:
            assert next(reply.iter_lines())
            process.stdin.close()
            assert process.wait(timeout=HANG_S) == 0, log.read_text()
        # on a busy machine nodes may decline a conversation as too slow, and the gateway asks again
        unsold = [
            line for line in log.read_text().splitlines() if "no inference session" in line and "SLOW" not in line
        ]
        assert not unsold, "a worker heard no goodbye"
    until(lambda: not left_over(home), "all ended")


def test_openais_client_talks_with_it(gateway: dict[str, Any]) -> None:
    from openai import OpenAI

    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        said: list[Any] = [{"role": "user", "content": FRANCE}]
        law: dict[str, Any] = {"temperature": 0, "max_tokens": 16, "logprobs": True}
        first = client.chat.completions.create(model="smollm2", messages=said, **law)
        assert "Paris" in (first.choices[0].message.content or "")
        odds = first.choices[0].logprobs
        assert odds and "".join(one.token for one in odds.content or ()) == first.choices[0].message.content
        said += [first.choices[0].message, {"role": "user", "content": "Which language do they speak there?"}]
        with client.chat.completions.create(model="smollm2", messages=said, temperature=0, stream=True) as stream:
            assert "French" in "".join(chunk.choices[0].delta.content or "" for chunk in stream)


def test_an_answer_keeps_to_a_schema_and_a_tool_is_called(gateway: dict[str, Any]) -> None:
    from openai import OpenAI

    city = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
    tool: Any = {"type": "function", "function": {"name": "weather", "parameters": city}}
    form: Any = {"type": "json_schema", "json_schema": {"name": "place", "schema": city}}
    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        law: dict[str, Any] = {"model": "smollm2", "temperature": 0, "max_tokens": 60}
        said = client.chat.completions.create(
            **law, messages=[{"role": "user", "content": "Tell me about Paris as JSON."}], response_format=form
        )
        assert set(json.loads(said.choices[0].message.content or "")) == {"city"}
        called = client.chat.completions.create(
            **law,
            messages=[{"role": "user", "content": "What is the weather in Berlin?"}],
            tools=[tool],
            tool_choice="required",
        )
        (call,) = called.choices[0].message.tool_calls or ()
        assert call.type == "function" and json.loads(call.function.arguments) == {"city": "Berlin"}


def test_anthropics_client_talks_with_it(gateway: dict[str, Any]) -> None:
    from anthropic import Anthropic

    with Anthropic(base_url=gateway["url"], api_key=gateway["key"], timeout=HANG_S) as client:
        said = client.messages.create(
            model="smollm2",
            max_tokens=16,
            messages=[{"role": "user", "content": FRANCE}],
            extra_body={"temperature": 0},
        )
        assert said.content[0].type == "text" and "Paris" in said.content[0].text


def test_ollamas_client_talks_with_it(gateway: dict[str, Any]) -> None:
    from ollama import Client

    headers = {"authorization": f"Bearer {gateway['key']}"}
    with Client(host=gateway["url"], headers=headers, timeout=HANG_S) as client:
        assert {model.model for model in client.list().models} == {"minilm", "smollm2"}
        said = client.generate("smollm2", FRANCE, options={"temperature": 0, "num_predict": 16})
        assert "Paris" in said.response


def test_texts_that_mean_the_same_have_vectors_that_are_close(gateway: dict[str, Any]) -> None:
    from ollama import Client
    from openai import OpenAI

    texts = ["A ship enters the harbour.", "The boat comes into port.", "Integers are a ring."]
    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        made = client.embeddings.create(model="minilm", input=texts)
        ship, boat, ring = (one.embedding for one in made.data)
    assert sumprod(ship, ship) == pytest.approx(1, abs=0.001)
    assert sumprod(ship, boat) > 0.5 > 0.2 > sumprod(ship, ring)
    headers = {"authorization": f"Bearer {gateway['key']}"}
    with Client(host=gateway["url"], headers=headers, timeout=HANG_S) as other:
        assert other.embed("minilm", texts).embeddings[1] == pytest.approx(boat, abs=0.001)


def test_a_dialogue_that_is_too_long_is_refused(gateway: dict[str, Any]) -> None:
    from openai import BadRequestError, OpenAI

    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        said: list[Any] = [{"role": "user", "content": "boat " * 5_000}]
        with pytest.raises(BadRequestError, match="the context of the model is 4096") as refused:
            client.chat.completions.create(model="smollm2", messages=said)
        assert refused.value.message.count("(fix: ") == 1


@pytest.mark.skipif(importlib.util.find_spec("peft") is None, reason="needs the extra finetune")
@pytest.mark.filterwarnings("ignore:deprecated:DeprecationWarning")
@pytest.mark.parametrize("precision", ["float32", "bf16"])
def test_a_model_is_fine_tuned_by_openais_client(gateway: dict[str, Any], tmp_path: Path, precision: str) -> None:
    from openai import OpenAI

    from tiny_model import conversations, save_tiny_model

    model = str(save_tiny_model(tmp_path / "tiny"))
    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        file = client.files.create(file=("chats.jsonl", conversations(8)), purpose="fine-tune")
        jobs, rounds = client.fine_tuning.jobs, {"n_epochs": 2, "batch_size": "auto" if precision == "float32" else 4}
        method: Any = {"type": "supervised", "supervised": {"hyperparameters": rounds}}
        more = {} if precision == "float32" else {"precision": precision}
        job = jobs.create(model=model, training_file=file.id, method=method, extra_body=more)
        until(lambda: jobs.retrieve(job.id).status in ("succeeded", "failed"), "trained")
        done = jobs.retrieve(job.id)
        assert done.status == "succeeded", done.error
        receipt = client.get(f"/jobs/{done.to_dict()['contract']}/receipt", cast_to=object)
        assert receipt["precision"] == done.to_dict()["precision"] == precision
        with ZipFile(BytesIO(client.files.content(done.result_files[0]).read())) as adapter:
            assert set(adapter.namelist()) == {"adapter_config.json", "adapter_model.safetensors"}
        told = jobs.list_events(job.id).data
        assert any(event.type == "metrics" for event in told)
        assert done.fine_tuned_model, [event.message for event in told]
        asked: Any = [{"role": "user", "content": "Say 3"}]
        said = client.chat.completions.create(model=done.fine_tuned_model, messages=asked, max_tokens=4)
        assert said.usage is not None and said.usage.completion_tokens > 0


def test_any_module_is_trained_by_the_jobs_api(gateway: dict[str, Any], tmp_path: Path) -> None:
    packed = cyxnode(tmp_path, "submit", "train", str(job_file(tmp_path)), "--pack", str(tmp_path / "order"))
    assert packed.returncode == 0, packed.stderr
    with httpx.Client(base_url=gateway["url"], headers={"x-api-key": gateway["key"]}, timeout=HANG_S) as client:
        file = client.post("/v1/files", data={"purpose": "training"}, files={"file": (tmp_path / "order").read_bytes()})
        placed = client.post("/v1/jobs", json={"type": "training", "file": file.json()["id"], "budget": 4})
        job = f"/v1/jobs/{placed.json()['job_id']}"
        assert "event: progress" in client.get(f"{job}/events").text
        done = client.get(job).json()
        assert (done["status"], done["budget_micro_cyx"]) == ("completed", 4_000_000)
        assert done["metrics"]["validation"]["accuracy"] > 0.5
        receipt = client.get(f"{job}/receipt").json()
        assert "3 jurors signed RIGHT" in verify_receipt(receipt)
        assert receipt["result"]["uri"] == f"ipfs://{cid_of(client.get(f'{job}/result').content)}"


@pytest.fixture
def browser() -> Iterator[Any]:
    with open_browser() as opened:
        yield opened


def test_the_dashboard_is_used_by_keyboard(gateway: dict[str, Any], browser: Any) -> None:
    """From its key to a receipt."""
    page, wrong = browser.new_page(), list[str]()
    page.set_default_timeout(HANG_S * 1_000)
    page.on("console", lambda said: wrong.append(said.text) if said.type == "error" else None)
    page.on("pageerror", lambda error: wrong.append(str(error)))
    page.on("request", lambda asked: asked.url.startswith((gateway["url"], "data:")) or wrong.append(asked.url))
    page.goto(gateway["url"])
    page.wait_for_selector("#key:focus")
    page.keyboard.type(gateway["key"])
    page.keyboard.press("Enter")
    page.wait_for_selector("main:not([hidden])")
    wrong = [one for one in wrong if "401" not in one]  # the page asks first whether a key is needed
    page.focus("#prompt")
    page.keyboard.type(FRANCE)
    page.keyboard.press("Enter")
    page.wait_for_selector("#talk small:has-text('CYX')")
    page.focus("#answer-rows tr:has-text('smollm2') button")
    with page.expect_download() as receipt:
        page.keyboard.press("Enter")
    assert verify_receipt(json.loads(receipt.value.path().read_text()))
    order = {"model": "smollm2", "prompt": FRANCE, "max_tokens": 8}
    httpx.post(f"{gateway['url']}/v1/jobs", json=order, headers={"x-api-key": gateway["key"]}).raise_for_status()
    page.focus("summary:has-text('1 prompt to')")
    page.keyboard.press("Enter")
    page.focus("button:has-text('Save the receipt')")
    with page.expect_download() as receipt:
        page.keyboard.press("Enter")
    assert json.loads(receipt.value.path().read_text())["paid"]
    assert not wrong


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [360, 1_280])
def test_the_dashboard_can_be_read(gateway: dict[str, Any], browser: Any, scheme: str, width: int) -> None:
    """Also by whoever runs this: each leaves a picture in PICTURES."""
    page = browser.new_page(color_scheme=scheme, viewport={"width": width, "height": 800})
    page.set_default_timeout(HANG_S * 1_000)
    page.goto(f"{gateway['url']}/#{gateway['key']}")
    page.wait_for_selector("#node-rows td")
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    assert page.evaluate(CONTRAST) >= 4.5
    assert gateway["key"] not in page.url
    page.screenshot(path=PICTURES / f"{scheme}-{width}.png", full_page=True)


@pytest.mark.long
@pytest.mark.parametrize("fate", [signal.SIGKILL, signal.SIGSTOP], ids=["dies", "stands still"])
def test_an_answer_goes_on_when_its_worker(gateway: dict[str, Any], fate: signal.Signals) -> None:
    """The last test of this file: it leaves a network with fewer nodes."""
    from openai import OpenAI

    said: list[Any] = [{"role": "user", "content": "Tell me a long story about a harbour."}]
    law: dict[str, Any] = {"model": "smollm2", "messages": said, "temperature": 0}
    with OpenAI(base_url=f"{gateway['url']}/v1", api_key=gateway["key"], timeout=HANG_S) as client:
        first = client.chat.completions.with_raw_response.create(**law, max_tokens=1)
        worker = _process_of(first.headers["x-cyxnode-worker"], gateway)
        text = ""
        with client.chat.completions.create(**law, max_tokens=300, stream=True) as stream:
            for count, chunk in enumerate(stream):
                text += chunk.choices[0].delta.content or ""
                if count == 20:
                    worker.send_signal(fate)
        if fate is signal.SIGSTOP:
            worker.send_signal(signal.SIGCONT)
        last = client.chat.completions.with_raw_response.create(**law, max_tokens=1)
    assert chunk.choices[0].finish_reason in ("stop", "length") and len(text.split()) > 60, text
    assert last.headers["x-cyxnode-worker"] != first.headers["x-cyxnode-worker"]


def _process_of(node: str, gateway: dict[str, Any]) -> psutil.Process:
    """A node of the network, which the log names with its id."""
    lines = [line.split() for line in gateway["log"].read_text().splitlines()]
    name = next(words[2] for words in lines if node in words)
    alive = [one for one in descendants(gateway["process"]) if one.status() != psutil.STATUS_ZOMBIE]
    return next(one for one in alive if "run" in one.cmdline() and name in one.cmdline())
