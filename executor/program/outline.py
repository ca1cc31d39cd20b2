"""A program as its author thinks of it: a row of layers, as far as the names of tensors tell. Nodes do not need it.

An operation belongs to the module whose weights it reads; one without weights, to the one before it.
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
_UNSEEN = ("view", "write")


@dataclass(frozen=True, slots=True)
class Layer:
    """Operations of one module, one after the other."""

    name: str  # its path in the model
    operations: tuple[str, ...]  # what it computes, without what only looks at tensors in another way
    shape: tuple[int, ...]  # of what it gives for one batch
    trained: int  # numbers that are trained, each counted where it is first used
    cost: int  # multiplications and additions of one batch, there and not back
    sources: tuple[int, ...]  # earlier layers whose results it reads, by their places


def outline(document: ProgramDocument, whole: CheckedGraph, most: int) -> list[Layer]:
    """The layers of one pass. Inner modules are taken together as long as there are more than `most`."""
    paths = _paths(document, whole)
    for depth in range(max(path.count(".") for path in paths) + 1, 0, -1):
        cut = [".".join(path.split(".")[:depth]) for path in paths]
        if 1 + sum(one != other for one, other in pairwise(cut)) <= most:
            break
    return _layers(document, whole, cut)


def _paths(document: ProgramDocument, whole: CheckedGraph) -> list[str]:
    """The module of each operation."""
    found = []
    path = INPUT
    for node in whole.graph.nodes:
        read = [document.tensors[slot].name for slot in _read(node) if slot < len(document.tensors)]
        if read:
            path = read[0].rpartition(".")[0] or read[0]
        elif operations()[node.operation].family == "loss":
            path = LOSS
        found.append(path)
    return found


def _layers(document: ProgramDocument, whole: CheckedGraph, paths: list[str]) -> list[Layer]:
    layers = list[Layer]()
    held = len(document.tensors)
    made: dict[int, int] = {}
    counted = set[int]()
    first = 0
    for end in range(1, len(paths) + 1):
        if end < len(paths) and paths[end] == paths[first]:
            continue
        nodes = whole.graph.nodes[first:end]
        slots = held + len(whole.graph.inputs) + first
        read = {slot for node in nodes for slot in _read(node)}
        trained = {slot for slot in read if slot < held and document.tensors[slot].kind == "trained"} - counted
        counted |= trained
        layers.append(
            Layer(
                name=paths[first],
                operations=tuple(_name(node) for node in nodes if operations()[node.operation].family not in _UNSEEN),
                shape=next((one.result.shape for one in reversed(nodes) if isinstance(one.result, TensorSpec)), ()),
                trained=sum(math.prod(document.tensors[slot].shape) for slot in trained),
                cost=sum(whole.costs[first:end]),
                sources=tuple(sorted({made[slot] for slot in read if slot in made})),
            )
        )
        made |= {slots + place: len(layers) - 1 for place in range(len(nodes))}
        first = end
    return layers


def _read(node: GraphNode) -> list[int]:
    return references([node.args, *node.named.values()])


def _name(node: GraphNode) -> str:
    return node.operation.partition(".")[0].strip("_")
