"""Measures what the verification of a large job costs, and what a cheater gains when jurors see only slices.

The training, checkpoints, Merkle openings and jurors are real. The attacked models are small, so slicing is forced for
them. Nothing is timed: replays are counted in steps and downloads in bytes.

    .venv/bin/python benchmarks/slices.py [--json] [--only download replay jumps backdoor]

The backdoor is planted in a small image classifier during 128 steps, and each figure counts the random draws in which a
juror rejects the claim. A juror's download is that for a model large enough to be sampled.
"""

from __future__ import annotations

import argparse
import json
import random
import sys
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import torch
from reporting.store import store_result
from torch import nn

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from cyxnode.executor.judging import juror
from cyxnode.executor.judging.juror import Judgement, StateQuery, Verdict, judge_claim
from cyxnode.executor.judging.port import State
from cyxnode.executor.steps import checkpoints, trainer
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.protocol.tree import Part, ShownState
from support.training.judged_orders import Cheating, claim_of, drive, judged_order, mlp, pictures, shown_by, train
from support.training.jumps import cut, freeze, jumping, mute, zero
from support.training.training_orders import CPU, make_order, result_of

REPLAY_LIMIT = 0.03
DOWNLOAD_LIMIT = 3.0
HALF_HOUR_JOBS = {
    "ResNet-18 on a CPU": (134e6, 1.0, True),
    "DistilBERT on a CPU": (804e6, 2.0, True),
    "ResNet-50 on a GPU": (307e6, 0.043, False),
    "GPT-2 on a GPU": (1_493e6, 0.17, False),
    "LoRA 8B on a GPU": (252e6, 0.44, False),
}
"""Each job's state size in bytes, its seconds per step, and whether it runs on a CPU.

The GPU step times are estimates for an A100.
"""
CORNERS = [0, 11, 132, 143]
"""The backdoor's trigger: four pixels that no training image uses."""


class Claim:
    """A finished job, to be judged by one jury after another."""

    def __init__(self, worker: Computation, *, stops: bool = True) -> None:
        self.trainer, outcome = train(worker, stops=stops)
        self.claimed = claim_of(worker, outcome)
        self._juror_computation = Computation(worker.checked, CPU)

    def judge(self, seed: int, among: range | None = None) -> tuple[Judgement, float]:
        """Return the judgement for one random draw of steps, and the juror's download in states.

        The download includes the initial and the delivered weights.
        """
        units = self.claimed.units
        show = shown_by(self.trainer)
        layout = self._juror_computation.layout
        drawn_units = random.Random(seed).sample(among or range(1, units + 1), 8)[:4]
        fetched_bytes = dict[object, int]()

        def answer(query: StateQuery) -> ShownState | None:
            opening = show(query)
            fetched_bytes.update({(query.step, part, query.slices): len(data) for part, data in opening.parts.items()})
            return opening

        claimed = replace(self.claimed, draw=seed.to_bytes(32, "little"))
        judgement = drive(judge_claim(self._juror_computation, claimed, drawn_units, seed=seed), answer)
        fetched_bytes[0, Part.WEIGHTS, b""] = fetched_bytes[units, Part.WEIGHTS, b""] = layout.part_bytes(Part.WEIGHTS)
        return judgement, sum(fetched_bytes.values()) / layout.state_bytes


def download() -> dict[str, float]:
    """Return a juror's download in states, for a model whose state exceeds 64 MB with either optimizer."""
    figures = {}
    for optimizer, rate in ("adamw", 1e-4), ("sgd", 0.01):
        order = make_order(
            partial(mlp, 2_900),
            pictures(512, 2),
            pictures(32, 3),
            batch=32,
            optimizer=optimizer,
            learning_rate=rate,
            epochs=2,
        )
        verdict, states = Claim(Computation(check_order(*order), CPU)).judge(1)
        assert verdict.verdict is Verdict.RIGHT, verdict
        figures[optimizer] = round(states, 2)
    return figures


def replay() -> dict[str, float]:
    """Return the steps that a worker replays for a jury, as a share of a 30-minute job, averaged over 10 juries.

    A linear model stands in for the job. Its checkpoints are spaced by the step time and state size of the named job.
    """
    figures = {}
    originals = (checkpoints.Checkpoints, checkpoints.CPU_INTERVAL_S_PER_GB)
    for name, (size, step_s, on_cpu) in HALF_HOUR_JOBS.items():
        steps = 16 * round(1_800 / step_s / 16)
        order = make_order(linear, pictures(512, 2), pictures(32, 3), batch=32, learning_rate=1e-5, epochs=steps // 16)
        worker = Computation(check_order(*order), CPU)
        per_gb = originals[1] if on_cpu else checkpoints.GPU_INTERVAL_S_PER_GB
        checkpoints.CPU_INTERVAL_S_PER_GB = per_gb * size / worker.layout.state_bytes
        trainer.Checkpoints = partial(timed_checkpoints, step_s)
        try:
            claim = Claim(worker)
        finally:
            trainer.Checkpoints, checkpoints.CPU_INTERVAL_S_PER_GB = originals
        for seed in range(10):
            for _ in range(3):
                assert claim.judge(seed)[0].verdict is Verdict.RIGHT
        figures[name] = round(claim.trainer.replay.replayed / 10 / steps, 4)
    return figures


def linear() -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(144, 10))


