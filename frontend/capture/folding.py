"""Whole numbers that a graph makes of fractions, where neither model nor data has a part in it: computed here, once.

T5 counts the distance of two words by its logarithm, cut to a whole number. At some distances that lies on the border
between two numbers, and the last bit decides, in which machines differ.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor

from ...executor.program.drawn import DRAWN
from .flattening import FlatGraph, GraphInput, OperatorCall, needed

NUMBERS_MAX = 1 << 20  # of a tensor that is computed here; larger ones are left to the nodes


def fold(graph: FlatGraph) -> tuple[FlatGraph, dict[str, Tensor]]:
    """The graph without such operations, and the tensors in their places by name."""
    written = _written(graph)
    known: dict[int, Tensor] = {}
    places: dict[int, GraphInput] = {}
    tensors: dict[str, Tensor] = {}
    for operation in graph.operations:
        sources = operation.refers_to()
        if id(operation) in written or not all(id(one) in known for one in sources) or not _can_be_computed(operation):
            continue
        value = known[id(operation)] = _compute(operation, known)
        if not value.is_floating_point() and any(known[id(one)].is_floating_point() for one in sources):
            places[id(operation)] = given = GraphInput(f"folded.{len(tensors)}", False)
            tensors[given.name] = value
    if not tensors:
        return graph, tensors
    for operation in graph.operations:
        operation.args, operation.named = _put(operation.args, places), _put(operation.named, places)
    outputs = {name: places.get(id(value), value) for name, value in graph.outputs.items()}
    return FlatGraph(needed(graph.operations, outputs), outputs), tensors


def _written(graph: FlatGraph) -> set[int]:
    """Operations whose results are written to later, through whatever views."""
    found: set[int] = set()
    for operation in reversed(graph.operations):
        found.update(map(id, operation.written()))
        if id(operation) in found:
            found.update(map(id, operation.seen_through()))
    return found


def _can_be_computed(operation: OperatorCall) -> bool:
    plain = operation.schema is not None and "::" not in operation.name and operation.name not in DRAWN
    result = operation.result
    return plain and not operation.written() and isinstance(result, Tensor) and result.numel() <= NUMBERS_MAX


@torch.no_grad()
def _compute(operation: OperatorCall, known: Mapping[int, Tensor]) -> Tensor:
    packet, _, overload = operation.name.partition(".")
    function = getattr(getattr(torch.ops.aten, packet), overload)
    value: Tensor = function(*_put(operation.args, known), **_put(operation.named, known))
    return value


def _put(value: Any, places: Mapping[int, Any]) -> Any:
    """Arguments with other values in some places."""
    if isinstance(value, OperatorCall):
        return places.get(id(value), value)
    if isinstance(value, dict):
        return {key: _put(one, places) for key, one in value.items()}
    if isinstance(value, list | tuple):
        items = [_put(one, places) for one in value]
        return tuple(items) if isinstance(value, tuple) else items
    return value
