"""Compares a job's throughput on two ranks with plain DistributedDataParallel on the same batches and threads.

The job runs as on a node: in its sandbox, with a hash of every state and with checkpoints. The plain loop has fused
AdamW and never reads its loss. The two take turns, and neither's first epoch counts. `ratio` is the job's throughput
over DDP's in all turns together, and must be at least 0.9. With `--device cuda` both use NCCL and bf16.

The job is ordered for hours and stopped, so its checkpoints are as far apart as in a real one. Where a step takes less
than about 0.3 s, as with the CNN and on GPUs, the timed steps may include no checkpoint. With `--short` the job is
ordered to end after the timed steps, and writes checkpoints more often.

On CPUs, both sides use gloo.

    .venv/bin/python benchmarks/ranks.py [--json] [--device cuda] [--ranks N] [--turns N] [--short] [--only NAME ...]
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import torch
import trio
from reporting.store import changed_options, store_result
from torch import distributed as dist
from torch.multiprocessing.spawn import spawn
from torch.nn.parallel import DistributedDataParallel
from workloads import models
from workloads.loops import DECAY, RATE, loss_of, plain_loop

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.device.determinism import configure_environment, pin_torch
from cyxnode.executor.limits import WORKER_NICENESS
from cyxnode.executor.local_slots import SlotPlan, open_local_slots
from cyxnode.executor.sandbox.runner import ProcessRunner
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.jobs.order import Recipe, order_of
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import BatchDone, Order
from cyxnode.protocol.units import Precision

LIMIT = 0.9
EPOCHS = 8
"""The timed epochs of each turn, which follow one warm-up epoch."""
ORDERED_EPOCHS = 5_000


@dataclass(frozen=True)
class Case:
    """A workload, the batch of one rank, and the steps of an epoch."""

    make: Callable[[int], models.Workload]
    batch: int
    steps: int

    def workload(self, ranks: int) -> models.Workload:
        """Build the model and the data from a fixed seed, so that they are equal in every process."""
        torch.manual_seed(1)
        return self.make(ranks * self.batch * self.steps)


CPU_CASES = {
    "cnn": Case(models.cnn, 64, 32),
    "resnet18": Case(models.resnet18, 16, 4),
    "resnet18_batch64": Case(models.resnet18, 64, 2),
    "gpt": Case(models.gpt, 4, 4),
}
GPU_CASES = {
    "resnet18": Case(partial(models.resnet18, side=224), 64, 20),
    "gpt": Case(partial(models.gpt, width=768, blocks=12, context=1_024, vocabulary=8_192), 4, 20),
}


def order_for(case: Case, ranks: int, precision: Precision, epochs: int) -> Order:
    """Capture the workload, and return the order that a worker would receive."""
    workload = case.workload(ranks)
    recipe = Recipe(epochs=epochs, learning_rate=RATE, weight_decay=DECAY, precision=precision, gpus=ranks)
    first_batch = workload.x[: case.batch], workload.y[: case.batch]
    examples = Columns({"x": workload.x.numpy(), "y": workload.y.numpy()}, as_tuple=True)
    order, blobs = order_of(capture(workload.model, loss_of, first_batch, precision=precision), examples, None, recipe)
    return Order(encode_order(order), blobs)


async def job_seconds(runners: list[ProcessRunner], order: Order) -> float:
    """Run the job, and return the duration of its timed epochs by the worker's clock."""
    ended_ms = dict[int, int]()

    async def on_event(event: BatchDone) -> None:
        if event.validation_micro is not None:
            ended_ms.setdefault(event.epoch, event.elapsed_ms)
        if EPOCHS in ended_ms:
            work.stop()

    async with runners[0].work(order, runners[1:]) as work:
        await work.work(on_event)
    return (ended_ms[EPOCHS] - ended_ms[0]) / 1_000


