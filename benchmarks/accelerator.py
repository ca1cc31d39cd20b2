"""Counts the host synchronizations, transferred bytes and kernel launches of a training step on the mock GPU.

A worker's trainer runs with hashing, and the counts are those of 24 steps after a warm-up. One checkpoint falls among
them; only its bytes are left out. The device is as far behind the host as CUDA's launch queue allows. `launch_ratio`
compares with a plain loop with fused AdamW, under autocast for bf16. No figure depends on this machine's speed.

    make mock-cuda
    .venv/bin/python benchmarks/accelerator.py [--json] [--only mlp cnn resnet18 gpt lora] [--precision float32 bf16]

The published counts are those of the worst of several small models. A CUDA graph counts as one launch, so fewer
launches do not mean less arithmetic.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from unittest.mock import patch

import torch
from reporting.store import store_result
from workloads import models
from workloads.loops import order_for, plain_loop

from cyxnode.executor.device.determinism import choose_device, pin_torch
from cyxnode.executor.steps.checkpoints import Checkpoints
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.protocol.precision import PRECISIONS
from cyxnode.protocol.units import Precision

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))
import mock_cuda

LIMITS = {"syncs_per_step": 0.1, "bytes_to_host_per_step": 1_000, "launch_ratio": 1.15}
WARM_UP = 4
COUNTED = 24
BATCH = 2
MODELS = {
    "mlp": models.mlp,
    "cnn": models.cnn,
    "resnet18": partial(models.resnet18, side=32),
    "gpt": partial(models.gpt, width=128, context=32),
    "lora": models.lora,
}
"""Batches, images and the GPT's width are small: counts do not depend on sizes."""


class CountedComputation(Computation):
    """Records the mock GPU's cumulative counts at the beginning of each step."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.counts: dict[int, Counter[str]] = {}
        self._total = Counter[str]()

    def attempt(self, state, step, edges=None):
        counts = mock_cuda.take_counts()
        self._total.update(launches=counts.launches, syncs=counts.syncs.total(), bytes_to_host=counts.bytes["download"])
        self.counts[step] = self._total.copy()
        return super().attempt(state, step, edges)


def measure(name: str, precision: Precision, device: torch.device) -> dict[str, float]:
    """Return one model's counts per step, for the worker and for a plain loop."""
    torch.manual_seed(1)
    steps = WARM_UP + COUNTED + 1
    workload = MODELS[name](BATCH * steps)
    computation = CountedComputation(order_for(workload, BATCH, 1, precision), device)
    with patch.object(Checkpoints, "due", lambda _, step: step == WARM_UP + 1):  # a worker spaces them by the clock
        for _ in Trainer(computation, bytes_max=1 << 32).train():
            pass
    worker_counts = computation.counts[WARM_UP + COUNTED] - computation.counts[WARM_UP]
    run_plain_steps = plain_loop(workload, BATCH, device, precision)
    run_plain_steps(1)
    mock_cuda.take_counts()
    run_plain_steps(1)
    plain_launches = mock_cuda.take_counts().launches
    return {
        "syncs_per_step": worker_counts["syncs"] / COUNTED,
        "bytes_to_host_per_step": (worker_counts["bytes_to_host"] - computation.layout.state_bytes) / COUNTED,
        "launch_ratio": round(worker_counts["launches"] / COUNTED / plain_launches, 3),
        "launches_per_step": worker_counts["launches"] / COUNTED,
        "plain_launches_per_step": plain_launches,
    }


def within_limits(figures: dict[str, float]) -> bool:
    """Return whether one model meets all three targets."""
    return all(0 <= figures[key] <= limit for key, limit in LIMITS.items())


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", nargs="+", choices=list(MODELS), default=list(MODELS))
    parser.add_argument("--precision", nargs="+", choices=PRECISIONS, default=list(PRECISIONS))
    options = parser.parse_args()
    mock_cuda.restart_on_mock()
    pin_torch()
    device = choose_device("cuda")
    figures = {}
    for name in options.only:
        for precision in options.precision:
            label = name if precision == "float32" else f"{name}_{precision}"
            figures[label] = measure(name, precision, device)
            if not options.json:
                print(label, *(f"{key} {value}" for key, value in figures[label].items()), sep="  ", flush=True)
    store_result("accelerator", figures)
    if options.json:
        print(json.dumps(figures, indent=2))
    return int(not all(map(within_limits, figures.values())))


if __name__ == "__main__":
    sys.exit(main())
