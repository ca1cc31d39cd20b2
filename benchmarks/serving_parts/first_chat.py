"""`first_chat_of_load`: the first token after a fine-tuning, against that of a finished GGUF file that is not loaded.

A new node trains a LoRA of SmolLM2-135M on one thread, so it needs a second core to convert the base meanwhile. As soon
as `cyxnode finetune` has ended, `cyxnode chat` is timed from its start to its first text. The reference is the same
command on the same node, with the base's GGUF file from `models add`. A second ratio compares with llama.cpp alone.

The fine-tuning has ten steps, and there is one such chat. The finished GGUF has its preloaded process ended, so both
times include joining the network and buying a contract. llama.cpp alone is timed from its process's start, on two
threads. Both references are medians of three.
"""

from __future__ import annotations

import re
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

import psutil

from cyxnode.install import compile_checkout
from support.models.small_model import REPOSITORY, small_gguf
from support.processes.commands import CYXNODE, LOGGED, cyxnode, environment, processes, ready_line, until

DATA = Path(__file__).parents[1] / "finetuning_parts/three_chats.jsonl"
STEPS = 10
FINISHED = "finished"
PROMPT = "What is a harbour?"
UNTIL_EXIT = "--until-stdin-closes"


def measure(quick: bool, time_server: Callable[[str], float]) -> dict[str, float]:
    """Return both ratios and their seconds. `time_server` times llama.cpp from its start to a prompt's first token."""
    compile_checkout()  # as an installation does. Bytecode is stale after an edit, and a sandbox cannot write any.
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
        node = start("node", "up", "--yes", "--skip-checks", *options, UNTIL_EXIT)
        ready_line(node)
        adapter = str(folder / "adapter")
        training = ("--max-steps", str(STEPS), "--output", adapter, "--invite", invite)
        _run(buyer, "finetune", REPOSITORY, str(DATA), *training)
        was_converted = "base_converted" in (provider / "node.log").read_text()
        first_chat_s = _first_text_s(buyer, adapter)
        _run(provider, "models", "add", FINISHED, "--from", str(small_gguf()), "--context", "8192")
        until(lambda: re.search(r'"warm": ?1', _run(buyer, "market", "models", "--json")), "the model is loaded")
        loaded_s = _first_text_s(buyer, FINISHED)
        load_s = median(_unloaded_chat_s(node.pid, buyer) for _ in range(repetitions))
    server_s = median(time_server(PROMPT) for _ in range(repetitions))
    return {
        "first_chat_of_load": first_chat_s / load_s,
        "first_chat_of_server": first_chat_s / server_s,
        "first_chat_s": first_chat_s,
        "finished_file_chat_s": load_s,
        "loaded_file_chat_s": loaded_s,
        "server_first_token_s": server_s,
        "converted_in_training": was_converted,
    }


def _unloaded_chat_s(node_pid: int, buyer: Path) -> float:
    """Time a chat that has to load the finished file. A node preloads its models, so their process is ended first."""
    path = str(small_gguf().resolve())
    children = psutil.Process(node_pid).children(recursive=True)
    (process,) = (child for child in children if _has_mapped(child, path))
    process.kill()
    until(lambda: not _has_mapped(process, path), "the model is unloaded")
    return _first_text_s(buyer, FINISHED)


def _has_mapped(process: psutil.Process, path: str) -> bool:
    with suppress(psutil.Error):
        return any(mapping.path == path for mapping in process.memory_maps())
    return False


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
