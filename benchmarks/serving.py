"""Measures GGUF inference: its speed through the gateway, its prompts, and its verification.

A private network, a provider with two threads and a buyer's gateway run as real processes, with SmolLM2-135M.
All timings are wall-clock times, so the machine should be idle.

`speed` sends each request to the gateway and then to llama.cpp's server alone. It includes `fast-model`, which does so
with a random model of 150,000 tokens on one thread. As with a GPU, a token then takes a few milliseconds and the other
processes have a core of their own. Nor does a waiting thread spin, which would add to the CPU time of the reference.
`added_cpu_ms_per_token` is the CPU time of the chain, the node, the model process and the gateway during their
requests, less that of the server during its own. Each figure of `fast-model` is the median of three runs.

The time per token is the median of 21 pairs of sampled responses with 96 tokens. The reference is the same build of
llama.cpp's server, with its own sampler, no sandbox, and a context of 4,096 tokens where the node has 8,192. A run of
`fast-model` has five pairs of responses with 256 tokens.

Eight concurrent requests are timed as the median of five batches, after one that opens their contracts. The time
includes their short prompts. Two alternating chats have about 900 tokens each, and the mean time to the first token of
ten later turns is compared with that of the first two.

`prompts` and `jury` measure the model's process, without the gateway. Worker and juror differ in batch size. For four
short completions, one of them runs on a software Vulkan device.

    .venv/bin/python benchmarks/serving.py [--only speed|fast-model|memory|prompts|jury|first-chat|eval]
        [--quick] [--json]

VRAM is measured on a software Vulkan device, and nearly all of the reservation's excess is a deliberate allowance.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import mean, median
from typing import Any

import httpx
import psutil
from reporting.store import store_result

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from serving_parts import evaluation, first_chat, memory
from serving_parts.fast_model import write_fast_model

from support.harness.patience import HANG_S
from support.models.small_model import small_gguf
from support.processes.commands import cyxnode, processes, ready_line, until
from support.serving import jury_measurement
from support.serving.chat_template_comparison import prompts_equal

LOWER_LIMITS = {"prompts_equal": 50, "announced_of_used_memory": 1}
UPPER_LIMITS = {
    "decode_of_server": 1.1,
    "added_cpu_ms_per_token": 1,
    "batched_of_single": 0.65,
    "alternating_of_prefill": 0.1,
    "first_chat_of_load": 2,
    "first_chat_of_server": 5,
    "eval_of_transformers": 0.4,
    "eval_of_server": 1.2,
    "honest_rejected": 0,
    "cheats_passed": 0,
    "announced_of_used_memory": 1.2,
    "adapter_and_base_of_one": 1.2,
}
MODEL = "smollm2"
THREADS = 2
BATCH = 8
TOKENS = 96
FAST_TOKENS = 256
RUNS = 3
UNTIL_EXIT = "--until-stdin-closes"  # so that no process outlives a killed benchmark
SAMPLING = {"temperature": 0.7, "top_k": 40, "top_p": 1, "min_p": 0, "seed": 1}
SERVER_PROGRAM = """
import json, os, sys, xllamacpp
parameters = xllamacpp.CommonParams()
parameters.model.path = sys.argv[1]
parameters.n_ctx = 4096
parameters.n_parallel = int(sys.argv[2])
parameters.n_gpu_layers = 0
parameters.cpuparams.n_threads = parameters.cpuparams_batch.n_threads = int(sys.argv[3])
parameters.lora_adapters = [xllamacpp.CommonAdapterLoraInfo(path, 0.0) for path in sys.argv[4:]]
parameters.hostnames = ["127.0.0.1"]
parameters.port = 0
parameters.verbosity = 1
server = xllamacpp.Server(parameters)
print(json.dumps(dict(url=server.listening_address)), flush=True)
sys.stdin.read()
os._exit(0)
"""
PROCESS_NAMES = {"create": "chain", "up": "node", "gateway": "gateway", SERVER_PROGRAM: "server"}  # by an argument
Messages = list[dict[str, str]]


@dataclass(frozen=True, slots=True)
class TimedResponse:
    """A streamed response, with the seconds from the request to its first and to its last text."""

    text: str
    prompt_tokens: int
    tokens: int
    first_text_s: float
    last_text_s: float

    @property
    def decode_ms(self) -> float:
        """The time per token after the first."""
        return 1_000 * (self.last_text_s - self.first_text_s) / (self.tokens - 1)


@contextmanager
def open_gateway(model: Path, threads: int = THREADS) -> Iterator[httpx.Client]:
    """Start a network with one provider, and yield a client of a gateway in another home."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        provider = stack.enter_context(processes(folder / "provider"))
        buyer = stack.enter_context(processes(folder / "buyer"))
        addition = cyxnode(folder / "provider", "models", "add", MODEL, "--from", str(model))
        assert addition.returncode == 0, addition.stderr
        invite = str(folder / "invite")
        addresses = ("--listen", "127.0.0.1", "--host", "127.0.0.1", "--rpc-port", "0", "--peer-port", "0")
        ready_line(provider("network", "network", "create", "--name", "bench", *addresses, "--out", invite, UNTIL_EXIT))
        hardware = ("--device", "cpu", "--threads", str(threads))
        listen = ("--listen", "127.0.0.1:0")
        ready_line(provider("node", "up", "--yes", "--skip-checks", "--no-mdns", *listen, *hardware, UNTIL_EXIT))
        url = ready_line(buyer("gateway", "gateway", "--invite", invite, "--no-key", *listen, UNTIL_EXIT))["url"]
        client = stack.enter_context(httpx.Client(base_url=url, timeout=HANG_S))
        until(lambda: client.get(f"/v1/models/{MODEL}").is_success, "the model is offered")
        yield client


