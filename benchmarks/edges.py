"""How much of a deep net's gradient rounding decides, with numbers near an edge as they fall, and with them settled.

One step of untrained convolutional nets of `transformers` (the extra `finetune`) on random pictures. A
juror can judge up to 2 %.

    .venv/bin/python benchmarks/edges.py [--json] [--only WORD]
"""

from __future__ import annotations

import argparse
import json
import math
import sys
import time
from collections.abc import Callable, Generator
from typing import Any

import numpy as np
import torch
from reporting.store import changed_options, store_result
from torch import Tensor, nn

from cyxnode.executor.device.determinism import pin_torch
from cyxnode.executor.judging.perturbation import rounding
from cyxnode.executor.judging.port import State
from cyxnode.executor.judging.rule import NOISE_MAX
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.frontend.jobs.job import Job, prepare

BATCH = 32


class Logits(nn.Module):
    """What a classifier of `transformers` says of pictures."""

    def __init__(self, model: Any) -> None:
        super().__init__()
        self.model = model

    def forward(self, x: Tensor) -> Tensor:
        logits: Tensor = self.model(x).logits
        return logits


def nets() -> dict[str, Callable[[], Any]]:
    """Makers of classifiers."""
    import transformers as hub

    def resnet(depths: list[int], kind: str = "basic", width: int = 64) -> Callable[[], Any]:
        sizes = [width * 2**at for at in range(4)]
        config = hub.ResNetConfig(depths=depths, layer_type=kind, hidden_sizes=sizes)
        return lambda: hub.ResNetForImageClassification(config)

    return {
        "ResNet-18": resnet([2, 2, 2, 2]),
        "ResNet-34": resnet([3, 4, 6, 3]),
        "ResNet-50": resnet([3, 4, 6, 3], "bottleneck", 256),
        "MobileNetV2": lambda: hub.MobileNetV2ForImageClassification(hub.MobileNetV2Config(image_size=64)),
        "RegNet": lambda: hub.RegNetForImageClassification(hub.RegNetConfig()),
    }


def finish(work: Generator[None, None, State | None]) -> State:
    """What a generator returns."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            assert end.value is not None, "a repetition failed"
            found: State = end.value
            return found


def length(tensors: State) -> float:
    return math.hypot(*(float(value.norm()) for value in tensors.values()))


def measure(make: Callable[[], Any], pixels: int) -> dict[str, float]:
    """Of the first step of a training."""
    torch.manual_seed(0)
    rng = np.random.default_rng(0)
    pictures = rng.standard_normal((2 * BATCH, 3, pixels, pixels), np.float32)
    job = Job(model=Logits(make()), data=(pictures, rng.integers(0, 2, 2 * BATCH)), batch_size=BATCH, validation=None)
    prepared = prepare(job)
    compute = Computation(check_order(prepared.order, prepared.blobs), torch.device("cpu"))
    first = compute.first
    began = time.process_time()
    own = {name: value for name, value in compute.gradient(first, 0).items() if name[0] == "g"}
    took = time.process_time() - began
    sides = compute.sides(first, 0, cautious=True)
    settled = compute.taking(sides)
    return {
        "decided": length(finish(rounding(lambda: compute.gradient(first, 0), own, 1))) / length(own),
        "settled": length(finish(rounding(lambda: settled.gradient(first, 0), own, 1))) / length(own),
        "sides_mb": len(sides) / 1e6,
        "step_cpu_s": took,
    }


def main() -> int:
    """1 when a net could not be judged."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", default="", help="part of a name")
    parser.add_argument("--pixels", type=int, default=64)
    options = parser.parse_args()
    pin_torch()
    found = {}
    for name, make in nets().items():
        if options.only in name:
            found[name] = measure(make, options.pixels)
            if not options.json:
                print(f"{name:12} " + "  ".join(f"{key} {value:.2g}" for key, value in found[name].items()), flush=True)
    store_result("edges", found, **changed_options(parser, options, "pixels"))
    if options.json:
        print(json.dumps(found, indent=1))
    return int(any(one["settled"] > NOISE_MAX for one in found.values()))


if __name__ == "__main__":
    sys.exit(main())
