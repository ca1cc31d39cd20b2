"""What it costs to bring a blob from disk to disk between two nodes: CPU and memory, by chunks and in one piece.

Each way runs in a process of its own, which holds both nodes and connects them over loopback. "In one piece" is the
plain way: read the file, check its CID, send frames, collect them, check the CID again, write. They take turns, and the
ratio is of their medians.

    .venv/bin/python benchmarks/data.py [--mib 256] [--json]
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from statistics import median
from typing import Any

import psutil
import trio

from cyxnode.client.world import SystemClock
from cyxnode.p2p.store.store import file_store
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.ports.transport import Stream
from cyxnode.protocol.units import JobId
from cyxnode.scheduler.data.service import DataService
from cyxnode.scheduler.wire.wire import Wire

CPU_MAX_RATIO = 1.2
MEMORY_MAX_MIB = 32.0
MIB = 1024**2
FRAME_BYTES = 128 * 1024
FOREVER_MS = 2**50
JOB = JobId(bytes(32))
WHOLE = "/cyx/1/benchmark"
Bring = Callable[[], Awaitable[None]]


async def by_chunks(near: Libp2pTransport, far: Libp2pTransport, folder: Path, source: Path) -> Bring:
    """The nodes' own way."""
    clock = SystemClock()
    services = [
        DataService(Wire(transport, KeyPair.generate(), bytes(32), clock), file_store(folder / name, 2**40, clock))
        for transport, name in ((near, "near"), (far, "far"))
    ]
    services[1].start()
    cid = await services[1].store.put(source, until_ms=FOREVER_MS)
    services[1].grant(cid, {near.node_id}, job=JOB, until_ms=FOREVER_MS)

    async def bring() -> None:
        await services[0].bring(cid, [far.node_id], job=JOB, most_bytes=2**40)

    return bring


def load(path: Path) -> tuple[bytes, str]:
    data = path.read_bytes()
    return data, cid_of(data)


def save(path: Path, data: bytes) -> None:
    with path.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


async def in_one_piece(near: Libp2pTransport, far: Libp2pTransport, folder: Path, source: Path) -> Bring:
    """The plain way."""
    _, cid = load(source)

    async def serve(stream: Stream) -> None:
        data, found = load(source)
        assert found == cid
        view = memoryview(data)
        for start in range(0, len(view), FRAME_BYTES):
            await stream.send(bytes(view[start : start + FRAME_BYTES]))
        await stream.close()
        await stream.receive()

    async def bring() -> None:
        stream = await near.open_stream(far.node_id, WHOLE)
        data = bytearray()
        while frame := await stream.receive():
            data += frame
        await stream.close()
        assert cid_of(bytes(data)) == cid
        save(folder / "whole", data)

    far.serve_stream(WHOLE, serve)
    return bring


WAYS = {"by chunks": by_chunks, "in one piece": in_one_piece}


async def measure(way: str, mib: int) -> dict[str, float]:
    """Of one transfer: CPU seconds for each GiB, MiB that the process grew by, MB/s."""
    with tempfile.TemporaryDirectory(prefix="cyxnode-bench-") as name:
        folder = Path(name)
        with (folder / "source").open("wb") as file:
            for _ in range(mib):
                file.write(os.urandom(MIB))
        near = Libp2pTransport(KeyPair.generate())
        far = Libp2pTransport(KeyPair.generate())
        async with near.run(), far.run():
            near.learn(far.node_id, far.addresses())
            bring = await WAYS[way](near, far, folder, folder / "source")
            before = psutil.Process().memory_info().rss
            cpu = time.process_time()
            began = time.monotonic()
            await bring()
            cpu = time.process_time() - cpu
            took = time.monotonic() - began
    peak = 1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return {
        "cpu_s_per_gib": round(cpu * 1024 / mib, 2),
        "grown_mib": round(max(0, peak - before) / MIB, 1),
        "mb_per_s": round(mib * MIB / took / 1e6, 1),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--mib", type=int, default=256)
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--one", choices=WAYS, help="measure one transfer, in this process")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if options.one:
        print(json.dumps(trio.run(measure, options.one, options.mib)))
        return 0
    runs: dict[str, list[dict[str, float]]] = {way: [] for way in WAYS}
    for _ in range(options.repetitions):
        for way, figures in runs.items():
            command = [sys.executable, __file__, "--one", way, "--mib", str(options.mib)]
            printed = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
            figures.append(json.loads(printed.splitlines()[-1]))
    medians = {way: {name: median(one[name] for one in found) for name in found[0]} for way, found in runs.items()}
    chunks = medians["by chunks"]
    whole = medians["in one piece"]
    ratio = round(chunks["cpu_s_per_gib"] / whole["cpu_s_per_gib"], 2)
    passed = {
        f"CPU at most {CPU_MAX_RATIO} times that of one piece": ratio <= CPU_MAX_RATIO,
        f"memory grows by at most {MEMORY_MAX_MIB:.0f} MiB": chunks["grown_mib"] <= MEMORY_MAX_MIB,
    }
    found: dict[str, Any] = {
        "machine": f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}",
        "load_average_1min": os.getloadavg()[0],
        "mib": options.mib,
        "medians": medians,
        "cpu_ratio": ratio,
        "passed": passed,
    }
    if options.json:
        print(json.dumps(found, indent=1))
    else:
        print("\n".join(f"{way}: {figures}" for way, figures in medians.items()), f"\nCPU ratio {ratio}")
        for target, reached in passed.items():
            print(f"{target}: {'pass' if reached else 'FAIL'}")
    return 0 if all(passed.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
