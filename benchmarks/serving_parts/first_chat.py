"""`first_chat_of_load`: the first token after a fine-tuning, against that of a finished GGUF file that is not loaded.

A new node trains a LoRA of SmolLM2-135M on one thread, so it needs a second core to convert the base meanwhile. As soon
as `cyxnode finetune` has ended, `cyxnode chat` is timed from its start to its first text. The reference is the same
command on the same node, with the base's GGUF file from `models add`. A second ratio compares with llama.cpp alone.
"""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from commands import CYXNODE, LOGGED, cyxnode, environment, processes, ready_line, until
from small_model import REPOSITORY, small_gguf

DATA = Path(__file__).parents[1] / "finetuning_parts/three_chats.jsonl"
STEPS = 10
PROMPT = "What is a harbour?"
UNTIL_EXIT = "--until-stdin-closes"


def measure(quick: bool, time_server: Callable[[str], float]) -> dict[str, float]:
    """Return both ratios and their seconds. `time_server` times llama.cpp from its start to a prompt's first token."""
    repetitions = 1 if quick else 3
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        provider = folder / "provider"
        buyer = folder / "buyer"
        buyer.mkdir()
        start = stack.enter_context(processes(provider, *LOGGED))
        invite = str(folder / "invite")
        addresses = ("--listen", "127.0.0.1", "--host", "127.0.0.1", "--rpc-port", "0", "--peer-port", "0")
        ready_line(start("network", "network", "create", "--name", "bench", *addresses, "--out", invite, UNTIL_EXIT))
        options = ("--no-mdns", "--listen", "127.0.0.1:0", "--device", "cpu", "--threads", "1")
        ready_line(start("node", "up", "--yes", "--skip-checks", *options, UNTIL_EXIT))
        adapter = str(folder / "adapter")
        training = ("--max-steps", str(STEPS), "--output", adapter, "--invite", invite)
        _run(buyer, "finetune", REPOSITORY, str(DATA), *training)
        was_converted = "base_converted" in (provider / "node.log").read_text()
        first_chat_s = _first_text_s(buyer, adapter)
        load_s = median(_finished_file_s(provider, buyer, number) for number in range(repetitions))
    server_s = median(time_server(PROMPT) for _ in range(repetitions))
    return {
        "first_chat_of_load": first_chat_s / load_s,
        "first_chat_of_server": first_chat_s / server_s,
        "first_chat_s": first_chat_s,
        "finished_file_chat_s": load_s,
        "server_first_token_s": server_s,
        "converted_in_training": was_converted,
    }


def _finished_file_s(provider: Path, buyer: Path, number: int) -> float:
    """Time a chat with a newly added model. Its context gives it an id of its own, so that it has to be loaded."""
    name = f"finished{number}"
    _run(provider, "models", "add", name, "--from", str(small_gguf()), "--context", str(8_192 - number))
    until(lambda: name in _run(buyer, "market", "models", "--json"), "the model is offered")
    return _first_text_s(buyer, name)


def _first_text_s(home: Path, model: str) -> float:
    command = [*CYXNODE, "chat", "--model", model, "--num-predict", "4"]
    start_s = time.perf_counter()
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment(home)) as process:
        process.stdin.write(f"{PROMPT}\n".encode())
        process.stdin.close()
        assert process.stdout.read(1), "the chat has failed"
        duration_s = time.perf_counter() - start_s
        process.stdout.read()
    return duration_s


def _run(home: Path, *arguments: str) -> str:
    result = cyxnode(home, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout
