"""Compares the throughput of a training job through Ray with that of the same job in a local slot.

A real cluster of a head and one more raylet runs in a network namespace that this script makes. The time of a job runs
from opening its session to holding its result, so the transfer of its data, the start of its worker, the trial, the
copies of its checkpoints and the transfer of its result are included. Every job has new data, so nothing is cached.
Both machines are this one: a real network adds the time that its bytes take.

    .venv/bin/python benchmarks/ray_slots.py [--seconds 20] [--data-mb 64] [--rounds 3] [--json]
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path
from statistics import median

import trio
from reporting.store import store_result
from torch import nn

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from cyxnode.cli.logs import configure_logs
from cyxnode.executor.local_slots import SlotPlan, open_local_slots
from cyxnode.executor.slot_set import SlotSet
from cyxnode.extensions.ray.slots import open_ray_slots
from cyxnode.protocol.ports.compute import BatchDone, Order
from cyxnode.protocol.ports.machine import BlobFile
from support.programs.ray_world import ADDRESS, ray_world, why_not
from support.training.training_orders import examples, posted

RATIO_MIN = 0.95
FEATURES = 512
BATCH = 256


def mlp() -> nn.Module:
    return nn.Sequential(nn.Linear(FEATURES, 768), nn.GELU(), nn.Linear(768, 512), nn.GELU(), nn.Linear(512, 10))


def make_order(folder: Path, number: int, data_mb: int, epochs: int) -> Order:
    """Return an order for an MLP of 0.8 million weights with unique data. Its blobs are files, as in a node."""
    rows = data_mb * 10**6 // (4 * FEATURES) // BATCH * BATCH
    train, validation = (examples(count, number, classes=10, shape=(FEATURES,)) for count in (rows, BATCH))
    order = posted(make=mlp, train=train, validation=validation, batch=BATCH, epochs=epochs, learning_rate=0.001)
    blobs = {
        cid: blob if isinstance(blob, BlobFile) else BlobFile(folder / cid, (folder / cid).write_bytes(blob))
        for cid, blob in order.blobs.items()
    }
    return replace(order, blobs=blobs, job=bytes([number]) * 32)


async def run_job(slots: SlotSet, order: Order) -> tuple[float, bytes]:
    """Run the job, and return its duration in seconds and its Merkle root."""

    async def ignore(_: BatchDone) -> None:
        pass

    slots.prepare()  # A node does this when it wins.
    await trio.sleep(1)
    start_s = time.perf_counter()
    async with slots.work(order) as session:
        await session.attempt()
        result = await session.work(ignore)
        duration_s = time.perf_counter() - start_s
    slots.discard_checkpoints(lambda job: True)
    return duration_s, result.root


async def compare(folder: Path, seconds: float, data_mb: int, rounds: int) -> dict[str, object]:
    times: dict[str, list[float]] = {"local": [], "ray": []}
    plan = SlotPlan(device="cpu", scratch=folder / "local")
    async with (
        open_local_slots(plan) as (local, _),
        open_ray_slots(ADDRESS, lambda line: None, replace(plan, scratch=folder / "ray")) as (remote, _),
    ):
        assert remote.runners, [slot.failure for slot in remote.slots]
        epoch_s, _ = await run_job(local, await trio.to_thread.run_sync(make_order, folder, 0, data_mb, 2))
        epochs = max(1, round(2 * seconds / epoch_s))
        for number in range(1, rounds + 1):
            order = await trio.to_thread.run_sync(make_order, folder, number, data_mb, epochs)
            roots = set()
            for name, slots in [("local", local), ("ray", remote)][:: 1 if number % 2 else -1]:
                duration_s, root = await run_job(slots, order)
                times[name].append(round(duration_s, 2))
                roots.add(root)
            assert len(roots) == 1, "the two slots computed different states"
    ratio = median(local_s / ray_s for local_s, ray_s in zip(times["local"], times["ray"], strict=True))
    return {"data_mb": data_mb, "epochs": epochs, "seconds": times, "ratio": round(ratio, 3)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=20, help="approximate duration of each job")
    parser.add_argument("--data-mb", type=int, default=64)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        if reason := why_not():
            print(f"not measured: {reason}")
            return 1
        with ray_world() as world:
            world.start_head()
            world.start_machine(2)
            return subprocess.run([*world.prefix, sys.executable, *sys.argv, "--inside"]).returncode
    sys.argv.remove("--inside")  # The stored command must be the one that a user types.
    configure_logs("warning", "console")
    with tempfile.TemporaryDirectory() as folder:
        figures = trio.run(compare, Path(folder), options.seconds, options.data_mb, options.rounds)
    store_result("ray_slots", figures)
    summary = (
        f"seconds per job: {figures['seconds']}\nthrough Ray: {figures['ratio']} times the throughput of a local slot"
    )
    print(json.dumps(figures) if options.json else f"{summary} (target {RATIO_MIN})")
    return int(figures["ratio"] < RATIO_MIN)


if __name__ == "__main__":
    sys.exit(main())
