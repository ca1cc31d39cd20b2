"""A flat graph in the words of a program: operations by name, arguments as plain data, values by number."""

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

_FILLED = {
    "empty.memory_format": "zeros.default", "empty_like.default": "zeros_like.default",
    "new_empty.default": "new_zeros.default",
}  # fmt: skip
"""Fresh memory would bring old bytes of a node into the model, and others at each run."""
_ITEMS = ("item.default", "_local_scalar_dense.default")
_OFF = ("sparse", "cudnn_enabled")  # gradients travel whole, and norms have one kernel on all cards
_UNKNOWN_TO_NODES = ("layout", "pin_memory", "generator")


def encode(graph: FlatGraph, batch: Mapping[str, Tensor], numbers: Mapping[str, int], held: int) -> Graph:
    """`numbers` of the model's tensors by their names in the graph; there are `held` different ones."""
    _check_known(graph.operations)
    inputs = tuple(Input(name, *form_of(value, "batch")) for name, value in batch.items())
    slots: dict[Any, int] = {GraphInput(name, False): number for name, number in numbers.items()}
    slots |= {GraphInput(one.name, True): held + place for place, one in enumerate(inputs)}
    first = held + len(inputs)
    slots |= {operation: first + place for place, operation in enumerate(graph.operations)}
    nodes = tuple(_node(operation, slots) for operation in graph.operations)
    return Graph(inputs, nodes, {name: slots[value] for name, value in graph.outputs.items()})


def _check_known(given: Sequence[OperatorCall]) -> None:
    unknown: dict[str, str] = {}
    for operation in given:
        name = _FILLED.get(operation.name, operation.name)
        if name not in operations() and not _is_number(operation):
            unknown.setdefault(operation.name, operation.place)
    if unknown:
        (name, where), *others = sorted(unknown.items(), key=lambda one: one[0].partition(".")[0] not in HINTS)
        more = "".join(f", nor {_short(name)} ({place})" for name, place in others[:3])
        raise LocalError(f"nodes do not support the operator {_short(name)}{more}", field=where, fix=hint_for(name))


def _short(name: str) -> str:
    return name.removesuffix(".default")


def _is_number(operation: OperatorCall) -> bool:
    """Whether it takes a number out of a tensor, which a graph can carry on as a tensor."""
    return operation.name in _ITEMS and isinstance(operation.result, torch.SymFloat)


def _node(operation: OperatorCall, slots: Mapping[Any, int]) -> GraphNode:
    if _is_number(operation):
        (source,) = operation.refers_to()
        form = _results(source.result, operation.place)
        return GraphNode("detach.default", [{"v": slots[source]}], {}, operation.grad, form)
    name = _FILLED.get(operation.name, operation.name)
    known = operations()[name].named
    named = {key: value for key, value in operation.named.items() if value is not None and key not in _UNKNOWN_TO_NODES}
    if name == "zeros.default":
        named.pop("memory_format", None)
    if "dtype" in known and operations()[name].family in ("create", "random"):
        named["dtype"] = operation.result.dtype  # else it hangs on what the process takes for usual
    args = [_argument(value, slots, operation.place) for value in operation.args]
    for place, one in enumerate(operation.schema.arguments[: len(args)] if operation.schema else ()):
        if one.name in _OFF:
            args[place] = False
    encoded = {key: _argument(value, slots, operation.place) for key, value in named.items()}
    result = operation.result
    if isinstance(result, list | tuple):
        forms = tuple(_results(one, operation.place) for one in result)
        return GraphNode(name, args, encoded, operation.grad, None, forms)
    return GraphNode(name, args, encoded, operation.grad, _results(result, operation.place))


def _results(value: Any, place: str) -> TensorSpec | None:
    return TensorSpec(*form_of(value, place)) if isinstance(value, Tensor) else None


def form_of(value: Tensor, place: str) -> tuple[Any, tuple[int, ...]]:
    """Its type by name, and its shape. Raises LocalError if a program cannot have such."""
    if not all(type(side) is int for side in value.shape):
        message = "selects by value, so the output shape is data-dependent"
        fix = "use a mask: torch.where, weights of 0, or ignore_index in the loss"
        raise LocalError(message, field=place, fix=fix)
    dtype = str(value.dtype).removeprefix("torch.")
    if dtype not in SIZES:
        raise LocalError(f"computes in {dtype}", field=place, fix="use a standard dtype, such as float32")
    return dtype, tuple(value.shape)


def _argument(value: Any, slots: Mapping[Any, int], place: str) -> Any:
    """An argument as plain data."""
    if isinstance(value, OperatorCall | GraphInput):
        return {"v": slots[value]}
    if isinstance(value, list | tuple):
        return [_argument(one, slots, place) for one in value]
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
