"""Checks the limits of float32 steps and the floor for dead steps on small models of many families.

Each job is really trained. At early and late steps, workers with other instruction sets or a Winograd kernel compute
the gradient and the update, and so do cheaters; a juror on AVX2 judges each. Every step's active gradient entries are
counted too, also at ten times the learning rate. The `unseen` jobs have other models, seeds, widths and optimizer
settings. It needs x86 and `pip install transformers peft`.

The jobs have 60 steps, and cheaters compute the last one.

    .venv/bin/python benchmarks/step_limits.py [--json] [--jobs calibration|unseen] [--only FAMILY]
"""

from __future__ import annotations

import argparse
import json
import os
import pickle
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from calibration.families import FAMILIES
from calibration.jobs import CPU, Job, Plan, outcome_of, result_of
from calibration.workers import JUROR, MACHINES, Winograd
from reporting.store import store_result

from cyxnode.executor.device.determinism import pin_torch
from cyxnode.executor.device.gradients import count_active, gradients_of
from cyxnode.executor.judging import rule, update
from cyxnode.executor.judging.finding import StepFinding
from cyxnode.executor.judging.port import State
from cyxnode.executor.optimizers.rounding import ROUNDINGS_MAX
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.order import Recipe
from cyxnode.protocol.dead_steps import JUROR_FLOOR, WORKER_FLOOR
from cyxnode.protocol.errors import OrderAtFault

CALIBRATED = "MLP", "ResNet", "GPT"
UNSEEN = "U-Net", "ViT", "Llama LoRA", "LSTM", "mixture of experts", "text CNN"
CONVOLUTIONAL = "ResNet", "U-Net"
"""The families with 3x3 convolutions, to which the Winograd kernel applies."""
RevealedStep = tuple[State, bytes]
"""A step as a worker reveals it: the gradient together with the next state, and the activation masks."""


def plans(jobs: str) -> Iterator[Plan]:
    if jobs == "calibration":
        for family in CALIBRATED:
            steps = 0, 1, 2, 30, 59
            yield Plan(family, 32, Recipe(learning_rate=3e-3, weight_decay=0.01, seed=1), steps, 0)
            yield Plan(family, 32, Recipe(optimizer="sgd", learning_rate=0.03, momentum=0.9, seed=2), steps, 0)
        return
    adam = Recipe(
        optimizer="adam", learning_rate=2e-3, weight_decay=1e-4, betas=(0.8, 0.95), schedule="cosine", seed=11
    )
    sgd = Recipe(optimizer="sgd", learning_rate=0.05, momentum=0.9, weight_decay=5e-4, clip=1.0, seed=12)
    recipes = [adam, replace(sgd, nesterov=True), adam, replace(sgd, dampening=0.5), adam, sgd]
    for family, recipe in zip(UNSEEN, recipes, strict=True):
        yield Plan(family, 24, recipe, (0, 1, 5, 30, 59), 0)


def reveal_step(compute: Computation, state: State, step: int, gradient: State | None = None) -> RevealedStep:
    gradient = gradient or compute.gradient(state, step)
    return {**gradient, **compute.update(state, gradient, step)}, compute.sides(state, step)


def work(task: Path) -> None:
    """Replace the jobs in the task file by their steps, as computed with this process's instruction set."""
    results = []
    for order, blobs, states in pickle.loads(task.read_bytes()):
        compute = Computation(check_order(order, blobs), CPU)
        results.append({step: reveal_step(compute, state, step) for step, state in states.items()})
    torch.save(results, task)


def compute_on_other_machines(jobs: list[Job]) -> dict[str, list[dict[int, RevealedStep]]]:
    """Compute the jobs' steps in processes with other instruction sets, and return them by machine."""
    tasks = [(job.order, {cid: bytes(blob) for cid, blob in job.blobs.items()}, job.states) for job in jobs]
    results = {}
    with tempfile.TemporaryDirectory() as folder:
        for machine in ("avx512" if "avx512f" in Path("/proc/cpuinfo").read_text() else "native", "default"):
            task = Path(folder, machine)
            task.write_bytes(pickle.dumps(tasks))
            variables = {name: value for name, value in {**os.environ, **MACHINES[machine][0]}.items() if value}
            subprocess.run([sys.executable, __file__, "--work", str(task)], env=variables, check=True)
            results[machine] = torch.load(task)
    return results


