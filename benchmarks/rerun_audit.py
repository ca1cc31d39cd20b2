"""Measures what `job audit --rerun` says about honest and planted runs, in float32 and bf16.

    python benchmarks/rerun_audit.py [--calibration] [--json]

The executor trains four small models for 200 steps, with AdamW and a linear decay. The rerun uses AVX2, and the
audited runs use AVX-512 and SSE, each in its own process. On each of those two, a job is run

- honestly;
- with one random step on another batch, for which the true loss is reported;
- with one random loss reported 1 % too low.

A planted run counts only if its honest twin passes, since it would be "different" anyway. The limits in
`client/audit/comparison.py` were chosen on the seeds of `--calibration`. The published figures use other seeds.

The models have width 32 and learn synthetic data. The published figures come from two seeds.
"""

from __future__ import annotations

import argparse
import json
import os
import random
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from multiprocessing import get_context
from typing import Any
from unittest.mock import patch

import torch
from calibration.families import FAMILIES, add_loss_weights, weighted_loss
from reporting.store import store_result

from cyxnode.client.audit.comparison import Comparison, RunOutput, compare_runs
from cyxnode.executor.data.columns import Columns
from cyxnode.executor.data.tensors import read_tensors
from cyxnode.executor.device.determinism import CpuSettings, Instructions, pin_torch, supported_instructions
from cyxnode.executor.program.document import decode_document
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.delivery import first_weights
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.jobs.order import Recipe, order_of
from cyxnode.protocol.order import TrainOrder
from cyxnode.protocol.precision import PRECISIONS
from cyxnode.protocol.units import Precision

STEPS = 200
WIDTH = 32
LEARNING_RATES = {"Llama LoRA": 2e-4, "GPT": 1e-3, "MLP": 1e-3, "ResNet": 1e-3}
CALIBRATION_SEEDS = (1, 2)
UNSEEN_SEEDS = (101, 102)
FALSE_LOSS_FACTOR = 0.99
RERUN_INSTRUCTIONS: Instructions = "avx2"
AUDITED_INSTRUCTIONS: tuple[Instructions, ...] = ("avx512", "default")
Runs = dict[str, RunOutput]  # by "honest", "false_step" or "false_loss"


@dataclass(frozen=True, slots=True)
class Job:
    family: str
    order: TrainOrder
    blobs: dict[str, bytes]


def capture_job(name: str, precision: Precision, seed: int) -> Job:
    family = FAMILIES[name]
    torch.manual_seed(seed)
    module = family.make(WIDTH)
    data = family.data()
    batch = {key: column[: family.batch_size] for key, column in data.items()}
    add_loss_weights(module, batch)
    captured = capture(module, weighted_loss, batch, precision=precision)
    recipe = Recipe(max_steps=STEPS, learning_rate=LEARNING_RATES[name], schedule="linear", clip=1.0, seed=seed)
    order, blobs = order_of(captured, Columns({key: column.numpy() for key, column in data.items()}), None, recipe)
    return Job(name, order, {cid: bytes(blob) for cid, blob in blobs.items()})


def train(job: Job, instructions: Instructions) -> Runs:
    """Return a job's honest run and, unless this is the rerun, the planted ones."""
    pin_torch()
    compute = Computation(check_order(job.order, job.blobs), torch.device("cpu"))
    false_step = random.Random(f"{job.family} {job.order.seed} {instructions}").randrange(STEPS)
    states = {"honest": compute.new_first()}
    losses = {"honest": list[tuple[int, float]]()}
    for step in range(STEPS):
        if step == false_step and instructions != RERUN_INSTRUCTIONS:
            states["false_step"] = {name: tensor.clone() for name, tensor in states["honest"].items()}
            losses["false_step"] = list(losses["honest"])
        for kind, state in states.items():
            attempt = compute.attempt(state, step)
            losses[kind].append((step + 1, float(attempt.metrics[0])))
            if (kind, step) == ("false_step", false_step):
                attempt = compute.attempt(state, (step + STEPS // 2) % STEPS)
            states[kind] = compute.update(state, attempt.tensors, step, inplace=True)
    runs = {
        kind: RunOutput({STEPS: read_tensors(bytes(compute.deliver(state)))}, {"loss": losses[kind]})
        for kind, state in states.items()
    }
    false_losses = list(losses["honest"])
    false_losses[false_step] = (false_step + 1, FALSE_LOSS_FACTOR * false_losses[false_step][1])
    return runs | {"false_loss": replace(runs["honest"], curves={"loss": false_losses})}


def train_all(jobs: list[Job], instructions: Instructions) -> list[Runs]:
    """Train in a new process, because PyTorch chooses its kernels when it is imported."""
    settings = CpuSettings(instructions)
    settings.check()
    with patch.dict(os.environ, settings.environment), ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return list(pool.map(train, jobs, [instructions] * len(jobs)))


def summarise(audits: list[dict[str, Comparison]]) -> dict[str, Any]:
    """Count the verdicts of one family and precision."""
    stable_audits = [audit for audit in audits if audit["honest"].verdict != "different"]
    figures = {}
    for kind in audits[0]:
        comparisons = [audit[kind] for audit in (audits if kind == "honest" else stable_audits)]
        figures[kind] = {
            "different": sum(comparison.verdict == "different" for comparison in comparisons),
            "of": len(comparisons),
        }
        if kind != "false_loss":
            distances = [audit[kind].weights.distance for audit in audits]
            figures[kind] |= {"min_distance": min(distances), "max_distance": max(distances)}
    return figures


def measure(seeds: tuple[int, ...]) -> dict[str, Any]:
    jobs = [capture_job(name, precision, seed) for precision in PRECISIONS for name in LEARNING_RATES for seed in seeds]
    reruns = train_all(jobs, RERUN_INSTRUCTIONS)
    audits = defaultdict(list)
    for instructions in AUDITED_INSTRUCTIONS:
        for job, runs, rerun in zip(jobs, train_all(jobs, instructions), reruns, strict=True):
            order = job.order
            start = first_weights(decode_document(job.blobs[order.program]), job.blobs[order.first_state])
            audit = {kind: compare_runs(start, run, rerun["honest"], order.precision) for kind, run in runs.items()}
            audits[order.precision, job.family].append(audit)
    return {
        precision: {name: summarise(audits[precision, name]) for name in LEARNING_RATES} for precision in PRECISIONS
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--calibration", action="store_true", help="use the seeds on which the limits were chosen")
    parser.add_argument("--json", action="store_true", help="print the figures on one line")
    options = parser.parse_args()
    if "avx512" not in supported_instructions():
        parser.error("this benchmark needs a CPU with AVX-512, which one of its workers uses")
    figures = measure(CALIBRATION_SEEDS if options.calibration else UNSEEN_SEEDS)
    print(json.dumps(figures, indent=None if options.json else 1))
    store_result("rerun_audit", figures, calibration=options.calibration or None)


if __name__ == "__main__":
    main()
