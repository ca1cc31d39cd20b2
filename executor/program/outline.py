"""Summarizes a captured graph as a list of layers, for display to the buyer.

Layers are inferred from tensor names. An operation belongs to the module whose weights it reads, or to the previous
module if it reads none.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from itertools import pairwise

from .check import CheckedGraph
from .document import GraphNode, ProgramDocument, TensorSpec
from .operations import operations, references

INPUT = "(input)"
LOSS = "(loss)"
_HIDDEN_FAMILIES = ("view", "write")


@dataclass(frozen=True, slots=True)
class Layer:
    """Consecutive operations that belong to one module."""

    name: str  # the module's path in the model
    operations: tuple[str, ...]  # operator names, without views and writes
    shape: tuple[int, ...]  # output shape for one batch
    trained: int  # trainable parameters, each counted at its first use
    cost: int  # forward FLOPs for one batch
    sources: tuple[int, ...]  # indices of the layers whose outputs this one reads


def outline(document: ProgramDocument, checked: CheckedGraph, max_layers: int) -> list[Layer]:
    """Return a graph's layers, merging submodules while there are more than `max_layers`."""
    paths = _paths(document, checked)
    for depth in range(max(path.count(".") for path in paths) + 1, 0, -1):
        prefixes = [".".join(path.split(".")[:depth]) for path in paths]
        if 1 + sum(previous != current for previous, current in pairwise(prefixes)) <= max_layers:
            break
    return _layers(document, checked, prefixes)


def _paths(document: ProgramDocument, checked: CheckedGraph) -> list[str]:
    """Return the module path of each node."""
    paths = []
    path = INPUT
    for node in checked.graph.nodes:
        names = [document.tensors[slot].name for slot in _operands(node) if slot < len(document.tensors)]
        if names:
            path = names[0].rpartition(".")[0] or names[0]
        elif operations()[node.operation].family == "loss":
            path = LOSS
        paths.append(path)
    return paths


def _layers(document: ProgramDocument, checked: CheckedGraph, paths: list[str]) -> list[Layer]:
    layers = list[Layer]()
    tensor_count = len(document.tensors)
    layer_by_slot: dict[int, int] = {}
    counted_slots = set[int]()
    first = 0
    for end in range(1, len(paths) + 1):
        if end < len(paths) and paths[end] == paths[first]:
            continue
        nodes = checked.graph.nodes[first:end]
        first_slot = tensor_count + len(checked.graph.inputs) + first
        input_slots = {slot for node in nodes for slot in _operands(node)}
        trainable_slots = {
            slot for slot in input_slots if slot < tensor_count and document.tensors[slot].kind == "trained"
        } - counted_slots
        counted_slots |= trainable_slots
        layers.append(
            Layer(
                name=paths[first],
                operations=tuple(
                    _name(node) for node in nodes if operations()[node.operation].family not in _HIDDEN_FAMILIES
                ),
                shape=next((node.result.shape for node in reversed(nodes) if isinstance(node.result, TensorSpec)), ()),
                trained=sum(math.prod(document.tensors[slot].shape) for slot in trainable_slots),
                cost=sum(checked.costs[first:end]),
                sources=tuple(sorted({layer_by_slot[slot] for slot in input_slots if slot in layer_by_slot})),
            )
        )
        layer_by_slot |= {first_slot + offset: len(layers) - 1 for offset in range(len(nodes))}
        first = end
    return layers


def _operands(node: GraphNode) -> list[int]:
    return references([node.args, *node.named.values()])


def _name(node: GraphNode) -> str:
    return node.operation.partition(".")[0].strip("_")
