"""Measures the gateway's added latency, its throughput, its concurrent streams and its reply to an unknown model.

Requests alternate between a local network of real processes (`cyxnode gateway --local`) and the model by itself.

Both generate 96 tokens with SmolLM2-135M, on all cores. The time to the first token compares the fastest request of
each kind, and the throughput is the median over all pairs.

    .venv/bin/python benchmarks/gateway.py [--repetitions N] [--streams N] [--json]
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

import httpx
import psutil
import trio
from reporting.store import store_result

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from cyxnode.executor.device.cores import default_threads
from cyxnode.extensions.serving.backends.llama import LlamaInference, LlamaModel
from cyxnode.extensions.serving.backends.llama_cpp.options import LoadOptions
from cyxnode.extensions.serving.backends.placement import ModelPlacement
from cyxnode.gateway.limits import MODEL_SEARCH_INTERVAL_S
from cyxnode.protocol.inference import InferTask, TokensGenerated
from support.models.small_model import small_gguf, small_model
from support.processes.commands import ready_line, started

LOWER_LIMITS = {"throughput_share": 0.98}
UPPER_LIMITS = {"first_token_added_ms": 25, "streams_lost": 0, "unknown_model_ms": 50, "memory_resident_mb": 150}
PROMPT = "{}: tell me a long story about a harbour."
"""Each request fills in its number, so that the prompt cache does not help."""
TOKENS = 96
SHORT_TOKENS = 4
"""The length of each concurrent stream."""
Times = tuple[float, float]
"""The seconds until the first token, and the seconds from the first token to the last."""


async def time_model(model: LlamaModel, number: int) -> Times:
    """Time one completion by the model itself, without the gateway."""
    first_token_s = 0.0
    start_s = time.perf_counter()

    async def on_tokens(chunk: TokensGenerated) -> None:
        nonlocal first_token_s
        if chunk.text:  # Earlier chunks only report how much of the prompt has been read.
            first_token_s = first_token_s or time.perf_counter()

    async with model.session(InferTask(prompts=(PROMPT.format(number),), num_predict=TOKENS, salt="mine")) as session:
        await session.generate(on_tokens)
    return first_token_s - start_s, time.perf_counter() - first_token_s


async def time_gateway(client: httpx.AsyncClient, number: int, tokens: int) -> Times | None:
    """Time one completion through the gateway. Return None if the stream breaks off."""
    messages = [{"role": "user", "content": PROMPT.format(number)}]
    body = {"model": "smollm2", "messages": messages, "max_tokens": tokens, "temperature": 0, "stream": True}
    first_token_s = 0.0
    line = ""
    start_s = time.perf_counter()
    async with client.stream("POST", "/v1/chat/completions", json=body) as reply:
        async for line in reply.aiter_lines():
            if '"content":"' in line and '"content":""' not in line:
                first_token_s = first_token_s or time.perf_counter()
            if line == "data: [DONE]":
                return first_token_s - start_s, time.perf_counter() - first_token_s
    return None


async def time_unknown_model(client: httpx.AsyncClient, after_s: float = 0) -> float:
    """Return the seconds that the gateway takes to reject an unknown model and list the available ones."""
    await trio.sleep(after_s)
    start_s = time.perf_counter()
    messages = [{"role": "user", "content": "Hello"}]
    reply = await client.post("/v1/chat/completions", json={"model": "gpt-9", "messages": messages})
    assert reply.status_code == 404 and "smollm2" in reply.text
    return time.perf_counter() - start_s


async def measure(client: httpx.AsyncClient, gateway: psutil.Process, repetitions: int, streams: int) -> dict[str, Any]:
    """Alternate between the gateway and the model, and return the figures.

    The time to the first token compares the fastest requests, which other work on the machine has slowed least. The
    throughput is the median over all pairs, because even the fastest completions vary by a tenth on a shared machine.
    """
    files = small_model(4_096)
    placement = ModelPlacement(default_threads())  # The node uses as many threads.
    model = await LlamaInference().load(files, options=LoadOptions(placement))
    pairs = list[tuple[Times, Times]]()
    await time_gateway(client, 0, SHORT_TOKENS)  # The first request opens the contract.
    await time_model(model, 0)
    cpu_s = _cpu_seconds(gateway)
    for number in range(1, repetitions + 1):
        gateway_times = await time_gateway(client, number, TOKENS)
        assert gateway_times is not None
        pairs.append((await time_model(model, number), gateway_times))
    cpu_s = _cpu_seconds(gateway) - cpu_s
    await model.free()
    fastest_direct, fastest_gateway = (tuple(map(min, zip(*times, strict=True))) for times in zip(*pairs, strict=True))
    shares = sorted(direct_times[1] / gateway_times[1] for direct_times, gateway_times in pairs)
    tail = max(0, int(repetitions / 2 - 0.98 * repetitions**0.5) - 1)  # Pairs beyond each end of the 95 % interval.
    search_times = [
        await time_unknown_model(client, MODEL_SEARCH_INTERVAL_S) for _ in range(11)
    ]  # Each one starts a search.
    cached_times = [await time_unknown_model(client) for _ in range(repetitions)]
    stream_times = list[Times | None]()

    async def run_stream(number: int) -> None:
        stream_times.append(await time_gateway(client, number, SHORT_TOKENS))

    async with trio.open_nursery() as nursery:
        for number in range(streams):
            nursery.start_soon(run_stream, number)
    return {
        "first_token_alone_ms": 1_000 * fastest_direct[0],
        "first_token_added_ms": 1_000 * (fastest_gateway[0] - fastest_direct[0]),
        "throughput_share": median(shares),
        "throughput_share_low": shares[tail],
        "throughput_share_high": shares[-1 - tail],
        "throughput_share_fastest": fastest_direct[1] / fastest_gateway[1],
        "repetitions": repetitions,
        "cpu_ms_per_token": 1_000 * cpu_s / (repetitions * TOKENS),
        "unknown_model_ms": 1_000 * median(search_times),
        "unknown_model_in_a_row_ms": 1_000 * median(cached_times),
        "streams": streams,
        "streams_lost": stream_times.count(None),
    }


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


async def connect_and_measure(
    ready: dict[str, Any], gateway: psutil.Process, repetitions: int, streams: int
) -> dict[str, Any]:
    """Connect to a gateway that has printed its ready line, and measure it."""
    limits = httpx.Limits(max_connections=None)
    headers = {"x-api-key": ready["key"]}
    async with httpx.AsyncClient(base_url=ready["url"], headers=headers, timeout=600, limits=limits) as client:
        return await measure(client, gateway, repetitions, streams)


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repetitions", type=int, default=51)
    parser.add_argument("--streams", type=int, default=200)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder)
        model = home / "SmolLM2.gguf"  # The file's name becomes the model's name.
        model.symlink_to(small_gguf())
        command = (
            "gateway",
            "--local",
            "--from",
            str(model),
            "--json",
            "--until-stdin-closes",
            "--listen",
            "127.0.0.1:0",
        )
        with started(home, *command, log=home / "log") as process:
            gateway = psutil.Process(process.pid)
            figures = trio.run(connect_and_measure, ready_line(process), gateway, options.repetitions, options.streams)
            memory = gateway.memory_full_info()
            # PSS counts shared pages proportionally, and RSS counts them in full.
            figures |= {"memory_mb": memory.pss / 1e6, "memory_resident_mb": memory.rss / 1e6}
            assert process.stdin is not None
            process.stdin.close()
            process.wait()
    figures["load_average_1min"] = psutil.getloadavg()[0]
    missed = [name for name, bound in UPPER_LIMITS.items() if figures[name] > bound]
    missed += [name for name, bound in LOWER_LIMITS.items() if figures[name] < bound]
    store_result("gateway", figures)
    if options.json:
        print(json.dumps(figures, indent=1))
    else:
        for name, value in figures.items():
            print(f"{name:24} {value:.3g}{'  MISSED' if name in missed else ''}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