def judge_revealed_step(job: Job, step: int, after: State, masks: bytes) -> StepFinding:
    compute = job.compute
    before = job.states[step]

    def with_worker_masks() -> Generator[None, None, Computation]:
        yield
        return compute.with_masks(masks)

    return result_of(
        rule.judge_step(compute, step, before, after, compute.gradient(before, step), step, with_worker_masks)
    )


def lowest_active_share(job: Job, rate_factor: int) -> float:
    """Return the fewest active gradient entries of any step, as a share of the first step's.

    The job trains at `rate_factor` times its learning rate, until it ends or diverges.
    """
    compute = job.at_rate(rate_factor * job.plan.recipe.learning_rate)
    state = compute.first
    counts = []
    with suppress(OrderAtFault):
        for step in range(job.plan.steps[-1] + 1):
            gradient = compute.gradient(state, step)
            counts.append(count_active(gradients_of(gradient)))
            state = compute.update(state, gradient, step)
    return round(min(counts) / counts[0], 3)


def measure(job_plans: list[Plan]) -> dict[str, Any]:
    jobs = [Job(plan, "float32") for plan in job_plans]
    machines = compute_on_other_machines(jobs)
    roundings = 0.0
    shares = {}
    honest = defaultdict[str, list[StepFinding]](list)
    cheats = defaultdict[str, list[StepFinding]](list)
    for number, job in enumerate(jobs):
        name = f"{job.plan.family}, {job.plan.recipe.optimizer}"
        compute = job.compute
        print(f"judging {name}", file=sys.stderr)
        for step, state in job.states.items():
            workers = {machine: results[number][step] for machine, results in machines.items()}
            if job.plan.family in CONVOLUTIONAL:
                with Winograd():
                    gradient = compute.gradient(state, step)
                workers["Winograd"] = reveal_step(compute, state, step, gradient)
            for worker, (after, masks) in workers.items():
                honest[worker].append(judge_revealed_step(job, step, after, masks))
                error = update.check_update(compute.optimizer(step), state, after).excess
                roundings = max(roundings, error * ROUNDINGS_MAX)
        step, state = list(job.states.items())[-1]
        for cheat, gradient in job.cheated_gradients(step):
            cheats[cheat].append(judge_revealed_step(job, step, *reveal_step(compute, state, step, gradient)))
        shares[name] = [lowest_active_share(job, rate_factor) for rate_factor in (1, 10)]
    return {
        "honest": {name: summarize(findings, "largest", max) for name, findings in honest.items()},
        "cheats": {name: summarize(findings, "least", min) for name, findings in cheats.items()},
        "largest error of an update, in roundings": round(roundings, 2),
        "lowest share of active entries, at 1 and 10 times the rate": shares,
    }


def summarize(findings: list[StepFinding], label: str, extreme: Any) -> dict[str, float]:
    """Count the outcomes, and add the largest or smallest error as a share of the limit."""
    excess = float(f"{extreme(finding.excess for finding in findings):.3g}")
    return {**Counter(map(outcome_of, findings)), f"{label} share of the limit": excess}


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--jobs", choices=("calibration", "unseen"), default="calibration")
    parser.add_argument("--only", choices=list(FAMILIES))
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--work", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    pin_torch()
    if arguments.work:
        work(arguments.work)
        return 0
    if any(os.environ.get(name) != value for name, value in JUROR.items()):  # Libraries read these at start-up.
        os.execve(sys.executable, [sys.executable, *sys.argv], {**os.environ, **JUROR})
    figures = measure([plan for plan in plans(arguments.jobs) if arguments.only in (None, plan.family)])
    limits = {"whole": rule.WHOLE_MAX, "tensor": rule.PART_MAX, "roundings": ROUNDINGS_MAX}
    limits |= {"worker's floor": WORKER_FLOOR, "juror's floor": JUROR_FLOOR}
    slashed = any("slashed" in row for row in figures["honest"].values())
    passed = not slashed and not any("passed" in row for row in figures["cheats"].values())
    cpu_s = round(time.process_time() + sum(os.times()[2:4]))
    report = {"torch": torch.__version__, "cpu_s": cpu_s, "limits": limits, **figures, "passed": passed}
    store_result(f"step_limits_{arguments.jobs}", report, only=arguments.only)
    print(
        json.dumps(report, indent=1)
        if arguments.json
        else "\n".join(f"{key}: {figure}" for key, figure in report.items())
    )
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
