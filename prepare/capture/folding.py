"""Constant folding for integer tensors that a graph derives from floating-point constants.

T5, for example, buckets the distance between two tokens by truncating its logarithm. At some distances the last bit
decides the bucket, and machines differ in that bit. Computing such tensors once, during capture, gives every node the
same values.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor

from ...executor.program.drawn import RANDOM_OPERATORS
from .flattening import FlatGraph, GraphInput, OperatorCall, without_dead_code

FOLDED_ELEMENTS_MAX = 1 << 20  # Larger tensors are not folded, so the nodes compute them.


def fold(graph: FlatGraph) -> tuple[FlatGraph, dict[str, Tensor]]:
    """Return the graph with such operations replaced by constants, and those constants by name."""
    mutated_ids = _mutated_operations(graph)
    constants: dict[int, Tensor] = {}
    replacements: dict[int, GraphInput] = {}
    tensors: dict[str, Tensor] = {}
    for operation in graph.operations:
        sources = operation.operands()
        if (
            id(operation) in mutated_ids
            or not all(id(source) in constants for source in sources)
            or not _can_be_computed(operation)
        ):
            continue
        value = _compute(operation, constants)
        constants[id(operation)] = value
        if not value.is_floating_point() and any(constants[id(source)].is_floating_point() for source in sources):
            graph_input = GraphInput(f"folded.{len(tensors)}", False)
            replacements[id(operation)] = graph_input
            tensors[graph_input.name] = value
    if not tensors:
        return graph, tensors
    for operation in graph.operations:
        operation.args = _substitute(operation.args, replacements)
        operation.kwargs = _substitute(operation.kwargs, replacements)
    outputs = {name: replacements.get(id(value), value) for name, value in graph.outputs.items()}
    return FlatGraph(without_dead_code(graph.operations, outputs), outputs), tensors


def _mutated_operations(graph: FlatGraph) -> set[int]:
    """Return the ids of the operations whose results are later modified in place, directly or through a view."""
    mutated_ids: set[int] = set()
    for operation in reversed(graph.operations):
        mutated_ids.update(map(id, operation.written()))
        if id(operation) in mutated_ids:
            mutated_ids.update(map(id, operation.aliased_arguments()))
    return mutated_ids


def _can_be_computed(operation: OperatorCall) -> bool:
    is_deterministic_aten = (
        operation.schema is not None and "::" not in operation.name and operation.name not in RANDOM_OPERATORS
    )
    result = operation.result
    return (
        is_deterministic_aten
        and not operation.written()
        and isinstance(result, Tensor)
        and result.numel() <= FOLDED_ELEMENTS_MAX
    )


@torch.no_grad()
def _compute(operation: OperatorCall, constants: Mapping[int, Tensor]) -> Tensor:
    packet, _, overload = operation.name.partition(".")
    function = getattr(getattr(torch.ops.aten, packet), overload)
    value: Tensor = function(*_substitute(operation.args, constants), **_substitute(operation.kwargs, constants))
    return value


def _substitute(value: Any, replacements: Mapping[int, Any]) -> Any:
    """Return the arguments with each operation whose id is in `replacements` replaced by its entry."""
    if isinstance(value, OperatorCall):
        return replacements.get(id(value), value)
    if isinstance(value, dict):
        return {key: _substitute(item, replacements) for key, item in value.items()}
    if isinstance(value, list | tuple):
        items = [_substitute(item, replacements) for item in value]
        return tuple(items) if isinstance(value, tuple) else items
    return value
