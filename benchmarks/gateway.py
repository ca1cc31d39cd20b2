"""What the gateway adds to a model's own answers, how many it streams at once, and how soon it tells what is not there.

A whole network of processes on this machine (`cyxnode gateway --local`), in turns with its model alone.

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

from commands import ready_line, started
from cyxnode.executor.backends.llama import LlamaInference, LlamaModel
from cyxnode.gateway.limits import SOUGHT_AGAIN_S
from cyxnode.protocol.inference import InferTask, TokensGenerated
from small_model import small_gguf, small_model

LEAST = {"throughput_share": 0.98}
MOST = {"first_token_added_ms": 25, "streams_lost": 0, "unknown_model_ms": 50, "memory_resident_mb": 150}
PROMPT, TOKENS = "{}: tell me a long story about a harbour.", 96  # a new one each time, or it would be known already
SHORT = 4  # tokens of each of many streams
Times = tuple[float, float]  # seconds to the first token, and from there to the last


async def alone(loaded: LlamaModel, number: int) -> Times:
    """The model by itself."""
    first, began = 0.0, time.perf_counter()

    async def hear(_: TokensGenerated) -> None:
        nonlocal first
        first = first or time.perf_counter()

    async with loaded.session(InferTask(prompts=(PROMPT.format(number),), num_predict=TOKENS, salt="mine")) as session:
        await session.generate(hear)
    return first - began, time.perf_counter() - first


async def streamed(client: httpx.AsyncClient, number: int, tokens: int) -> Times | None:
    """The same through the gateway; None for an answer without an end."""
    said = [{"role": "user", "content": PROMPT.format(number)}]
    body = {"model": "smollm2", "messages": said, "max_tokens": tokens, "temperature": 0, "stream": True}
    first = 0.0
    line = ""
    began = time.perf_counter()
    async with client.stream("POST", "/v1/chat/completions", json=body) as reply:
        async for line in reply.aiter_lines():
            if '"content":"' in line and '"content":""' not in line:
                first = first or time.perf_counter()
            if line == "data: [DONE]":
                return first - began, time.perf_counter() - first
    return None


async def unknown(client: httpx.AsyncClient, after_s: float = 0) -> float:
    """Seconds until somebody hears that there is no such model, and which there are."""
    await trio.sleep(after_s)
    began = time.perf_counter()
    said = [{"role": "user", "content": "Hello"}]
    reply = await client.post("/v1/chat/completions", json={"model": "gpt-9", "messages": said})
    assert reply.status_code == 404 and "smollm2" in reply.text
    return time.perf_counter() - began


async def measure(client: httpx.AsyncClient, gateway: psutil.Process, repetitions: int, streams: int) -> dict[str, Any]:
    """In turns. To the first token the least times, which other work on the machine has slowed least; of the pace the
    median of all pairs, since whole answers differ by a tenth on a shared machine, the fastest ones too."""
    files = small_model(4_096)
    loaded = await LlamaInference().load(files)
    pairs = list[tuple[Times, Times]]()
    await streamed(client, 0, SHORT)  # buys the contract
    await alone(loaded, 0)
    worked_s = _worked_s(gateway)
    for number in range(1, repetitions + 1):
        through = await streamed(client, number, TOKENS)
        assert through is not None
        pairs.append((await alone(loaded, number), through))
    worked_s = _worked_s(gateway) - worked_s
    await loaded.free()
    bare, bought = (tuple(map(min, zip(*times, strict=True))) for times in zip(*pairs, strict=True))
    shares = sorted(own[1] / through[1] for own, through in pairs)
    outside = max(0, int(repetitions / 2 - 0.98 * repetitions**0.5) - 1)  # of the median's 95 % interval, on each side
    sought = [await unknown(client, SOUGHT_AGAIN_S) for _ in range(11)]  # nodes are asked for each of these
    strange = [await unknown(client) for _ in range(repetitions)]
    ends = list[Times | None]()

    async def one(number: int) -> None:
        ends.append(await streamed(client, number, SHORT))

    async with trio.open_nursery() as nursery:
        for number in range(streams):
            nursery.start_soon(one, number)
    return {
        "first_token_alone_ms": 1_000 * bare[0],
        "first_token_added_ms": 1_000 * (bought[0] - bare[0]),
        "throughput_share": median(shares),
        "throughput_share_low": shares[outside],
        "throughput_share_high": shares[-1 - outside],
        "throughput_share_fastest": bare[1] / bought[1],
        "repetitions": repetitions,
        "cpu_ms_per_token": 1_000 * worked_s / (repetitions * TOKENS),
        "unknown_model_ms": 1_000 * median(sought),
        "unknown_model_in_a_row_ms": 1_000 * median(strange),
        "streams": streams,
        "streams_lost": ends.count(None),
    }


def _worked_s(process: psutil.Process) -> float:
    """Of CPU time."""
    times = process.cpu_times()
    return float(times.user + times.system)


async def with_client(ready: dict[str, Any], gateway: psutil.Process, repetitions: int, streams: int) -> dict[str, Any]:
    """Of a gateway that is ready."""
    limits = httpx.Limits(max_connections=None)
    headers = {"x-api-key": ready["key"]}
    async with httpx.AsyncClient(base_url=ready["url"], headers=headers, timeout=600, limits=limits) as client:
        return await measure(client, gateway, repetitions, streams)


def main() -> int:
    """1 when a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repetitions", type=int, default=51)
    parser.add_argument("--streams", type=int, default=200)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder)
        model = home / "SmolLM2.gguf"  # the market calls it after its file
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
            found = trio.run(with_client, ready_line(process), gateway, options.repetitions, options.streams)
            memory = gateway.memory_full_info()
            # in the first, what other processes use, too, counts by its share
            found |= {"memory_mb": memory.pss / 1e6, "memory_resident_mb": memory.rss / 1e6}
            assert process.stdin is not None
            process.stdin.close()
            process.wait()
    found["load_average_1min"] = psutil.getloadavg()[0]
    missed = [name for name, bound in MOST.items() if found[name] > bound]
    missed += [name for name, bound in LEAST.items() if found[name] < bound]
    store_result("gateway", found)
    if options.json:
        print(json.dumps(found, indent=1))
    else:
        for name, value in found.items():
            print(f"{name:24} {value:.3g}{'  MISSED' if name in missed else ''}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