def ddp_rank(rank: int, ranks: int, case: Case, device_type: str, folder: str) -> None:
    """Run one rank of the plain loop. Rank 0 writes the duration of its timed epochs into `folder`."""
    os.nice(WORKER_NICENESS)
    pin_torch()
    device = torch.device("cpu") if device_type == "cpu" else torch.device("cuda", rank)
    if device_type == "cuda":
        torch.cuda.set_device(device)
    os.environ["GLOO_SOCKET_IFNAME"] = os.environ["NCCL_SOCKET_IFNAME"] = "lo"
    dist.init_process_group(
        "gloo" if device_type == "cpu" else "nccl", f"file://{folder}/store", rank=rank, world_size=ranks
    )
    workload = case.workload(ranks)
    model = DistributedDataParallel(workload.model.to(device), gradient_as_bucket_view=True)
    shard = replace(workload, model=model, x=workload.x[rank::ranks], y=workload.y[rank::ranks])
    epoch = partial(plain_loop(shard, case.batch, device, "float32" if device_type == "cpu" else "bf16"), case.steps)
    ended_s = []
    for _ in range(1 + EPOCHS):
        epoch()
        torch.get_device_module(device).synchronize()
        ended_s.append(time.perf_counter())
    if rank == 0:
        torch.save(ended_s[-1] - ended_s[0], f"{folder}/seconds")
    dist.destroy_process_group()


def ddp_seconds(case: Case, ranks: int, device_type: str) -> float:
    """Run the plain loop on all ranks, and return the duration of its timed epochs."""
    with tempfile.TemporaryDirectory() as folder:
        spawn(ddp_rank, (ranks, case, device_type, folder), ranks)  # type: ignore[no-untyped-call]
        return float(torch.load(f"{folder}/seconds"))


async def measure(options: argparse.Namespace) -> dict[str, dict[str, float]]:
    """Time the job and the plain loop in turns, and return the figures of each model."""
    on_cpu = options.device == "cpu"
    ranks = options.ranks
    figures = {}
    plan = SlotPlan("cpu", ranks, threads=1) if on_cpu else SlotPlan("cuda")
    async with open_local_slots(plan) as (_, runners):
        if len(runners) < ranks:
            sys.exit(f"{ranks} GPUs are needed, and this machine has {len(runners)}")
        for name, case in (CPU_CASES if on_cpu else GPU_CASES).items():
            if name not in options.only:
                continue
            epochs = 1 + EPOCHS if options.short else ORDERED_EPOCHS
            order = order_for(case, ranks, "float32" if on_cpu else "bf16", epochs)
            times = []
            for _turn in range(options.turns):
                times.append((await job_seconds(runners[:ranks], order), ddp_seconds(case, ranks, options.device)))
            job_s, ddp_s = map(sum, zip(*times, strict=True))
            steps = options.turns * EPOCHS * case.steps
            ratios = [ddp / job for job, ddp in times]
            figures[name] = {
                "ratio": round(ddp_s / job_s, 3),
                "ratio_min": round(min(ratios), 3),
                "ratio_max": round(max(ratios), 3),
                "ms_job": round(1_000 * job_s / steps, 1),
                "ms_ddp": round(1_000 * ddp_s / steps, 1),
            }
            if not options.json:
                print(name, *(f"{key} {value}" for key, value in figures[name].items()), sep="  ", flush=True)
    return figures


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")
    parser.add_argument("--ranks", type=int, default=2)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--only", nargs="+", choices=list(CPU_CASES), default=list(CPU_CASES))
    options = parser.parse_args()
    configure_environment()  # the plain loop's processes inherit a worker's threads, instruction set and allocator
    figures = trio.run(measure, options)
    store_result("ranks", figures, **changed_options(parser, options, "device", "ranks", "short"))
    if options.json:
        print(json.dumps({**figures, "limit": LIMIT, "load_average_1min": os.getloadavg()[0]}, indent=2))
    return int(any(result["ratio"] < LIMIT for result in figures.values()))


if __name__ == "__main__":
    sys.exit(main())
