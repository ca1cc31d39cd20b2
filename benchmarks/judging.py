"""What jurors compute, as a share of the training that they judge, in CPU time; the goal is 3 %.

Three jurors judge `examples/digits.py`, trained for some 1,000 steps: four steps each. Beside it: what the worker
computes to make their states again.

    .venv/bin/python benchmarks/judging.py [--json] [--epochs N] [--room BYTES]
"""

from __future__ import annotations

import argparse
import json
import math
import random
import runpy
import sys
import time
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import TypeVar

import torch

from cyxnode.executor.device.determinism import pin_torch
from cyxnode.executor.judging.juror import ClaimedSteps, StateQuery, Verdict, Work, judge_claim
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import CheckedOrder, check_order
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.frontend.jobs.job import Job, prepare
from cyxnode.frontend.jobs.order import Recipe
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.tree import ShownState

EXAMPLE = Path(__file__).parents[1] / "examples" / "digits.py"
CPU = torch.device("cpu")
LIMIT = 0.03
JURORS = 3
JUDGED = 4
REPETITIONS = 3
T = TypeVar("T")


def digits(epochs: int) -> CheckedOrder:
    """The example, trained for so long."""
    torch.manual_seed(7)
    file = runpy.run_path(str(EXAMPLE))
    recipe = Recipe(epochs=epochs, learning_rate=file["learning_rate"], weight_decay=file["weight_decay"], seed=7)
    prepared = prepare(Job(model=file["model"], data=file["data"], batch_size=file["batch_size"], recipe=recipe))
    return check_order(prepared.order, prepared.blobs)


def finish(work: Generator[object, None, T]) -> T:
    """What a generator returns."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result


def questions(work: Work, trainer: Trainer) -> Iterator[tuple[StateQuery, ShownState]]:
    """All that a juror asks for, with what it is shown."""
    shown = None
    while True:
        try:
            asked = work.send(shown)
        except StopIteration as end:
            assert end.value.verdict is Verdict.RIGHT, end.value
            return
        shown = None
        if asked is not None:
            shown = finish(trainer.show(asked.step, asked.parts))
            yield asked, shown


def answer(work: Work, answers: Iterator[ShownState]) -> None:
    """Give a juror what it asks for, in order."""
    shown = None
    while True:
        try:
            asked = work.send(shown)
        except StopIteration:
            return
        shown = None if asked is None else next(answers)


def measure(epochs: int, room: int) -> dict[str, object]:
    """Train once, judge three times."""
    order = digits(epochs)
    trainer = Trainer(Computation(order, CPU), bytes_max=room)
    begun = time.process_time()
    outcome = finish(trainer.train())
    training = time.process_time() - begun
    claimed = ClaimedSteps(
        order.order, outcome.root, outcome.units, cid_of(outcome.weights), reference_entries=outcome.reference_entries
    )
    drawn = random.Random(1).sample(range(1, claimed.units + 1), min(20, claimed.units))[:JUDGED]

    def jurors() -> list[Work]:
        computations = [Computation(order, CPU) for _ in range(JURORS)]
        return [
            judge_claim(compute, claimed, drawn, seed=number, probe_key=b"key")
            for number, compute in enumerate(computations)
        ]

    # the clock is slow to read, so the jurors' questions are answered beforehand
    asked = [list(questions(work, trainer)) for work in jurors()]
    begun = time.process_time()
    answers = [[finish(trainer.show(ask.step, ask.parts)) for ask, _ in each] for each in asked]
    again = time.process_time() - begun
    judging = math.inf
    for _ in range(REPETITIONS):
        ready = jurors()
        begun = time.process_time()
        for work, given in zip(ready, answers, strict=True):
            answer(work, iter(given))
        judging = min(judging, time.process_time() - begun)
    return {
        "steps": outcome.step,
        "jurors_share": round(judging / training, 4),
        "limit": LIMIT,
        "states_again_share": round(again / training, 4),
        "states_asked_for": [len(each) for each in asked],
        "cpu_seconds": {"training": round(training, 3), "jurors": round(judging, 3)},
    }


def main() -> int:
    """Print the figures; exit code 1 when the limit is exceeded."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--epochs", type=int, default=23)
    parser.add_argument("--room", type=int, default=1 << 30, help="bytes for states that the worker remembers")
    options = parser.parse_args()
    pin_torch()
    figures = measure(options.epochs, options.room)
    if options.json:
        print(json.dumps(figures, indent=2))
    else:
        for name, value in figures.items():
            print(f"{name:20} {value}")
    return int(float(str(figures["jurors_share"])) > LIMIT)


if __name__ == "__main__":
    sys.exit(main())
