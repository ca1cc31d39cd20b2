"""Infers the valid range of a graph's integer inputs from its losses and embedding tables.

This catches an out-of-range label before anything is paid; on a GPU, the step that hit it would crash the process. The
analysis follows inputs that reach such an operator unchanged or as a view, including single columns of a table, which
may each have their own range.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from .document import Graph, GraphNode, ProgramDocument, TensorSpec
from .fused import LINEAR_CROSS_ENTROPY
from .operations import operations, references

_VALUE_PRESERVING = frozenset(
    {"clone.default", "pad.default", "contiguous.default", "to.dtype", "lift_fresh_copy.default"}
)
_IGNORED = -100  # cross entropy's default `ignore_index`
Picked = tuple[int | slice, ...]  # a NumPy index into one example


@dataclass(frozen=True, slots=True)
class Range:
    """The valid values of an input: [0, limit), and `ignored` if that is set."""

    limit: int
    ignored: int | None
    what: str  # describes the values in error messages
    picked: Picked = ()  # the elements of an example to which the range applies


@dataclass(frozen=True, slots=True)
class _Origin:
    """The part of an input that a value views. `dims` maps its dimensions to the input's; None after a reshape."""

    name: str
    picked: Picked
    dims: tuple[int, ...] | None


def input_ranges(document: ProgramDocument, graph: Graph) -> Mapping[str, tuple[Range, ...]]:
    """Return the ranges of each constrained input, keeping the narrowest one for each selection of elements."""
    specs: list[TensorSpec | None] = [TensorSpec(tensor.dtype, tensor.shape) for tensor in document.tensors]
    specs += [TensorSpec(tensor.dtype, tensor.shape) for tensor in graph.inputs]
    origins = {
        len(document.tensors) + index: _Origin(
            tensor.name, (slice(None),) * len(tensor.shape[1:]), (*range(len(tensor.shape)),)
        )
        for index, tensor in enumerate(graph.inputs)
    }
    ranges: dict[tuple[str, str], Range] = {}
    for node in graph.nodes:
        slots = references(node.args)
        for slot, limit in _limits(node, specs):
            if (origin := origins.get(slot)) is not None:
                key = origin.name, str(origin.picked)
                if key not in ranges or limit.limit < ranges[key].limit:
                    ranges[key] = replace(limit, picked=origin.picked)
        if slots and slots[0] in origins and _preserves_values(node):
            view_origin = _origin_of_view(node, origins[slots[0]], specs[slots[0]])
            if view_origin is not None:
                origins[len(specs)] = view_origin
        specs.append(node.result)
    return {name: tuple(limit for (source, _), limit in ranges.items() if source == name) for name, _ in ranges}


def _preserves_values(node: GraphNode) -> bool:
    """Return whether the node passes on values of its first operand unchanged, in any shape."""
    return node.operation in _VALUE_PRESERVING or operations()[node.operation].family == "view"


def _origin_of_view(node: GraphNode, origin: _Origin, input_spec: TensorSpec | None) -> _Origin | None:
    """Return the part of an input that a view's result exposes, or None if that is unknown."""
    output_spec = node.result
    if input_spec is None or output_spec is None:
        return None
    if input_spec.shape == output_spec.shape:
        return origin
    if math.prod(output_spec.shape) >= math.prod(input_spec.shape):
        return replace(origin, dims=None)
    if origin.dims is None or node.operation not in ("select.int", "slice.Tensor"):
        return None
    is_select = node.operation == "select.int"
    arguments = node.args[1:]
    dim = arguments[0] % len(input_spec.shape) if arguments else 0
    input_dim = origin.dims[dim]
    if input_dim == 0 or origin.picked[input_dim - 1] != slice(None):
        return None
    selection = arguments[1] if is_select else slice(*(*arguments[1:], None, None, None)[:3])
    remaining_dims = tuple(axis for index, axis in enumerate(origin.dims) if not is_select or index != dim)
    return replace(
        origin, picked=(*origin.picked[: input_dim - 1], selection, *origin.picked[input_dim:]), dims=remaining_dims
    )


def _limits(node: GraphNode, specs: list[TensorSpec | None]) -> list[tuple[int, Range]]:
    if node.operation == LINEAR_CROSS_ENTROPY:
        weight = specs[node.args[1][0]["v"]]
        return [] if weight is None else [(node.args[2]["v"], Range(weight.shape[0], _IGNORED, "classes"))]
    operands = references(node.args[:2])
    if len(operands) < 2:
        return []  # a number in the place of a tensor, which torch refuses
    match node.operation:
        case "cross_entropy_loss.default" | "nll_loss_nd.default":
            logits, labels = operands
            logits_spec = specs[logits]
            labels_spec = specs[labels]
            ignored = node.args[4] if len(node.args) > 4 else _IGNORED
            classes = (
                logits_spec.shape[1 if len(logits_spec.shape) > 1 else 0]
                if logits_spec is not None and logits_spec.shape
                else 0
            )
            has_integer_labels = labels_spec is not None and labels_spec.dtype.startswith("int")
            return [(labels, Range(classes, ignored, "classes"))] if has_integer_labels else []
        case "embedding.default":
            table, index = operands
            rows = specs[table]
            return [(index, Range(rows.shape[0], None, "rows of an embedding"))] if rows is not None else []
        case _:
            return []
