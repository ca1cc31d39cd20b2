"""`eval_of_transformers` and `eval_of_server`: `cyxnode eval` on 100 prompts, against doing the same by hand.

A node with two threads trains a LoRA of SmolLM2-135M for ten steps. Each run then draws 100 new tickets of 20 words in
three classes, so that no response is stored. Our time is that of the whole command, which joins the network, waits for
its turn, and buys 200 responses of at most 8 tokens. Both references get the messages that the command has sent,
including the class names for the base model.

transformers runs as a whole process on two threads, and calls `generate` in batches of 25, in float32. llama.cpp's
server has the node's Q8_0 weights, its converted adapter and its eight slots. It is already loaded, gets eight requests
at a time, and holds the base model to the same choices.

Each figure is the median of the ratios of three runs. The node has loaded the adapter in a first command, which is
reported as `first_eval_s`.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from statistics import median
from typing import Any

import httpx

from cyxnode.client.requester.job_index import open_job_index
from cyxnode.extensions.serving.backends.llama_cpp.options import SEQUENCES_MAX
from cyxnode.extensions.serving.buyer.evaluation.comparing import plan_evaluation
from cyxnode.extensions.serving.buyer.evaluation.evaluate import eval_settings
from cyxnode.protocol.chat_messages import chat_fields
from support.models.small_model import REPOSITORY, small_gguf
from support.processes.commands import cyxnode, processes, ready_line

PROMPTS = 100
MAX_TOKENS = 8
THREADS = 2
CLASSES = ("cards", "fees", "loans")
COLUMNS = "text=prompt,label=answer"
UNTIL_EXIT = "--until-stdin-closes"
WORDS = sorted(
    word for word in set((Path(__file__).parents[2] / "docs/guides/trust.md").read_text().split()) if word.isalpha()
)
TRANSFORMERS_PROGRAM = f"""
import json, sys, torch
from peft import PeftModel
from transformers import AutoModelForCausalLM, AutoTokenizer
torch.set_num_threads({THREADS})
tokenizer = AutoTokenizer.from_pretrained({REPOSITORY!r}, padding_side="left")
model = AutoModelForCausalLM.from_pretrained({REPOSITORY!r}, dtype=torch.float32)
model = PeftModel.from_pretrained(model, sys.argv[1])
def ask(bodies):
    for start in range(0, len(bodies), 25):
        chats = [body["messages"] for body in bodies[start : start + 25]]
        options = dict(add_generation_prompt=True, padding=True, return_tensors="pt", return_dict=True)
        batch = tokenizer.apply_chat_template(chats, **options)
        tokenizer.batch_decode(model.generate(**batch, max_new_tokens={MAX_TOKENS}, do_sample=False))
tuned, base = json.load(sys.stdin)
ask(tuned)
with model.disable_adapter():
    ask(base)
"""
Bodies = list[list[dict[str, Any]]]  # The requests for the adapter, and those for its base.
OpenServer = Callable[[Path, int, int, Path], AbstractContextManager[httpx.Client]]


def measure(quick: bool, open_server: OpenServer) -> dict[str, Any]:
    """Return both ratios and their seconds. `open_server` takes a model, its slots, its threads and an adapter."""
    tickets = random.Random(1)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        buyer = folder / "buyer"
        buyer.mkdir()
        start = stack.enter_context(processes(folder / "provider"))
        invite = str(folder / "invite")
        addresses = ("--listen", "127.0.0.1", "--host", "127.0.0.1", "--rpc-port", "0", "--peer-port", "0")
        ready_line(start("network", "network", "create", "--name", "bench", *addresses, "--out", invite, UNTIL_EXIT))
        options = ("--no-mdns", "--listen", "127.0.0.1:0", "--device", "cpu", "--threads", str(THREADS))
        ready_line(start("node", "up", "--yes", "--skip-checks", *options, UNTIL_EXIT))
        adapter = str(folder / "adapter")
        training = ("--columns", COLUMNS, "--max-steps", "10", "--output", adapter, "--invite", invite)
        _run(buyer, "finetune", REPOSITORY, _write_tickets(folder / "train.csv", tickets), *training)
        first_eval_s = _eval_s(buyer, adapter, _write_tickets(folder / "test.csv", tickets))
        converted_adapter = next(filter(_is_gguf_adapter, (folder / "provider").rglob("*")))
        server = stack.enter_context(open_server(small_gguf(), SEQUENCES_MAX, THREADS, converted_adapter))
        _server_s(server, [bodies[:SEQUENCES_MAX] for bodies in _bodies(buyer, adapter, str(folder / "test.csv"))])
        runs = []
        for _ in range(1 if quick else 3):
            data = _write_tickets(folder / "test.csv", tickets)
            bodies = _bodies(buyer, adapter, data)
            runs.append((_eval_s(buyer, adapter, data), _server_s(server, bodies), _transformers_s(adapter, bodies)))
    return {
        "eval_of_server": median(eval_s / server_s for eval_s, server_s, _ in runs),
        "eval_of_transformers": median(eval_s / transformers_s for eval_s, _, transformers_s in runs),
        **dict(
            zip(("eval_s", "server_eval_s", "transformers_eval_s"), map(median, zip(*runs, strict=True)), strict=True)
        ),
        "first_eval_s": first_eval_s,
    }


def _write_tickets(path: Path, tickets: random.Random) -> str:
    rows = (f"{' '.join(tickets.choices(WORDS, k=20))},{tickets.choice(CLASSES)}\n" for _ in range(PROMPTS))
    path.write_text("text,label\n" + "".join(rows))
    return str(path)


def _bodies(home: Path, adapter: str, data: str) -> Bodies:
    """Return the tasks of the command as requests to llama.cpp's server."""
    with open_job_index(home, "requester") as job_index:
        plan = plan_evaluation(job_index, [adapter], data, eval_settings(max_tokens=MAX_TOKENS))
    return [
        [
            chat_fields(task, 0)
            | {"max_tokens": task.num_predict, "temperature": 0, "lora": [{"id": 0, "scale": scale}]}
            | ({"json_schema": json.loads(task.form)} if task.form else {})
            for task in tasks
        ]
        for scale, tasks in zip((1, 0), plan.evaluator.tasks(plan.runs[0].subject), strict=True)
    ]


def _eval_s(home: Path, adapter: str, data: str) -> float:
    start_s = time.perf_counter()
    result = json.loads(_run(home, "eval", adapter, data, "--max-tokens", str(MAX_TOKENS), "--json"))
    duration_s = time.perf_counter() - start_s
    assert len(result["rows"]) == PROMPTS and "stored" not in str(result["notes"]), result["notes"]
    return duration_s


def _server_s(server: httpx.Client, bodies: Bodies) -> float:
    def ask(body: dict[str, Any]) -> None:
        reply = server.post("/v1/chat/completions", json=body)
        assert reply.is_success, reply.text

    start_s = time.perf_counter()
    with ThreadPoolExecutor(SEQUENCES_MAX) as pool:
        for model_bodies in bodies:
            list(pool.map(ask, model_bodies))
    return time.perf_counter() - start_s


def _transformers_s(adapter: str, bodies: Bodies) -> float:
    command = [sys.executable, "-c", TRANSFORMERS_PROGRAM, adapter]
    start_s = time.perf_counter()
    result = subprocess.run(command, input=json.dumps(bodies), capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return time.perf_counter() - start_s


def _is_gguf_adapter(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        head = file.read(1_024)
    return head.startswith(b"GGUF") and b"adapter.lora.alpha" in head


def _run(home: Path, *arguments: str) -> str:
    result = cyxnode(home, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout
