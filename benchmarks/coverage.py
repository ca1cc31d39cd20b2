"""Which training steps become programs: each is captured, trained for three steps, and held against eager PyTorch.

What is refused as its author wrote it is tried again with the change that the refusal names. Models of `transformers`
are made from configurations, tiny and with random weights; they are left out where it is not installed.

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
from cyxnode.frontend.capture.capture import CapturedTraining, capture
from cyxnode.frontend.capture.index_order import InIndexOrder
from cyxnode.protocol.errors import LocalError

COVERED_MIN = 0.93
STEPS = 3
ROUNDING = 1e-3
OWN = (attention, layers, losses, oddities)


@dataclass(frozen=True, slots=True)
class Outcome:
    """Of one architecture."""

    name: str
    source: str
    result: str  # "as it is", "changed" or "refused"; "differs" if the trained weights are not eager PyTorch's
    refusal: str = ""
    nodes: int = 0
    parameters: int = 0
    capture_cpu_s: float = 0.0
    apart: float = 0.0  # distance of the trained weights from eager PyTorch's, as a share of the way that they went


def measure(name: str) -> Outcome:
    """Capture and train one architecture, changed if it must be."""
    source = ARCHITECTURES[name].__module__.rpartition(".")[2]
    try:
        return _trained(name, source, ARCHITECTURES[name], "as it is", "")
    except LocalError as error:
        if name not in CHANGED:
            return Outcome(name, source, "refused", str(error))
        try:
            return _trained(name, source, CHANGED[name], "changed", str(error))
        except LocalError as again:
            return Outcome(name, source, "refused", f"{error}; changed: {again}")


def _trained(name: str, source: str, maker: Maker, result: str, refusal: str) -> Outcome:
    torch.manual_seed(7)
    module, loss, batch = maker()
    module.train()
    began = time.process_time()
    captured = capture(module, loss, batch)
    seconds = time.process_time() - began
    program = read_program(captured.document)
    start = {name: value.clone() for name, value in captured.tensors.items()}
    found = _by_program(captured, batch)
    _eagerly(module, loss, batch)
    apart = _distance(found, start, module.state_dict())
    parameters = sum(value.numel() for value in module.parameters())
    nodes = len(program.training.graph.nodes)
    return Outcome(
        name, source, result if apart <= ROUNDING else "differs", refusal, nodes, parameters, round(seconds, 2), apart
    )


def _by_program(captured: CapturedTraining, batch: Any) -> dict[str, Tensor]:
    program = read_program(captured.document)
    inputs = dict(batch) if isinstance(batch, Mapping) else {"x": batch[0], "y": batch[1]}
    state = {name: value.clone() for name, value in captured.tensors.items()}
    leaves = [state[name].requires_grad_() for name in program.document.names("trained")]
    calls = GraphRunner(program.document, program.training.graph, torch.device("cpu"))

    def step() -> Tensor:
        return calls.run(state, {name: value.clone() for name, value in inputs.items()}, None)["loss"]

    _descend(leaves, step)
    return {name: value.detach() for name, value in state.items()}


def _eagerly(module: nn.Module, loss: Callable[..., Any], batch: Any) -> None:
    def step() -> Tensor:
        inputs = copy.deepcopy(batch)
        found = loss(module, inputs) if isinstance(inputs, Mapping) else loss(module(inputs[0]), inputs[1])
        return found["loss"] if isinstance(found, Mapping) else found  # type: ignore[no-any-return]

    _descend([value for value in module.parameters() if value.requires_grad], step)


def _descend(leaves: list[Tensor], step: Callable[[], Tensor]) -> None:
    optimizer = torch.optim.SGD(leaves, 0.01)
    torch.manual_seed(8)
    for _ in range(STEPS):
        optimizer.zero_grad()
        with InIndexOrder():
            loss = step()
        loss.backward()  # type: ignore[no-untyped-call]
        optimizer.step()


def _distance(found: Mapping[str, Tensor], start: Mapping[str, Tensor], wanted: Mapping[str, Tensor]) -> float:
    """As a share of the way from the start."""
    names = [name for name in found if name in wanted and found[name].is_floating_point()]
    missed = math.hypot(*(float((found[name] - wanted[name]).norm()) for name in names))
    moved = math.hypot(*(float((start[name] - wanted[name]).norm()) for name in names))
    return missed / moved if moved else 0.0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--only", default="", help="names that contain this")
    parser.add_argument("--processes", type=int, default=1, help="how many work side by side")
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
            _show(outcome, sys.stderr if arguments.json else sys.stdout)
    covered = [one for one in outcomes if one.result in ("as it is", "changed")]
    passed = len(covered) >= COVERED_MIN * len(outcomes)
    store_result("coverage", _report(outcomes, passed), only=arguments.only)
    if arguments.json:
        print(json.dumps(_report(outcomes, passed), indent=1))
    else:
        print(f"{len(covered)} of {len(outcomes)} train as in eager PyTorch")
    return 0 if passed else 1


def _show(one: Outcome, where: TextIO) -> None:
    figures = f"{one.nodes:5} nodes {one.capture_cpu_s:6.2f} s {one.apart:8.1e}" if one.nodes else " " * 30
    print(f"{one.name:28} {one.result:9} {figures}  {one.refusal}"[:240], file=where, flush=True)


def _report(outcomes: list[Outcome], passed: bool) -> dict[str, Any]:
    results = [one.result for one in outcomes]
    return {
        "machine": f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}",
        "torch": torch.__version__,
        "load_average_1min": os.getloadavg()[0],
        "tried": len(outcomes),
        **{result: results.count(result) for result in ("as it is", "changed", "refused", "differs")},
        "architectures": [asdict(one) for one in outcomes],
        "passed": passed,
    }


if __name__ == "__main__":
    sys.exit(main())
