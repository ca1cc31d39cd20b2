"""Chooses the node of a graph at which a juror's probe is taken (`protocol/probe.py`), without importing torch.

A graph has no layers. Here a layer is a node that combines an activation with trained weights, or with something that
was computed from them alone, such as their cast to bf16.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from .dataflow import is_product, is_view, is_write, operands, result_specs
from .document import Graph, GraphNode, ModelTensor

_FLOATS = "float64", "float32", "bfloat16", "float16"


def middle_trained_layer(tensors: Sequence[ModelTensor], graph: Graph) -> int | None:
    """Return the node index of the middle trainable layer, or None if there is none.

    Layers that read only the data are a last resort, because their output gradient can be derived from the weight
    gradient that the worker reveals.
    """
    first = len(tensors) + len(graph.inputs)
    activations = _activations(tensors, graph)
    differentiable = {slot for slot, tensor in enumerate(tensors) if tensor.kind == "trained"}
    for slot, node in enumerate(graph.nodes, first):
        passes_gradient = node.grad is not False and not node.operation.startswith("detach")
        if (
            passes_gradient
            and any(spec.dtype in _FLOATS for spec in result_specs(node))
            and differentiable & {*operands(node)}
        ):
            differentiable.add(slot)
    ancestors = _sources(graph, first, differentiable, "loss")
    weights = differentiable - activations
    layers = [
        (slot, node)
        for slot, node in _candidates(graph, first)
        if slot in ancestors and slot in activations and not weights.isdisjoint(operands(node))
    ]
    hidden = differentiable & activations
    hidden_layers = [slot for slot, node in layers if not hidden.isdisjoint(operands(node))]
    return _middle(hidden_layers or [slot for slot, _ in layers], first)


def middle_activation(tensors: Sequence[ModelTensor], graph: Graph, output: str) -> int | None:
    """Return the index of the middle matrix product between the inputs and `output`, or else of the middle node."""
    first = len(tensors) + len(graph.inputs)
    ancestors = _sources(graph, first, _activations(tensors, graph), output)
    nodes = [(slot, node) for slot, node in _candidates(graph, first) if slot in ancestors]
    return _middle([slot for slot, node in nodes if is_product(node)] or [slot for slot, _ in nodes], first)


def _activations(tensors: Sequence[ModelTensor], graph: Graph) -> set[int]:
    """Return the slots of the values that depend on the batch."""
    first = len(tensors) + len(graph.inputs)
    slots = set(range(len(tensors), first))
    for slot, node in enumerate(graph.nodes, first):
        if not slots.isdisjoint(operands(node)):
            slots.add(slot)
    return slots


def _sources(graph: Graph, first: int, candidates: set[int], output: str) -> set[int]:
    """Return the slots in `candidates` on which `output` depends."""
    slots = {graph.outputs[output]} & candidates
    for slot in reversed(range(first, first + len(graph.nodes))):
        if slot in slots:
            slots.update(candidates.intersection(operands(graph.nodes[slot - first])))
    return slots


def _candidates(graph: Graph, first: int) -> Iterator[tuple[int, GraphNode]]:
    """Yield the slot and node of each operation that allocates one non-scalar floating-point tensor."""
    for slot, node in enumerate(graph.nodes, first):
        spec = node.result
        if spec and spec.dtype in _FLOATS and math.prod(spec.shape) > 1 and not is_view(node) and not is_write(node):
            yield slot, node


def _middle(slots: Sequence[int], first: int) -> int | None:
    return slots[(len(slots) - 1) // 2] - first if slots else None
