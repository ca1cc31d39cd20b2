"""Measures a device's throughput, in the unit in which orders announce their work.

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
from ...prepare.capture.capture import CapturedTraining
from ...prepare.capture.casting import with_casts
from ...prepare.jobs.order import Recipe, order_of
from ...protocol.units import Precision
from .driving import result_of

# A shape is (batch size, layer width).
CPU_SHAPE = (256, 512)
GPU_SHAPE = (8_192, 2_048)  # A step has 0.8 TFLOP in 60 kernels, so launch overhead does not limit it.
LAYERS = 4
TOKENS = 256
ROUNDS = 3


def measure(device: torch.device, precision: Precision) -> int:
    """Return the device's MFLOP/s. The fastest round counts, so that a brief load does not lower the result."""
    checked = reference_order(*(CPU_SHAPE if device.type == "cpu" else GPU_SHAPE), precision)
    compute = Computation(checked, device)
    step_s = min(result_of(time_unit(lambda: first_leaf(compute), device, math.inf)).device_s for _ in range(ROUNDS))
    return max(1, round(work_mflop(checked) / checked.order.units / max(step_s, 1e-6)))


def reference_order(rows: int, width: int, precision: Precision) -> CheckedOrder:
    """Build a one-step order: an embedding, LAYERS linear layers with layer norm and GELU, and a classifier."""
    shapes = [(TOKENS, width), *[(width, width)] * LAYERS, (TOKENS, width)]
    tensors = tuple(ModelTensor(f"weight{index}", "float32", shape, "trained") for index, shape in enumerate(shapes))
    graph = _graph(len(tensors), rows, width)
    if precision == "bf16":
        graph = with_casts(tensors, graph, [True] * len(graph.nodes))
    version = ".".join(torch.__version__.split(".")[:2])
    document = encode_document(ProgramDocument(1, version, tensors, evaluation=graph, training=graph))
    generator = torch.Generator().manual_seed(0)
    weights = {tensor.name: torch.randn(tensor.shape, generator=generator) / math.sqrt(width) for tensor in tensors}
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
