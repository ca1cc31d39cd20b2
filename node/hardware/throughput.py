"""A device's throughput, in the unit in which orders announce their work.

It times real steps of one reference order, optimizer and hashing included, and divides the order's own `work_mflop` by
that time. The order's graph is written out here, because capturing it would run its GPU-sized layers on the CPU.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np
import torch

from ...executor.data.columns import Columns
from ...executor.program.document import (
    Graph,
    GraphNode,
    Input,
    ModelTensor,
    ProgramDocument,
    TensorSpec,
    encode_document,
)
from ...executor.steps.computation import Computation
from ...executor.steps.order import CheckedOrder, check_order, work_mflop
from ...executor.training.trial import first_leaf, time_unit
from ...frontend.capture.capture import CapturedTraining
from ...frontend.capture.casting import with_casts
from ...frontend.jobs.order import Recipe, order_of
from ...protocol.units import Precision
from .driving import result_of

CPU_SHAPE, GPU_SHAPE = (256, 512), (8_192, 2_048)
"""Rows of a batch, and width of a layer. A GPU's step has 0.8 TFLOP in 60 kernels, so launches do not bound it."""
LAYERS = 4
TOKENS = 256
ROUNDS = 3


def measure(device: torch.device, precision: Precision) -> int:
    """MFLOP per second. The quickest step counts, so a machine that is busy just now is not slow for good."""
    checked = reference_order(*(CPU_SHAPE if device.type == "cpu" else GPU_SHAPE), precision)
    compute = Computation(checked, device)
    step_s = min(result_of(time_unit(lambda: first_leaf(compute), device, math.inf)).device_s for _ in range(ROUNDS))
    return max(1, round(work_mflop(checked) / checked.order.units / max(step_s, 1e-6)))


def reference_order(rows: int, width: int, precision: Precision) -> CheckedOrder:
    """One step of an embedding, LAYERS linear layers with layer norm and GELU, and a classifier."""
    shapes = [(TOKENS, width), *[(width, width)] * LAYERS, (TOKENS, width)]
    held = tuple(ModelTensor(f"weight{at}", "float32", shape, "trained") for at, shape in enumerate(shapes))
    graph = _graph(len(held), rows, width)
    if precision == "bf16":
        graph = with_casts(held, graph, [True] * len(graph.nodes))
    version = ".".join(torch.__version__.split(".")[:2])
    document = encode_document(ProgramDocument(1, version, held, evaluation=graph, training=graph))
    source = torch.Generator().manual_seed(0)
    weights = {one.name: torch.randn(one.shape, generator=source) / math.sqrt(width) for one in held}
    data = Columns({"tokens": np.arange(rows, dtype=np.int64) % TOKENS})
    return check_order(*order_of(CapturedTraining(document, weights, precision), data, None, Recipe()))


def _graph(weights: int, rows: int, width: int) -> Graph:
    nodes = list[GraphNode]()
    tokens = {"v": weights}

    def call(operation: str, *args: Any, shape: tuple[int, ...] = (rows, width)) -> dict[str, int]:
        nodes.append(GraphNode(f"{operation}.default", list(args), {}, None, TensorSpec("float32", shape)))
        return {"v": weights + len(nodes)}

    hidden = call("embedding", {"v": 0}, tokens)
    for layer in range(1, weights - 1):
        hidden = call("gelu", call("linear", call("layer_norm", hidden, [width]), {"v": layer}))
    logits = call("linear", hidden, {"v": weights - 1}, shape=(rows, TOKENS))
    loss = call("cross_entropy_loss", logits, tokens, shape=())
    return Graph((Input("tokens", "int64", (rows,)),), tuple(nodes), {"loss": loss["v"]})
