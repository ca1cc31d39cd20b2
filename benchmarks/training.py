"""Compares the wall time of a worker's training, with hashing and checkpoints, with a plain loop with fused AdamW.

Both run in this process and take turns, one epoch each; the first pair is a warm-up. `ratio` is that of the total
times, so the few epochs with a checkpoint count. An epoch ends only when its last state is hashed.

On the CPU the process keeps to two cores, and both sides use one thread, a worker's default, and then two. The limit of
1.05 holds for one thread: with two, no core is free for the hash. With `--device cuda` the models are of a GPU's size
and train in bf16, the plain loop uses autocast and nondeterministic kernels, and the limit is 1.10.

    .venv/bin/python benchmarks/training.py [--json] [--device cuda] [--pairs N] [--only NAME ...] [--threads N ...]
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import torch
from reporting.store import changed_options, store_result
from workloads import models
from workloads.loops import order_for, plain_loop

from cyxnode.executor.device.determinism import ENVIRONMENT, pin_torch
from cyxnode.executor.kernels.registry import fallback_reason
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.events import EpochDone
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.protocol.units import Precision

CPU_LIMIT = 1.05
GPU_LIMIT = 1.10
CHECKPOINT_BYTES = 4 * 1024**3


class Case(NamedTuple):
    """A workload, its batch size, and the steps of an epoch."""

    make: Callable[[int], models.Workload]
    batch: int
    steps: int
    has_target: bool = True
    """Whether the target applies. It does not for steps so short that they only show the fixed cost of hashing."""


CPU_CASES = {
    "cnn": Case(models.cnn, 32, 50),
    "resnet18": Case(models.resnet18, 8, 24),
    "gpt": Case(models.gpt, 4, 4),
    "cnn_batch4": Case(models.cnn, 4, 100, has_target=False),
}
GPU_CASES = {
    "resnet18": Case(partial(models.resnet18, side=224), 64, 40),
    "gpt": Case(partial(models.gpt, width=768, blocks=12, context=1_024, vocabulary=8_192), 4, 20),
}


def measure(case: Case, device: torch.device, precision: Precision, pairs: int) -> dict[str, float]:
    """Time alternating epochs of the worker and the plain loop on one model, and return their ratios."""
    torch.manual_seed(1)
    workload = case.make(case.batch * case.steps)
    threads = torch.get_num_threads()
    torch.set_num_threads(len(os.sched_getaffinity(0)))  # Capture runs some steps on the CPU.
    checked = order_for(workload, case.batch, pairs + 1, precision)
    torch.set_num_threads(threads)
    compute = Computation(checked, device, sys.maxsize)  # Like the plain loop, it has no memory limit.
    training = Trainer(compute, bytes_max=CHECKPOINT_BYTES).train()
    plain = plain_loop(workload, case.batch, device, precision)

    def time_epoch(epoch: Callable[[], object]) -> float:
        start_s = time.perf_counter()
        epoch()
        torch.get_device_module(device).synchronize()
        return time.perf_counter() - start_s

    def run_worker_epoch() -> EpochDone:
        return next(event for event in training if isinstance(event, EpochDone))

    times = [(time_epoch(run_worker_epoch), time_epoch(partial(plain, case.steps))) for _ in range(pairs + 1)][1:]
    training.close()
    worker_s, plain_s = map(sum, zip(*times, strict=True))
    ratios = [worker_epoch_s / plain_epoch_s for worker_epoch_s, plain_epoch_s in times]
    return {
        "ratio": round(worker_s / plain_s, 3),
        "ratio_min": round(min(ratios), 3),
        "ratio_median": round(statistics.median(ratios), 3),
        "ratio_max": round(max(ratios), 3),
        "ms_executor": round(1_000 * worker_s / pairs / case.steps, 2),
        "ms_plain": round(1_000 * plain_s / pairs / case.steps, 2),
        "state_mb": round(compute.layout.state_bytes / 1e6, 2),
    }


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--only", nargs="+", choices=list(CPU_CASES), default=list(CPU_CASES))
    parser.add_argument("--threads", nargs="+", type=int, default=[1, 2], help="numbers of CPU threads to measure with")
    options = parser.parse_args()
    if not ENVIRONMENT.items() <= os.environ.items():  # Libraries read these variables only at start-up.
        os.execve(sys.executable, [sys.executable, *sys.argv], {**os.environ, **ENVIRONMENT})
    pin_torch()
    on_cpu = options.device == "cpu"
    if on_cpu:
        os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:2])
    elif not torch.cuda.is_available():
        parser.error("torch finds no CUDA device")
    device = torch.device("cpu") if on_cpu else torch.device("cuda", 0)
    if reason := fallback_reason(device):
        print(f"hashing on the host: {reason}", file=sys.stderr)
    cases, limit = (CPU_CASES, CPU_LIMIT) if on_cpu else (GPU_CASES, GPU_LIMIT)
    precision: Precision = "float32" if on_cpu else "bf16"
    figures = {}
    exceeded = False
    for threads in options.threads if on_cpu else [1]:
        torch.set_num_threads(threads)
        for name in (name for name in cases if name in options.only):
            label = f"{name} {precision}" + (f" {threads} threads" if threads > 1 else "")
            figures[label] = measure(cases[name], device, precision, options.pairs)
            exceeded |= cases[name].has_target and threads == 1 and figures[label]["ratio"] > limit
            if not options.json:
                print(label, *(f"{key} {value}" for key, value in figures[label].items()), sep="  ", flush=True)
    store_result("training", figures, **changed_options(parser, options, "device"))
    if options.json:
        print(json.dumps({**figures, "limit": limit, "load_average_1min": os.getloadavg()[0]}, indent=2))
    return int(exceeded)


if __name__ == "__main__":
    sys.exit(main())