@contextmanager
def open_server(model: Path, sequences: int = 1, threads: int = THREADS, *adapters: Path) -> Iterator[httpx.Client]:
    """Start the same llama.cpp alone, with its own sampler and without a sandbox, and yield a client of it."""
    command = [sys.executable, "-c", SERVER_PROGRAM, str(model), str(sequences), str(threads), *map(str, adapters)]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process,
        httpx.Client(base_url=ready_line(process)["url"], timeout=HANG_S, headers={"connection": "close"}) as client,
    ):
        yield client


def chat(client: httpx.Client, messages: Messages, tokens: int = TOKENS) -> TimedResponse:
    """Stream one response, and time its text."""
    body = {"model": MODEL, "messages": messages, "max_tokens": tokens, **SAMPLING}
    body |= {"stream": True, "stream_options": {"include_usage": True}}
    parts = []
    times_s = []
    usage = {}
    start_s = time.perf_counter()
    with client.stream("POST", "/v1/chat/completions", json=body) as reply:
        assert reply.is_success, reply.read()
        for line in reply.iter_lines():
            if not line.startswith("data: {"):
                continue
            chunk = json.loads(line.removeprefix("data: "))
            assert "error" not in chunk, chunk
            usage = chunk.get("usage") or usage
            if chunk["choices"] and (text := chunk["choices"][0]["delta"].get("content")):
                parts.append(text)
                times_s.append(time.perf_counter() - start_s)
    return TimedResponse("".join(parts), usage["prompt_tokens"], usage["completion_tokens"], times_s[0], times_s[-1])


def story(number: int) -> Messages:
    """Return a short prompt for a long response."""
    return [{"role": "user", "content": f"Write a long story about ship {number}."}]


