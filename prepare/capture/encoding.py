"""Encodes a flat graph in the wire format: operators by name, arguments as plain data and values by index."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor

from ...executor.program.document import Graph, GraphNode, Input, TensorSpec
from ...executor.program.operations import SIZES, operations
from ...protocol.errors import LocalError
from .flattening import FlatGraph, GraphInput, OperatorCall
from .operator_hints import HINTS, hint_for

_ZERO_FILLED = {
    "empty.memory_format": "zeros.default", "empty_like.default": "zeros_like.default",
    "new_empty.default": "new_zeros.default",
}  # fmt: skip
"""Replacements for operators that return uninitialized memory, which would leak a node's data and vary by run."""
_ITEMS = ("item.default", "_local_scalar_dense.default")
_DISABLED_OPTIONS = ("sparse", "cudnn_enabled")
"""Options that are forced to False: gradients are sent dense, and norms use the same kernel on every GPU."""
_UNKNOWN_TO_NODES = ("layout", "pin_memory", "generator")


def encode(graph: FlatGraph, batch: Mapping[str, Tensor], tensor_slots: Mapping[str, int], tensor_count: int) -> Graph:
    """Encode a graph.

    `tensor_slots` maps the graph's tensor names to their indices among the model's `tensor_count` tensors.
    """
    _check_supported(graph.operations)
    inputs = tuple(Input(name, *dtype_and_shape(value, "batch")) for name, value in batch.items())
    slots: dict[Any, int] = {GraphInput(name, False): number for name, number in tensor_slots.items()}
    slots |= {GraphInput(column.name, True): tensor_count + index for index, column in enumerate(inputs)}
    first_node_slot = tensor_count + len(inputs)
    slots |= {operation: first_node_slot + index for index, operation in enumerate(graph.operations)}
    nodes = tuple(_encode_node(operation, slots) for operation in graph.operations)
    return Graph(inputs, nodes, {name: slots[value] for name, value in graph.outputs.items()})


def _check_supported(calls: Sequence[OperatorCall]) -> None:
    unknown: dict[str, str] = {}
    for operation in calls:
        name = _ZERO_FILLED.get(operation.name, operation.name)
        if name not in operations() and not _is_float_item(operation):
            unknown.setdefault(operation.name, operation.place)
    if unknown:
        (name, location), *others = sorted(unknown.items(), key=lambda entry: entry[0].partition(".")[0] not in HINTS)
        suffix = "".join(f", nor {_short_name(name)} ({place})" for name, place in others[:3])
        raise LocalError(
            f"nodes do not support the operator {_short_name(name)}{suffix}", field=location, fix=hint_for(name)
        )


def _short_name(name: str) -> str:
    return name.removesuffix(".default")


def _is_float_item(operation: OperatorCall) -> bool:
    """Return whether the operation is `.item()` on a float, which the graph can keep as a tensor."""
    return operation.name in _ITEMS and isinstance(operation.result, torch.SymFloat)


def _encode_node(operation: OperatorCall, slots: Mapping[Any, int]) -> GraphNode:
    if _is_float_item(operation):
        (source,) = operation.operands()
        spec = _spec_of(source.result, operation.place)
        return GraphNode("detach.default", [{"v": slots[source]}], {}, operation.grad, spec)
    name = _ZERO_FILLED.get(operation.name, operation.name)
    supported_keywords = operations()[name].named
    kwargs = {
        key: value for key, value in operation.kwargs.items() if value is not None and key not in _UNKNOWN_TO_NODES
    }
    if name == "zeros.default":
        kwargs.pop("memory_format", None)
    if "dtype" in supported_keywords and operations()[name].family in ("create", "random"):
        kwargs["dtype"] = operation.result.dtype  # Do not depend on the node's default dtype.
    args = [_encode_argument(value, slots, operation.place) for value in operation.args]
    for position, item in enumerate(operation.schema.arguments[: len(args)] if operation.schema else ()):
        if item.name in _DISABLED_OPTIONS:
            args[position] = False
    encoded = {key: _encode_argument(value, slots, operation.place) for key, value in kwargs.items()}
    result = operation.result
    if isinstance(result, list | tuple):
        specs = tuple(_spec_of(item, operation.place) for item in result)
        return GraphNode(name, args, encoded, operation.grad, None, specs)
    return GraphNode(name, args, encoded, operation.grad, _spec_of(result, operation.place))


def _spec_of(value: Any, place: str) -> TensorSpec | None:
    return TensorSpec(*dtype_and_shape(value, place)) if isinstance(value, Tensor) else None


def dtype_and_shape(value: Tensor, place: str) -> tuple[Any, tuple[int, ...]]:
    """Return a tensor's dtype name and shape. Raises LocalError for an unsupported dtype or data-dependent shape."""
    if not all(type(side) is int for side in value.shape):
        message = "selects by value, so the output shape is data-dependent"
        fix = "use a mask: torch.where, weights of 0, or ignore_index in the loss"
        raise LocalError(message, field=place, fix=fix)
    dtype = str(value.dtype).removeprefix("torch.")
    if dtype not in SIZES:
        raise LocalError(f"computes in {dtype}", field=place, fix="use a standard dtype, such as float32")
    return dtype, tuple(value.shape)


def _encode_argument(value: Any, slots: Mapping[Any, int], place: str) -> Any:
    """Encode an operator's argument as plain data."""
    if isinstance(value, OperatorCall | GraphInput):
        return {"v": slots[value]}
    if isinstance(value, list | tuple):
        return [_encode_argument(item, slots, place) for item in value]
    if isinstance(value, float) and not math.isfinite(value):
        return {"float": str(value)}
    if value is None or isinstance(value, bool | int | float | str):
        return value
    match value:
        case torch.dtype():
            return {"dtype": str(value).removeprefix("torch.")}
        case torch.memory_format():
            return {"format": str(value).removeprefix("torch.")}
        case torch.device():
            return {"device": 0}
    message = f"passes a PyTorch function an unsupported argument: {type(value).__name__} {str(value)[:60]}"
    raise LocalError(message, field=place, fix="pass only numbers and tensors")
