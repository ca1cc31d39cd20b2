"""What a session costs beyond its computing: CPU and wall until a worker is ready, and its memory.

.venv/bin/python benchmarks/sessions.py [--json] [--sessions N] [--sandbox auto|bubblewrap|none]
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import time
from statistics import median

import psutil
import trio

from cyxnode.cli.demo.examples import example_order
from cyxnode.executor.worker.runner import open_runner
from cyxnode.frontend.request import prepare_request
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order

CPU_MAX_MS = 50.0


def cpu_s(process: psutil.Process) -> float:
    """CPU time of a process and all its threads, to the nanosecond (Linux' clock of another process)."""
    return time.clock_gettime((~process.pid << 3) | 2)


async def measure(sessions: int, sandbox: str) -> dict[str, object]:
    """The first process, then sessions one after another."""
    wish = prepare_request(example_order())
    family = psutil.Process()
    order = Order(encode_order(wish.order), wish.blobs)
    started = []
    spent = []
    held = []
    began = time.monotonic()
    async with open_runner(sandbox=sandbox, device="cpu", warm=0) as runner:  # type: ignore[arg-type]
        open_s = time.monotonic() - began
        warm = family.children(recursive=True)
        open_cpu_s = sum(map(cpu_s, warm))
        warm_mb = sum(process.memory_full_info().pss for process in warm) / 1e6
        for _ in range(sessions):
            before = sum(map(cpu_s, warm))
            began = time.monotonic()
            async with runner.work(order):
                started.append(1000 * (time.monotonic() - began))
                spent.append(1000 * (sum(map(cpu_s, family.children(recursive=True))) - before))
                own = [one for one in family.children(recursive=True) if one not in warm]
                held.append(sum(process.memory_full_info().uss for process in own) / 1e6)
        description = runner.description
    return {
        "machine": f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}",
        "load_average_1min": os.getloadavg()[0],
        "workers": description["workers"],
        "sandbox": description["sandbox"],
        "warm_up": {"wall_s": round(open_s, 2), "cpu_s": round(open_cpu_s, 2), "pss_mb": round(warm_mb)},
        "worker_ready_ms": {"median": round(median(started), 1), "least": round(min(started), 1)},
        "cpu_ms": {"median": round(median(spent), 1), "least": round(min(spent), 1)},
        "own_memory_mb": round(median(held), 1),
        "passed": min(spent) <= CPU_MAX_MS,
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--sessions", type=int, default=30)
    parser.add_argument("--sandbox", choices=["auto", "bubblewrap", "none"], default="auto")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    found = trio.run(measure, arguments.sessions, arguments.sandbox)
    if arguments.json:
        print(json.dumps(found, indent=1))
    else:
        for name, value in found.items():
            print(f"{name:20} {value}")
    return 0 if found["passed"] else 1


if __name__ == "__main__":
    raise SystemExit(main())
