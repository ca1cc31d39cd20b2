"""What gossip costs: CPU per delivered message, delivery and latency among nodes that share one process.

Every node is a whole `Libp2pTransport` on loopback; links form a random graph of `--degree` links a node; random nodes
publish signed messages of `--bytes`. Three ways, each in a process of its own: the fast path, the library with our
cures, and the library as it comes (with our parameters: its own heartbeat of 120 s would not form a mesh); where npm is
also js-libp2p (see tests/network/js_libp2p/README.md). CPU is that of the process, less what it used while idle, over
the messages delivered to subscribers; so it includes every copy, signature and forwarding in the whole network. The
figures of the fast path, which nodes use, stand on top as well.

    .venv/bin/python benchmarks/gossip.py [--peers 20] [--messages 60] [--json] [--no-js]
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import platform
import random
import shutil
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import structlog
import trio

CPU_MAX_MS = 1.3
P99_MAX_MS = 60.0
WAYS = ("fast", "cures", "vanilla")
TOPIC = "cyx/1/benchmark"
STAMP = struct.Struct(">dII")
IDLE_S = 4.0
SETTLE_S = 3.0
TAIL_S = 20.0
JS_FOLDER = Path(__file__).parents[1] / "tests" / "network" / "js_libp2p"


def links(peers: int, degree: int, chance: random.Random) -> set[tuple[int, int]]:
    """A connected random graph with `degree` links for the average peer."""
    found = {(chance.randrange(late), late) for late in range(1, peers)}
    while len(found) < min(peers * degree // 2, peers * (peers - 1) // 2):
        near, far = sorted(chance.sample(range(peers), 2))
        found.add((near, far))
    return found


class Counter:
    """Deliveries: who got which message, and how long after it was published."""

    def __init__(self) -> None:
        self.got: set[tuple[int, int]] = set()
        self.latencies_ms: list[float] = []

    def hear(self, node: int, data: bytes) -> None:
        """Note a message that `node` hears."""
        sent, number, _ = STAMP.unpack_from(data)
        self.latencies_ms.append((time.perf_counter() - sent) * 1000)
        self.got.add((node, number))


async def measure(options: argparse.Namespace, way: str) -> dict[str, float]:
    """Run the workload in this process."""
    from cyxnode.p2p.transport import Libp2pTransport
    from cyxnode.protocol.envelope.identity import KeyPair
    from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict

    chance = random.Random(options.seed)
    counter = Counter()
    nodes = [
        Libp2pTransport(KeyPair(number.to_bytes(32, "big")), fast_gossip=way == "fast")
        for number in range(1, options.peers + 1)
    ]

    async def live(number: int, task_status: Any) -> None:
        def hear(message: GossipMessage) -> GossipVerdict:
            counter.hear(number, message.data)
            return GossipVerdict.ACCEPT

        async with nodes[number].run(), nodes[number].subscribe(TOPIC, hear):
            task_status.started()
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for number in range(len(nodes)):
            await nursery.start(live, number)
        for near, far in sorted(links(options.peers, options.degree, chance)):
            await nodes[far].connect(nodes[near].addresses()[0])
        await trio.sleep(SETTLE_S)
        idle_began = time.process_time()
        await trio.sleep(IDLE_S)
        idle = (time.process_time() - idle_began) / IDLE_S
        found = await publish(options, chance, nodes, counter, idle)
        nursery.cancel_scope.cancel()
    return found


async def publish(
    options: argparse.Namespace, chance: random.Random, nodes: list[Any], counter: Counter, idle: float
) -> dict[str, float]:
    """Publish at the given rate and wait for the last delivery, at most TAIL_S."""
    wall_began = time.perf_counter()
    cpu_began = time.process_time()
    due = trio.current_time()
    for number in range(options.messages):
        author = chance.randrange(len(nodes))
        stamp = STAMP.pack(time.perf_counter(), number, author)
        await nodes[author].publish(TOPIC, stamp + chance.randbytes(options.bytes - len(stamp)))
        due += 1 / options.rate
        await trio.sleep_until(due)
    expected = options.messages * (len(nodes) - 1)
    with trio.move_on_after(TAIL_S):
        while len(counter.got) < expected:  # noqa: ASYNC110 -- deliveries of twenty nodes
            await trio.sleep(0.05)
    wall = time.perf_counter() - wall_began
    cpu = time.process_time() - cpu_began
    delivered = max(1, len(counter.got))
    ordered = sorted(counter.latencies_ms) or [float("nan")]
    return {
        "cpu_ms_per_delivery": round((cpu - idle * wall) * 1000 / delivered, 3),
        "cpu_ms_per_delivery_with_idle": round(cpu * 1000 / delivered, 3),
        "delivery_ratio": round(len(counter.got) / expected, 4),
        "duplicates_delivered": len(counter.latencies_ms) - len(counter.got),
        "p50_ms": round(ordered[len(ordered) // 2], 1),
        "p99_ms": round(ordered[min(len(ordered) - 1, len(ordered) * 99 // 100)], 1),
        "idle_cpu_percent": round(idle * 100, 2),
    }


def run_here(options: argparse.Namespace) -> int:
    """One way in this process; prints its figures as JSON."""
    logging.disable(logging.CRITICAL)
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    if options.way == "vanilla":
        from cyxnode.p2p.patches import install as hardening

        hardening.apply = lambda **_: None
    found: dict[str, float] = {}

    async def main() -> None:
        found.update(await measure(options, options.way))

    try:
        trio.run(main)
    except BaseException as error:
        if not found:  # the uncured library may fail while it ends; the figures are there
            print(repr(error)[:300], file=sys.stderr)
            return 1
    print(json.dumps(found), flush=True)
    os._exit(0)  # nor may it hang


def run_apart(options: argparse.Namespace, way: str) -> dict[str, Any]:
    """One way in a process of its own."""
    workload = [
        value
        for name in ("peers", "degree", "messages", "rate", "bytes")
        for value in (f"--{name}", str(getattr(options, name)))
    ]
    if way == "js" and shutil.which("npm") is None:
        return {"failed": "node and npm are not installed"}
    if way == "js":
        ready = subprocess.run(["node", JS_FOLDER / "prepare.mjs"], capture_output=True, text=True, check=False)
        if ready.returncode:
            return {"failed": f"npm could not install the packages: {ready.stderr[-300:]}"}
        command = ["node", "--import", "./polyfill.mjs", "benchmark.mjs", *workload]
        folder = ready.stdout.strip()
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600, check=False)
    else:
        command = [sys.executable, __file__, "--way", way, "--seed", str(options.seed), *workload]
        done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    if done.returncode or not done.stdout:
        return {"failed": (done.stderr or done.stdout)[-300:]}
    return json.loads(done.stdout.splitlines()[-1])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    for name, default in (("peers", 20), ("degree", 6), ("messages", 60), ("bytes", 256), ("seed", 1)):
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--rate", type=float, default=2.0, help="messages a second in the whole network")
    parser.add_argument("--way", choices=WAYS, help="measure one way, in this process")
    parser.add_argument(
        "--js",
        action=argparse.BooleanOptionalAction,
        default=shutil.which("npm") is not None,
        help="measure js-libp2p too (default: where node and npm are)",
    )
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if options.way:
        return run_here(options)
    ways = {way: run_apart(options, way) for way in (*WAYS, *(["js"] if options.js else []))}
    fast = ways["fast"]
    passed = (
        fast.get("cpu_ms_per_delivery", CPU_MAX_MS + 1) <= CPU_MAX_MS
        and fast["p99_ms"] <= P99_MAX_MS
        and fast["delivery_ratio"] == 1
    )
    found = {
        "machine": f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}",
        "load_average_1min": os.getloadavg()[0],
        "workload": {name: getattr(options, name) for name in ("peers", "degree", "messages", "rate", "bytes", "seed")},
        **{name: fast.get(name) for name in ("cpu_ms_per_delivery", "delivery_ratio", "p50_ms", "p99_ms")},
        **ways,
        "passed": passed,
    }
    if options.json:
        print(json.dumps(found, indent=1))
    else:
        for way, figures in ways.items():
            print(f"{way:8}", "  ".join(f"{name} {value}" for name, value in figures.items()))
        print(
            f"fast path: at most {CPU_MAX_MS} ms of CPU a delivery, p99 {P99_MAX_MS} ms, all delivered:"
            f" {'pass' if passed else 'FAIL'}"
        )
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