def measure_decoding(gateway: httpx.Client, repetitions: int) -> dict[str, Any]:
    """Send each request to the gateway and to llama.cpp alone, and compare their times per token."""
    with open_server(small_gguf()) as server:
        for client in (gateway, server):
            chat(client, story(0))  # This opens the contract and reads the weights.
        pairs = [
            (chat(gateway, story(number)).decode_ms, chat(server, story(number)).decode_ms)
            for number in range(1, repetitions + 1)
        ]
    ratios = [gateway_ms / server_ms for gateway_ms, server_ms in pairs]
    per_run = repetitions // RUNS
    return {
        "decode_of_server": median(ratios),
        "decode_of_server_range": [min(ratios), max(ratios)],
        "decode_of_server_runs": [median(ratios[run * per_run : (run + 1) * per_run]) for run in range(RUNS)],
        "decode_ms": median(gateway_ms for gateway_ms, _ in pairs),
        "server_decode_ms": median(server_ms for _, server_ms in pairs),
    }


def cpu_ms_by_process() -> Counter[str]:
    """Return the CPU time of the processes that the benchmark has started. Those below the node count as "model"."""
    times_ms = Counter[str]()
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            name = next((PROCESS_NAMES[word] for word in process.cmdline() if word in PROCESS_NAMES), "model")
            times = process.cpu_times()
            times_ms[name] += round(1_000 * (times.user + times.system))
    return times_ms


def run_fast_model(gateway: httpx.Client, server: httpx.Client, stories: range) -> dict[str, float]:
    """Send each story to both, and return the figures of this run."""
    cpu_ms = Counter[str]()

    def metered_chat(client: httpx.Client, number: int) -> TimedResponse:
        before_ms = cpu_ms_by_process()
        response = chat(client, story(number), FAST_TOKENS)
        assert response.tokens == FAST_TOKENS
        used_ms = cpu_ms_by_process() - before_ms
        cpu_ms.update({name: time_ms for name, time_ms in used_ms.items() if (name == "server") == (client is server)})
        return response

    pairs = [(metered_chat(gateway, number), metered_chat(server, number)) for number in stories]
    tokens = FAST_TOKENS * len(stories)
    return {
        "added_cpu_ms_per_token": (cpu_ms.total() - 2 * cpu_ms["server"]) / tokens,
        **{f"fast_{name}_cpu_ms": cpu_ms[name] / tokens for name in ("chain", "node", "gateway", "model", "server")},
        "fast_decode_of_server": median(ours.decode_ms / alone.decode_ms for ours, alone in pairs),
        "fast_server_tokens_per_s": median(1_000 / alone.decode_ms for _, alone in pairs),
        "first_token_added_ms": median(1_000 * (ours.first_text_s - alone.first_text_s) for ours, alone in pairs),
    }


def measure_fast_model(quick: bool) -> dict[str, Any]:
    """Return what a chat adds to the engine's time, as the median and the range of the runs."""
    count = 1 if quick else 5
    with ExitStack() as stack:
        model = write_fast_model(Path(stack.enter_context(tempfile.TemporaryDirectory()), "fast.gguf"))
        gateway = stack.enter_context(open_gateway(model, threads=1))
        server = stack.enter_context(open_server(model, threads=1))
        for client in (gateway, server):
            chat(client, story(0))
        runs = [run_fast_model(gateway, server, range(1 + run * count, 1 + (run + 1) * count)) for run in range(RUNS)]
    figures = dict[str, Any]()
    for name in runs[0]:
        values = [run[name] for run in runs]
        figures |= {name: median(values), f"{name}_range": [min(values), max(values)]}
    return figures