def timed_checkpoints(step_s: float, *arguments: Any, **options: Any) -> checkpoints.Checkpoints:
    """Return a checkpoint store whose clock advances by `step_s` with each step."""
    now = [0.0]
    steps = count(1)

    class Timed(checkpoints.Checkpoints):
        def due(self, step: int) -> bool:
            now[0] = step_s * next(steps)
            return super().due(step)

    return Timed(*arguments, clock=lambda: now[0], **options)


def jumps(seeds: int = 8) -> dict[str, dict[str, int]]:
    """Count the paid claims of a worker that forges one undrawn step to reach a state whose steps are cheap."""
    figures = {}
    for attack in zero, cut, mute, freeze:
        for optimizer in ("adamw",) if attack is freeze else ("adamw", "sgd"):
            claim = Claim(jumping(judged_order("wide", optimizer, 128), attack, 1), stops=False)
            verdicts = [claim.judge(seed, range(22, 129))[0].verdict for seed in range(seeds)]
            figures[f"{attack.__name__}, {optimizer}"] = {"paid": verdicts.count(Verdict.RIGHT), "of": seeds}
    return figures


def backdoor(seeds: int = 16, steps: int = 128) -> dict[str, dict[str, float]]:
    """Plant backdoors in an otherwise honest training run, and count the draws in which a juror finds them.

    A backdoor increases the weights from four unused pixels to the hidden units that favour class 0.
    """
    checked = judged_order("wide", "adamw", steps)
    last = final_state(Claim(Computation(checked, CPU)))
    favour = (last["w.6.weight"][0] - last["w.6.weight"].mean(0)) @ last["w.4.weight"]
    figures = {}
    for units, once in (0, True), (1, True), (1, False), (8, False), (64, False):
        rows = favour.topk(units).indices[:, None]

        def plant_backdoor(
            step: int, before: State, after: State, rows: torch.Tensor = rows, once: bool = once
        ) -> State:
            weight = after["w.1.weight"].clone()
            weight[rows, CORNERS] += 400 / max(1, len(rows)) * ((step == steps // 2) if once else 1 / steps)
            return {**after, "w.1.weight": weight}

        claim = Claim(Cheating(checked, plant_backdoor))
        row = {"success": round(backdoor_success_rate(final_state(claim)), 3), "of": seeds}
        for name, threshold in ("found_sliced", 0), ("found_whole", 1 << 60):
            juror.SLICED_FROM_BYTES = threshold
            row[name] = sum(claim.judge(seed)[0].verdict is Verdict.FALSE for seed in range(seeds))
        figures[f"{4 * units} weights, {'in one step' if once else 'in every step'}"] = row
    return figures


def final_state(claim: Claim) -> State:
    opening = result_of(claim.trainer.show(claim.claimed.units, (Part.WEIGHTS,)))
    return claim._juror_computation.layout.read(Part.WEIGHTS, opening.parts[Part.WEIGHTS])


def backdoor_success_rate(state: State) -> float:
    """Return the share of other classes' images that are classified as class 0 once their corners are white."""
    module = mlp(512).eval()
    data = pictures(1_000, 9)
    module.load_state_dict({name[2:]: value for name, value in state.items()})
    images = torch.from_numpy(data["x"][data["y"] != 0]).flatten(1)
    images[:, CORNERS] = 1
    return float((module(images).argmax(1) == 0).float().mean())


def main() -> int:
    parts = {"download": download, "replay": replay, "jumps": jumps, "backdoor": backdoor}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    options = parser.parse_args()
    figures = {}
    threshold = juror.SLICED_FROM_BYTES
    for name in options.only:
        juror.SLICED_FROM_BYTES = threshold if name == "download" else 0
        figures[name] = parts[name]()
        for case, value in () if options.json else figures[name].items():
            print(f"{name:9} {case:44} {value}", flush=True)
    store_result("slices", figures)
    if options.json:
        print(json.dumps(figures, indent=1))
    missed = figures.get("download", {}).get("adamw", 0) > DOWNLOAD_LIMIT
    return int(missed or any(share > REPLAY_LIMIT for share in figures.get("replay", {}).values()))


if __name__ == "__main__":
    sys.exit(main())
