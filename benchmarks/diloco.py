"""Validation accuracy of `nodes=4` against one node, in equal epochs, on a local network of real processes.

    python benchmarks/diloco.py [--json] [EXAMPLE ...]

Both runs start from the same weights and hold out the same examples; every job is verified and paid. `mlp` is the
README's model, which is still improving when its ten epochs end. The exit code is 1 unless two of the examples end
within one point.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import replace
from pathlib import Path

import torch
from reporting.store import store_result
from torch import nn

import cyxnode
from cyxnode.client.training.train import run_training
from cyxnode.client.training.training import Training
from cyxnode.frontend.jobs.job import prepare
from cyxnode.frontend.jobs.job_file import read_job
from cyxnode.scheduler.buyer.terms import terms_of

EXAMPLES = Path(__file__).resolve().parent.parent / "examples"
NODES = 4
GAP_MAX = 1.0


def job_of(name: str) -> cyxnode.Job:
    """An example without early stopping, which would make the epochs differ."""
    torch.manual_seed(0)
    if name == "mlp":
        model = nn.Sequential(nn.Flatten(), nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 10))
        return cyxnode.Job(model=model, data="digits", recipe=cyxnode.Recipe(epochs=10, learning_rate=2e-3))
    job, _ = read_job(EXAMPLES / f"{name}.py")
    return replace(job, recipe=replace(job.recipe, epochs=min(job.recipe.epochs, 12)))


def accuracy(job: cyxnode.Job, **team: int) -> float:
    """In percent."""
    terms = terms_of(team)
    run = run_training(Training(prepare(job), terms), terms, watch=None, tensorboard=None, client=None, pin=False)
    return round(100 * run.metrics[-1]["validation_accuracy"], 2)


def main() -> int:
    """Measure each example, and print the accuracies."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=["digits", "shapes", "mlp"])
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    found = {}
    with cyxnode.local_network(nodes=NODES + 1):
        for name in arguments.names:
            job = job_of(name)
            found[name] = {"one_node": accuracy(job), "four_nodes": accuracy(job, nodes=NODES)}
            print(name, found[name], file=sys.stderr if arguments.json else sys.stdout, flush=True)
    store_result("diloco", found)
    if arguments.json:
        print(json.dumps(found, indent=1))
    within = [name for name, one in found.items() if one["one_node"] - one["four_nodes"] <= GAP_MAX]
    return 0 if len(within) >= min(2, len(found)) else 1


if __name__ == "__main__":
    sys.exit(main())