def measure_batching(gateway: httpx.Client, repetitions: int) -> dict[str, Any]:
    """Compare the time per token of concurrent requests with that of consecutive ones, prompts included."""

    def ms_per_token(first_story: int, count: int, concurrency: int) -> float:
        start_s = time.perf_counter()
        with ThreadPoolExecutor(concurrency) as pool:
            tokens = sum(pool.map(lambda index: chat(gateway, story(first_story + index)).tokens, range(count)))
        return 1_000 * (time.perf_counter() - start_s) / tokens

    first_batch_ms = ms_per_token(100, BATCH, BATCH)  # It opens the further contracts.
    pairs = [
        (ms_per_token(200 + BATCH * number, BATCH, BATCH), ms_per_token(500 + 2 * number, 2, 1))
        for number in range(repetitions)
    ]
    return {
        "batched_of_single": median(batched_ms / single_ms for batched_ms, single_ms in pairs),
        "batched_ms": median(batched_ms for batched_ms, _ in pairs),
        "single_ms": median(single_ms for _, single_ms in pairs),
        "first_batch_ms": first_batch_ms,
    }


def measure_alternating(gateway: httpx.Client, repetitions: int) -> dict[str, Any]:
    """Let two long chats take turns, and compare the time to the first token of later turns with that of the first."""

    def take_turn(messages: Messages) -> TimedResponse:
        response = chat(gateway, messages, 8)
        messages.append({"role": "assistant", "content": response.text})
        messages.append({"role": "user", "content": "And which left last?"})
        return response

    chats = [
        [{"role": "user", "content": " ".join(f"{word} {number} left the harbour at dawn." for number in range(90))}]
        for word in ("Boat", "Ferry")
    ]
    first_turns = [take_turn(messages) for messages in chats]
    prefill_s = mean(response.first_text_s for response in first_turns)
    # A median would hide that one of the chats loses its cache now and then.
    turn_s = mean(take_turn(messages).first_text_s for messages in chats * repetitions)
    return {
        "alternating_of_prefill": turn_s / prefill_s,
        "alternating_turn_s": turn_s,
        "prefill_s": prefill_s,
        "prefill_tokens": first_turns[0].prompt_tokens,
    }


def measure_speed(quick: bool) -> dict[str, Any]:
    """Return all timings through the gateway."""
    with open_gateway(small_gguf()) as gateway:
        figures = measure_decoding(gateway, 3 if quick else 21)
        figures |= measure_batching(gateway, 1 if quick else 5)
        with open_server(small_gguf(), BATCH) as server:
            figures |= {f"server_{key}": value for key, value in measure_batching(server, 1 if quick else 5).items()}
        figures |= measure_alternating(gateway, 1 if quick else 5)
    return figures | measure_fast_model(quick)


def time_server_start(prompt: str) -> float:
    """Return the seconds from starting llama.cpp alone to its first token."""
    model = small_gguf()
    start_s = time.perf_counter()
    with open_server(model) as server:
        return time.perf_counter() - start_s + chat(server, [{"role": "user", "content": prompt}], 4).first_text_s


def measure_prompts(_: bool) -> dict[str, Any]:
    """Count the prompts that equal those of transformers."""
    equal, total = prompts_equal()
    return {"prompts_equal": equal, "prompts": total}


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parts = {"speed": measure_speed, "prompts": measure_prompts, "jury": jury_measurement.measure}
    parts["memory"] = memory.measure
    parts["fast-model"] = measure_fast_model
    parts["first-chat"] = lambda quick: first_chat.measure(quick, time_server_start)
    parts["eval"] = lambda quick: evaluation.measure(quick, open_server)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--quick", action="store_true", help="take few samples, and store them in a separate file")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    figures = dict[str, Any]()
    with redirect_stdout(sys.stderr):
        for name in [options.only] if options.only else [name for name in parts if name != "fast-model"]:
            figures |= parts[name](options.quick)
    missed = [name for name, bound in UPPER_LIMITS.items() if figures.get(name, bound) > bound]
    missed += [name for name, bound in LOWER_LIMITS.items() if figures.get(name, bound) < bound]
    store_result("serving", figures, quick=options.quick or None)
    if options.json:
        print(json.dumps(figures, indent=1))
    else:
        for name, value in figures.items():
            text = f"{value:.3g}" if isinstance(value, float) else value
            print(f"{name:32} {text}{'  MISSED' if name in missed else ''}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
