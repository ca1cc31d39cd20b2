"""Chooses the node of a graph at which a juror's probe is taken (`protocol/probe.py`). No torch.

A graph has no layers. Here a layer is a node that combines an activation with trained weights, or with something that
was computed from them alone, such as their cast to bf16.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from .dataflow import is_product, is_view, is_write, operands, result_forms
from .document import Graph, GraphNode, ModelTensor

_FLOATS = "float64", "float32", "bfloat16", "float16"


def middle_trained_layer(tensors: Sequence[ModelTensor], graph: Graph) -> int | None:
    """The index of a node whose output has a gradient. Layers that read only data are the last resort: their weight
    gradient, which the worker shows, gives that of their output away."""
    first = len(tensors) + len(graph.inputs)
    activations = _activations(tensors, graph)
    differentiable = {slot for slot, held in enumerate(tensors) if held.kind == "trained"}
    for slot, node in enumerate(graph.nodes, first):
        passes = node.grad is not False and not node.operation.startswith("detach")
        if passes and any(form.dtype in _FLOATS for form in result_forms(node)) and differentiable & {*operands(node)}:
            differentiable.add(slot)
    needed = _sources(graph, first, differentiable, "loss")
    weights = differentiable - activations
    layers = [
        (slot, node)
        for slot, node in _candidates(graph, first)
        if slot in needed and slot in activations and not weights.isdisjoint(operands(node))
    ]
    hidden = differentiable & activations
    deep = [slot for slot, node in layers if not hidden.isdisjoint(operands(node))]
    return _middle(deep or [slot for slot, _ in layers], first)


def middle_activation(tensors: Sequence[ModelTensor], graph: Graph, output: str) -> int | None:
    """The index of the middle matrix product on the way from the inputs to `output`; without one, of any node."""
    first = len(tensors) + len(graph.inputs)
    needed = _sources(graph, first, _activations(tensors, graph), output)
    nodes = [(slot, node) for slot, node in _candidates(graph, first) if slot in needed]
    return _middle([slot for slot, node in nodes if is_product(node)] or [slot for slot, _ in nodes], first)


def _activations(tensors: Sequence[ModelTensor], graph: Graph) -> set[int]:
    """The values that depend on the batch."""
    first = len(tensors) + len(graph.inputs)
    found = set(range(len(tensors), first))
    for slot, node in enumerate(graph.nodes, first):
        if not found.isdisjoint(operands(node)):
            found.add(slot)
    return found


def _sources(graph: Graph, first: int, among: set[int], output: str) -> set[int]:
    """The values `among` these that lead to an output."""
    found = {graph.outputs[output]} & among
    for slot in reversed(range(first, first + len(graph.nodes))):
        if slot in found:
            found.update(among.intersection(operands(graph.nodes[slot - first])))
    return found


def _candidates(graph: Graph, first: int) -> Iterator[tuple[int, GraphNode]]:
    """Nodes that give one new tensor of several real numbers, with the number of that value."""
    for slot, node in enumerate(graph.nodes, first):
        form = node.result
        if form and form.dtype in _FLOATS and math.prod(form.shape) > 1 and not is_view(node) and not is_write(node):
            yield slot, node


def _middle(slots: Sequence[int], first: int) -> int | None:
    return slots[(len(slots) - 1) // 2] - first if slots else None
