"""Calibrates the limits of float32 steps and the floor for dead steps.

Each job is really trained. At early and late steps, workers with other instruction sets or a Winograd kernel compute
the gradient and the update, and so do cheaters; a juror on AVX2 judges each. Every step's active gradient entries are
counted too, also at ten times the learning rate. The `unseen` jobs have other models, seeds, widths and optimizer
settings. It needs x86 and `pip install transformers peft`.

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
from calibration.workers import JUROR, MACHINES, Quantized, Winograd
from reporting.store import store_result

from cyxnode.executor.device.determinism import pin_torch
from cyxnode.executor.device.gradients import count_active, gradients_of
from cyxnode.executor.judging import rule, update
from cyxnode.executor.judging.finding import StepFinding
from cyxnode.executor.judging.port import State
from cyxnode.executor.optimizers.rounding import ROUNDINGS_MAX
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.frontend.jobs.order import Recipe
from cyxnode.protocol.dead_steps import JUROR_FLOOR, WORKER_FLOOR
from cyxnode.protocol.errors import OrderAtFault

CALIBRATED = "MLP", "ResNet", "GPT"
UNSEEN = "U-Net", "ViT", "Llama LoRA", "LSTM", "mixture of experts", "text CNN"
CONVOLUTIONAL = "ResNet", "U-Net"  # with 3x3 kernels
Shown = tuple[State, bytes]  # the gradient with the state after it, and the activation masks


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


def shown(compute: Computation, state: State, step: int, gradient: State | None = None) -> Shown:
    gradient = gradient or compute.gradient(state, step)
    return {**gradient, **compute.update(state, gradient, step)}, compute.sides(state, step)


def work(task: Path) -> None:
    """In a process of its own: replace the jobs in the file by what this machine shows of their steps."""
    results = []
    for order, blobs, states in pickle.loads(task.read_bytes()):
        compute = Computation(check_order(order, blobs), CPU)
        results.append({step: shown(compute, state, step) for step, state in states.items()})
    torch.save(results, task)


def on_other_machines(jobs: list[Job]) -> dict[str, list[dict[int, Shown]]]:
    tasks = [(job.order, {cid: bytes(blob) for cid, blob in job.blobs.items()}, job.states) for job in jobs]
    found = {}
    with tempfile.TemporaryDirectory() as folder:
        for machine in ("avx512" if "avx512f" in Path("/proc/cpuinfo").read_text() else "native", "default"):
            (task := Path(folder, machine)).write_bytes(pickle.dumps(tasks))
            variables = {name: value for name, value in {**os.environ, **MACHINES[machine][0]}.items() if value}
            subprocess.run([sys.executable, __file__, "--work", str(task)], env=variables, check=True)
            found[machine] = torch.load(task)
    return found


def tf32(x: torch.Tensor, sides: tuple[int, ...]) -> torch.Tensor:
    return ((x.contiguous().view(torch.int32) + 2**12) >> 13 << 13).view(torch.float32)


def judged(job: Job, step: int, after: State, sides: bytes) -> StepFinding:
    compute = job.compute
    before = job.states[step]

    def elsewhere() -> Generator[None, None, Computation]:
        yield
        return compute.taking(sides)

    return result_of(rule.judge_step(compute, step, before, after, compute.gradient(before, step), step, elsewhere))


def lowest_active_share(job: Job, times: int) -> float:
    """Of the first step's active entries, over a training at so many `times` the rate, until it diverges."""
    compute = job.at_rate(times * job.plan.recipe.learning_rate)
    state = compute.first
    counts = []
    with suppress(OrderAtFault):
        for step in range(job.plan.steps[-1] + 1):
            gradient = compute.gradient(state, step)
            counts.append(count_active(gradients_of(gradient)))
            state = compute.update(state, gradient, step)
    return round(min(counts) / counts[0], 3)


def measure(chosen: list[Plan]) -> dict[str, Any]:
    jobs = [Job(plan, "float32") for plan in chosen]
    machines = on_other_machines(jobs)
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
                workers["Winograd"] = shown(compute, state, step, gradient)
            for worker, (after, sides) in workers.items():
                honest[worker].append(judged(job, step, after, sides))
                error = update.check_update(compute.optimizer(step), state, after).excess
                roundings = max(roundings, error * ROUNDINGS_MAX)
        step, state = list(job.states.items())[-1]
        with Quantized(tf32):
            cheated = {"TF32": compute.gradient(state, step)}
        for cheat, gradient in (cheated | dict(job.cheated_gradients(step))).items():
            cheats[cheat].append(judged(job, step, *shown(compute, state, step, gradient)))
        shares[name] = [lowest_active_share(job, times) for times in (1, 10)]
    return {
        "honest": {name: summary(findings, "largest", max) for name, findings in honest.items()},
        "cheats": {name: summary(findings, "least", min) for name, findings in cheats.items()},
        "largest error of an update, in roundings": round(roundings, 2),
        "lowest share of active entries, at 1 and 10 times the rate": shares,
    }


def summary(findings: list[StepFinding], word: str, extreme: Any) -> dict[str, float]:
    excess = float(f"{extreme(one.excess for one in findings):.3g}")
    return {**Counter(map(outcome_of, findings)), f"{word} share of the limit": excess}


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
    if any(os.environ.get(name) != value for name, value in JUROR.items()):  # libraries read them when they load
        os.execve(sys.executable, [sys.executable, *sys.argv], {**os.environ, **JUROR})
    found = measure([plan for plan in plans(arguments.jobs) if arguments.only in (None, plan.family)])
    limits = {"whole": rule.WHOLE_MAX, "tensor": rule.TENSOR_MAX, "roundings": ROUNDINGS_MAX}
    limits |= {"worker's floor": WORKER_FLOOR, "juror's floor": JUROR_FLOOR}
    slashed = any("slashed" in row for row in found["honest"].values())
    passed = not slashed and not any("passed" in row for row in found["cheats"].values())
    cpu_s = round(time.process_time() + sum(os.times()[2:4]))
    report = {"torch": torch.__version__, "cpu_s": cpu_s, "limits": limits, **found, "passed": passed}
    store_result(f"step_limits_{arguments.jobs}", report, only=arguments.only)
    print(json.dumps(report, indent=1) if arguments.json else "\n".join(f"{key}: {one}" for key, one in report.items()))
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
