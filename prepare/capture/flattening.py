"""Converts a traced FX graph into a flat list of operator calls, and removes dead code.

`torch.no_grad` regions become a flag on each operation. Assertions are dropped, as is every operation that does not
contribute to an output, write to a tensor or draw random numbers.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any

import torch
from torch import fx
from torch.utils import _pytree as pytree

from ...executor.program.drawn import RANDOM_OPERATORS
from .traced import AUTOCAST, GRAD, LINE, TracedStep, annotations_of

_ASSERTIONS = (
    "_assert_async", "_assert_scalar", "_assert_tensor_metadata", "sym_constrain_range", "sym_constrain_range_for_size",
)  # fmt: skip
_NORMS = ("batch_norm.default", "instance_norm.default")
"""Operators that update their running statistics in place, although their schemas do not declare it."""


@dataclass(frozen=True, slots=True)
class GraphInput:
    """An input of a graph: either a tensor of the model or a column of the batch."""

    name: str
    is_column: bool


@dataclass(slots=True, eq=False)
class OperatorCall:
    """A call of one operator. Its arguments may refer to `GraphInput`s and to other calls."""

    name: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    grad: bool | None
    result: Any  # One or more fake tensors, which carry only dtype and shape.
    place: str
    schema: Any
    autocast: bool = False  # whether autocast was enabled for it

    def operands(self) -> list[Any]:
        """Return the graph values among the call's arguments."""
        return _references([self.args, self.kwargs])

    def written(self) -> list[Any]:
        """Return the arguments that the call modifies in place."""
        if self.name in _NORMS:
            return _references(self.args[3:5]) if self.args[5] else []
        is_mutable = self.schema is not None and self.schema.is_mutable
        return self._aliased_arguments_where(lambda info: info.is_write) if is_mutable else []

    def aliased_arguments(self) -> list[Any]:
        """Return the arguments that share memory with the call's result."""
        if self.name == "getitem":
            return _references(self.args[:1])
        is_view = self.schema is not None and any(result.alias_info for result in self.schema.returns)
        return self._aliased_arguments_where(lambda info: True) if is_view else []

    def _aliased_arguments_where(self, predicate: Callable[[Any], bool]) -> list[Any]:
        pairs = [*zip(self.schema.arguments, self.args, strict=False)]
        pairs += [
            (argument, self.kwargs[argument.name]) for argument in self.schema.arguments if argument.name in self.kwargs
        ]
        return _references(
            [value for argument, value in pairs if argument.alias_info is not None and predicate(argument.alias_info)]
        )


@dataclass(frozen=True, slots=True)
class FlatGraph:
    """The operations of a traced graph in execution order, and its named outputs."""

    operations: list[OperatorCall]
    outputs: dict[str, Any]

    def written(self) -> dict[str, str]:
        """Map the name of each model tensor that is modified, directly or through a view, to the source line."""
        origins: dict[int, set[Any]] = {}
        locations: dict[str, str] = {}

        def origins_of(values: Iterable[Any]) -> set[Any]:
            return {
                origin
                for value in values
                for origin in ([value] if isinstance(value, GraphInput) else origins[id(value)])
            }

        for operation in self.operations:
            locations |= {
                graph_input.name: operation.place
                for graph_input in origins_of(operation.written())
                if not graph_input.is_column
            }
            origins[id(operation)] = origins_of(operation.aliased_arguments())
        return locations

    def used(self) -> list[str]:
        """Return the names of the model tensors that the graph reads."""
        values = [value for operation in self.operations for value in operation.operands()]
        values += self.outputs.values()
        return list(
            dict.fromkeys(
                reference.name for reference in values if isinstance(reference, GraphInput) and not reference.is_column
            )
        )


def flatten(traced: TracedStep, columns: Iterable[str], output_names: Collection[str]) -> FlatGraph:
    """Return the flat graph that computes `output_names`. `columns` names the batch's columns in order."""
    names = iter(columns)
    values: dict[fx.Node, Any] = {}
    placeholders = [node for node in traced.module.graph.nodes if node.op == "placeholder"]
    for node, name in zip(placeholders, traced.inputs, strict=True):
        values[node] = GraphInput(next(names), True) if name is None else GraphInput(name, False)
    operations, results = _calls(traced.module, values)
    named_results: dict[str, Any] = pytree.tree_unflatten(results, traced.results)
    outputs = {name: value for name, value in named_results.items() if name in output_names}
    return FlatGraph(without_dead_code(operations, outputs), outputs)


def _calls(module: fx.GraphModule, values: dict[fx.Node, Any]) -> tuple[list[OperatorCall], list[Any]]:
    """Return the operator calls and the results of an FX graph."""
    grad: bool | None = None
    operations: list[OperatorCall] = []
    for node in module.graph.nodes:
        args, kwargs = (
            fx.map_arg(argument, lambda argument: values.get(argument)) for argument in (node.args, node.kwargs)
        )
        if node.op == "output":
            return operations, list(args[0])
        if node.op == "get_attr":
            value = getattr(module, node.target)
            values[node] = GraphInput(node.target, False) if isinstance(value, torch.Tensor) else value
        elif node.target is torch._C._set_grad_enabled:
            grad = None if args[0] else False
        elif node.op == "call_function":
            schema = getattr(node.target, "_schema", None)
            node_grad = False if annotations_of(node).get(GRAD) is False else grad
            name = name_of(node.target)
            values[node] = OperatorCall(
                name, args, dict(kwargs), node_grad, node.meta.get("val"), _source_location(node), schema
            )
            values[node].autocast = bool(annotations_of(node).get(AUTOCAST))
            operations.append(values[node])
    raise AssertionError("a graph ends with its output")


def name_of(target: Any) -> str:
    """Return an operator's name as the table of supported operations spells it. Only ATen's namespace is omitted."""
    if target is operator.getitem:
        return "getitem"
    if not isinstance(target, torch._ops.OpOverload):
        return str(getattr(target, "__name__", target))
    name = f"{target._opname}.{target._overloadname}"
    return name if target.namespace == "aten" else f"{target.namespace}::{name}"


def _source_location(node: fx.Node) -> str:
    return str(annotations_of(node).get(LINE, "loss"))


def without_dead_code(operations: list[OperatorCall], outputs: dict[str, Any]) -> list[OperatorCall]:
    """Return the operations that contribute to `outputs` or have side effects, without assertions."""
    live_ids = {id(value) for value in outputs.values()}
    live_operations = []
    for operation in reversed(operations):
        if operation.name.partition(".")[0] in _ASSERTIONS:
            continue
        if id(operation) in live_ids or operation.name in RANDOM_OPERATORS or operation.written():
            live_operations.append(operation)
            live_ids.update(map(id, operation.operands()))
    return live_operations[::-1]


def _references(value: Any) -> list[Any]:
    if isinstance(value, OperatorCall | GraphInput):
        return [value]
    if isinstance(value, dict):
        value = value.values()
    elif not isinstance(value, list | tuple):
        return []
    return [reference for item in value for reference in _references(item)]
