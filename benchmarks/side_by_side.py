"""Many answers at once from model servers that write them side by side: what the network takes of their pace.

A script stands for the server and writes each answer at the same pace, however many there are. Four nodes of
`cyxnode gateway --local` sell it. The first round buys the contracts, the second one is measured.

    .venv/bin/python benchmarks/side_by_side.py [--streams N] [--json]
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import httpx
import psutil
import trio
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from commands import ready_line, started
from cyxnode.gateway.server import serve_app

PACE, TOKENS = 50, 100  # tokens a second of each answer, and in all
PACE_SHARE_MIN = 0.95


async def models(_: Request) -> Response:
    return JSONResponse({"data": [{"id": "scripted", "max_model_len": 4_096}]})


async def chat(request: Request) -> Response:
    """An answer of as many words as it may have."""
    return StreamingResponse(answer((await request.json())["max_tokens"]), media_type="text/event-stream")


async def answer(tokens: int) -> AsyncIterator[str]:
    began = trio.current_time()
    for number in range(1, tokens + 1):
        yield WORD
        await trio.sleep_until(began + number / PACE)
    yield event(choices=[{"delta": {}, "finish_reason": "length"}], usage=counted(tokens))


def event(**fields: Any) -> str:
    return f"data: {json.dumps(fields)}\n\n"


def counted(tokens: int) -> dict[str, int]:
    return {"prompt_tokens": 9, "completion_tokens": tokens}


WORD = event(choices=[{"delta": {"content": " word"}}])


async def serve() -> None:
    """Say where, and answer until killed."""
    app = Starlette(routes=[Route("/v1/models", models), Route("/v1/chat/completions", chat, methods=["POST"])])
    async with trio.open_nursery() as nursery:
        print(await nursery.start(partial(serve_app, app, "127.0.0.1", 0)), flush=True)


async def one(client: httpx.AsyncClient, took: list[float]) -> None:
    """Seconds from the first to the last word of an answer that is whole."""
    first = 0.0
    words = 0
    said = [{"role": "user", "content": "Count."}]
    body = {"model": "scripted", "messages": said, "max_tokens": TOKENS, "stream": True}
    async with client.stream("POST", "/v1/chat/completions", json=body) as reply:
        async for line in reply.aiter_lines():
            words += line.count(" word")
            first = first or (time.perf_counter() if words else 0.0)
    assert words == TOKENS, f"{words} of {TOKENS} words came"
    took.append(time.perf_counter() - first)


async def rounds(ready: dict[str, Any], processes: list[psutil.Process], streams: int) -> dict[str, Any]:
    limits = httpx.Limits(max_connections=None)
    headers = {"x-api-key": ready["key"]}
    async with httpx.AsyncClient(base_url=ready["url"], headers=headers, timeout=600, limits=limits) as client:
        for _ in range(2):
            took = list[float]()
            began = time.perf_counter()
            worked_s = cpu_s(processes)
            async with trio.open_nursery() as nursery:
                for _ in range(streams):
                    nursery.start_soon(one, client, took)
    return {
        "streams": streams,
        "tokens_per_s": streams * TOKENS / (time.perf_counter() - began),
        "pace_share": (TOKENS / PACE) / median(took),
        "cpu_ms_per_token": 1_000 * (cpu_s(processes) - worked_s) / (streams * TOKENS),
    }


def cpu_s(processes: list[psutil.Process]) -> float:
    return sum(times.user + times.system for times in (one.cpu_times() for one in processes))


def main() -> int:
    """1 when the target is missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--streams", type=int, default=16)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        trio.run(serve)
    with (
        tempfile.TemporaryDirectory() as folder,
        psutil.Popen([sys.executable, __file__, "--serve"], stdout=-1) as server,
    ):
        url = server.stdout.readline().decode().strip()
        command = ("gateway", "--local", "--from", f"{url}/v1", "--json", "--until-stdin-closes")
        with started(Path(folder), *command, "--listen", "127.0.0.1:0", log=Path(folder) / "log") as process:
            ready = ready_line(process)
            gateway = psutil.Process(process.pid)
            found = trio.run(rounds, ready, [gateway, *gateway.children(recursive=True)], options.streams)
            assert process.stdin is not None
            process.stdin.close()
            process.wait()
        server.kill()
    found["load_average_1min"] = psutil.getloadavg()[0]
    missed = found["pace_share"] < PACE_SHARE_MIN
    if options.json:
        print(json.dumps(found, indent=1))
    else:
        for name, value in found.items():
            print(f"{name:20} {value:.3g}{'  MISSED' if missed and name == 'pace_share' else ''}")
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
