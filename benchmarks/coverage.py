"""Checks which architectures can be captured: each trains for three steps, and is compared with eager PyTorch.

A refused architecture is tried again with the change that the error message suggests. The models of `transformers` are
tiny and have random weights. They are left out if that package is not installed.

    .venv/bin/python benchmarks/coverage.py [--json] [--only WORD]
"""

from __future__ import annotations

import argparse
import copy
import importlib.util
import json
import math
import multiprocessing
import os
import platform
import sys
import time
import warnings
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from typing import Any, TextIO

import torch
from architectures import attention, layers, losses, oddities
from architectures.catalogue import ARCHITECTURES, CHANGED, Maker
from reporting.store import store_result
from torch import Tensor, nn

from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_program
from cyxnode.prepare.capture.capture import CapturedTraining, capture
from cyxnode.prepare.capture.index_order import InIndexOrder
from cyxnode.protocol.errors import LocalError

COVERED_MIN = 0.93
STEPS = 3
TOLERANCE = 1e-3
PLAIN_TORCH_MODULES = (attention, layers, losses, oddities)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of capturing and training one architecture."""

    name: str
    source: str
    result: str  # "as it is", "changed" or "refused"; "differs" if the trained weights are not eager PyTorch's
    refusal: str = ""
    nodes: int = 0
    parameters: int = 0
    capture_cpu_s: float = 0.0
    apart: float = 0.0
    """The distance of the trained weights from eager PyTorch's, relative to how far training moved them."""


def measure(name: str) -> Outcome:
    """Capture and train one architecture, or its changed variant if the original is refused."""
    source = ARCHITECTURES[name].__module__.rpartition(".")[2]
    try:
        return _capture_and_compare(name, source, ARCHITECTURES[name], "as it is", "")
    except LocalError as error:
        if name not in CHANGED:
            return Outcome(name, source, "refused", str(error))
        try:
            return _capture_and_compare(name, source, CHANGED[name], "changed", str(error))
        except LocalError as second_error:
            return Outcome(name, source, "refused", f"{error}; changed: {second_error}")


def _capture_and_compare(name: str, source: str, maker: Maker, result: str, refusal: str) -> Outcome:
    torch.manual_seed(7)
    module, loss, batch = maker()
    module.train()
    start_s = time.process_time()
    captured = capture(module, loss, batch)
    seconds = time.process_time() - start_s
    program = read_program(captured.document)
    start = {name: value.clone() for name, value in captured.tensors.items()}
    actual = _train_captured(captured, batch)
    _train_eagerly(module, loss, batch)
    distance = _distance(actual, start, module.state_dict())
    parameters = sum(value.numel() for value in module.parameters())
    nodes = len(program.training.graph.nodes)
    return Outcome(
        name,
        source,
        result if distance <= TOLERANCE else "differs",
        refusal,
        nodes,
        parameters,
        round(seconds, 2),
        distance,
    )


def _train_captured(captured: CapturedTraining, batch: Any) -> dict[str, Tensor]:
    program = read_program(captured.document)
    inputs = dict(batch) if isinstance(batch, Mapping) else {"x": batch[0], "y": batch[1]}
    state = {name: value.clone() for name, value in captured.tensors.items()}
    parameters = [state[name].requires_grad_() for name in program.document.names("trained")]
    runner = GraphRunner(program.document, program.training.graph, torch.device("cpu"))

    def step() -> Tensor:
        return runner.run(state, {name: value.clone() for name, value in inputs.items()}, None)["loss"]

    _run_sgd(parameters, step)
    return {name: value.detach() for name, value in state.items()}


def _train_eagerly(module: nn.Module, loss: Callable[..., Any], batch: Any) -> None:
    def step() -> Tensor:
        inputs = copy.deepcopy(batch)
        output = loss(module, inputs) if isinstance(inputs, Mapping) else loss(module(inputs[0]), inputs[1])
        return output["loss"] if isinstance(output, Mapping) else output  # type: ignore[no-any-return]

    _run_sgd([value for value in module.parameters() if value.requires_grad], step)


def _run_sgd(parameters: list[Tensor], step: Callable[[], Tensor]) -> None:
    optimizer = torch.optim.SGD(parameters, 0.01)
    torch.manual_seed(8)
    for _ in range(STEPS):
        optimizer.zero_grad()
        with InIndexOrder():
            loss = step()
        loss.backward()  # type: ignore[no-untyped-call]
        optimizer.step()


def _distance(actual: Mapping[str, Tensor], start: Mapping[str, Tensor], expected: Mapping[str, Tensor]) -> float:
    """Return the distance between the actual and the expected weights, relative to how far training moved them."""
    names = [name for name in actual if name in expected and actual[name].is_floating_point()]
    error = math.hypot(*(float((actual[name] - expected[name]).norm()) for name in names))
    movement = math.hypot(*(float((start[name] - expected[name]).norm()) for name in names))
    return error / movement if movement else 0.0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--only", default="", help="names that contain this")
    parser.add_argument("--processes", type=int, default=1, help="number of parallel processes")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    warnings.simplefilter("ignore")
    if importlib.util.find_spec("transformers"):
        from architectures import language, sounds, vision

        assert language and sounds and vision
    outcomes = []
    names = [name for name in ARCHITECTURES if arguments.only in name]
    with multiprocessing.get_context("fork").Pool(arguments.processes) as pool:
        for outcome in pool.imap(measure, names):
            outcomes.append(outcome)
            _print_outcome(outcome, sys.stderr if arguments.json else sys.stdout)
    covered = [entry for entry in outcomes if entry.result in ("as it is", "changed")]
    passed = len(covered) >= COVERED_MIN * len(outcomes)
    store_result("coverage", _report(outcomes, passed), only=arguments.only)
    if arguments.json:
        print(json.dumps(_report(outcomes, passed), indent=1))
    else:
        print(f"{len(covered)} of {len(outcomes)} train as in eager PyTorch")
    return 0 if passed else 1


def _print_outcome(outcome: Outcome, stream: TextIO) -> None:
    figures = (
        f"{outcome.nodes:5} nodes {outcome.capture_cpu_s:6.2f} s {outcome.apart:8.1e}" if outcome.nodes else " " * 30
    )
    print(f"{outcome.name:28} {outcome.result:9} {figures}  {outcome.refusal}"[:240], file=stream, flush=True)


def _report(outcomes: list[Outcome], passed: bool) -> dict[str, Any]:
    results = [outcome.result for outcome in outcomes]
    return {
        "machine": f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}",
        "torch": torch.__version__,
        "load_average_1min": os.getloadavg()[0],
        "tried": len(outcomes),
        **{result: results.count(result) for result in ("as it is", "changed", "refused", "differs")},
        "architectures": [asdict(outcome) for outcome in outcomes],
        "passed": passed,
    }


if __name__ == "__main__":
    sys.exit(main())
