"""Builds the order by which throughput is measured, without PyTorch, which a node never imports.

The order has one step of an embedding, LAYERS linear layers with layer norm and GELU, and a classifier. Its graph is
written out here, because capturing it would run its GPU-sized layers on the CPU.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from ...executor.data.tensors import write_tensors
from ...executor.program.document import (
    Graph,
    GraphNode,
    Input,
    ModelTensor,
    ProgramDocument,
    TensorSpec,
    encode_document,
)
from ...protocol.envelope.cid import cid_of
from ...protocol.order import TrainOrder, mixed_precision_of
from ...protocol.units import Precision

# A shape is (batch size, layer width).
CPU_SHAPE = (256, 512)
GPU_SHAPE = (8_192, 2_048)  # A step has 0.8 TFLOP in 60 kernels, so launch overhead does not limit it.
LAYERS = 4
TOKENS = 256
ROUNDS = 3
"""How often the step is timed. The fastest round counts, so that a brief load does not lower the result."""
_TORCH_VERSION = "2.0"  # Nothing depends on it, since no PyTorch has captured this graph.


def reference_document(rows: int, width: int) -> ProgramDocument:
    """Return the model in float32, for batches of `rows` tokens."""
    shapes = [(TOKENS, width), *[(width, width)] * LAYERS, (TOKENS, width)]
    tensors = tuple(ModelTensor(f"weight{index}", "float32", shape, "trained") for index, shape in enumerate(shapes))
    graph = _graph(len(tensors), rows, width)
    return ProgramDocument(1, _TORCH_VERSION, tensors, evaluation=graph, training=graph)


def one_step_order(document: ProgramDocument, precision: Precision) -> tuple[TrainOrder, dict[str, bytes]]:
    """Return the order for a model of `reference_document`, and its blobs by CID."""
    (rows,) = document.evaluation.inputs[0].shape
    program = encode_document(document)
    weights = _weights_blob(document)
    tokens = write_tensors({"tokens": np.arange(rows, dtype=np.int64) % TOKENS})
    order = TrainOrder(
        program=cid_of(program),
        train=cid_of(tokens),
        first_state=cid_of(weights),
        optimizer="adamw",
        learning_rate_nano=1_000_000,
        epochs=1,
        steps=1,
        seed=0,
        secret=bytes(32),
        mixed_precision=mixed_precision_of(precision),
    )
    return order, {order.program: program, order.first_state: weights, order.train: tokens}


def _weights_blob(document: ProgramDocument) -> bytes:
    count = sum(math.prod(tensor.shape) for tensor in document.tensors)
    deviation = 1 / math.sqrt(document.tensors[0].shape[-1])
    weights = np.random.default_rng(0).standard_normal(count, dtype=np.float32) * deviation
    return weights.astype("<f4").tobytes()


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
