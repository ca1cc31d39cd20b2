"""A traced graph as one plain list of operations, without what no node needs.

Stretches under `torch.no_grad` become a property of their operations, assertions go, and so does whatever neither leads
to a result, nor writes to a tensor, nor draws random numbers.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any

import torch
from torch import fx
from torch.utils import _pytree as pytree

from ...executor.program.drawn import DRAWN
from .traced import AUTOCAST, GRAD, LINE, Traced, noted

_ASSERTIONS = (
    "_assert_async", "_assert_scalar", "_assert_tensor_metadata", "sym_constrain_range", "sym_constrain_range_for_size",
)  # fmt: skip
_NORMS = ("batch_norm.default", "instance_norm.default")
"""They write to their running means without a word in their schema."""


@dataclass(frozen=True, slots=True)
class GraphInput:
    """A value that a graph begins with: a tensor of the model by its name in the graph, or a column."""

    name: str
    is_column: bool


@dataclass(slots=True, eq=False)
class OperatorCall:
    """One call. Its arguments refer to `GraphInput`s and to other operations."""

    name: str
    args: tuple[Any, ...]
    named: dict[str, Any]
    grad: bool | None
    result: Any  # a tensor without numbers, or several: only their types and shapes are true
    place: str
    schema: Any
    autocast: bool = False  # whether autocast was enabled for it

    def refers_to(self) -> list[Any]:
        """The values that it takes."""
        return _references([self.args, self.named])

    def written(self) -> list[Any]:
        """The arguments that it writes to."""
        if self.name in _NORMS:
            return _references(self.args[3:5]) if self.args[5] else []
        return self._marked(lambda info: info.is_write)

    def seen_through(self) -> list[Any]:
        """The arguments whose memory its result shares."""
        if self.name == "getitem":
            return _references(self.args[:1])
        shares = self.schema is not None and any(one.alias_info for one in self.schema.returns)
        return self._marked(lambda info: True) if shares else []

    def _marked(self, wanted: Callable[[Any], bool]) -> list[Any]:
        if self.schema is None:
            return []
        pairs = [*zip(self.schema.arguments, self.args, strict=False)]
        pairs += [(one, self.named[one.name]) for one in self.schema.arguments if one.name in self.named]
        return _references([value for one, value in pairs if one.alias_info is not None and wanted(one.alias_info)])


@dataclass(frozen=True, slots=True)
class FlatGraph:
    """What is left of a traced graph."""

    operations: list[OperatorCall]
    outputs: dict[str, Any]

    def written(self) -> dict[str, str]:
        """Names of the tensors that it writes to, through whatever views, with the place that does."""
        origins: dict[int, set[Any]] = {}
        found: dict[str, str] = {}

        def of(values: Iterable[Any]) -> set[Any]:
            return {
                one for value in values for one in ([value] if isinstance(value, GraphInput) else origins[id(value)])
            }

        for operation in self.operations:
            found |= {given.name: operation.place for given in of(operation.written()) if not given.is_column}
            origins[id(operation)] = of(operation.seen_through())
        return found

    def used(self) -> list[str]:
        """Names of the tensors that it reads."""
        values = [value for operation in self.operations for value in operation.refers_to()]
        values += self.outputs.values()
        return list(dict.fromkeys(one.name for one in values if isinstance(one, GraphInput) and not one.is_column))


def flatten(traced: Traced, columns: Iterable[str], wanted: Collection[str]) -> FlatGraph:
    """The graph that leads to the `wanted` results. `columns` name its inputs, in order."""
    names = iter(columns)
    values: dict[fx.Node, Any] = {}
    places = [node for node in traced.module.graph.nodes if node.op == "placeholder"]
    for node, name in zip(places, traced.inputs, strict=True):
        values[node] = GraphInput(next(names), True) if name is None else GraphInput(name, False)
    operations, results = _calls(traced.module, values)
    found: dict[str, Any] = pytree.tree_unflatten(results, traced.results)
    outputs = {name: value for name, value in found.items() if name in wanted}
    return FlatGraph(needed(operations, outputs), outputs)


def _calls(module: fx.GraphModule, values: dict[fx.Node, Any]) -> tuple[list[OperatorCall], list[Any]]:
    """What a graph does, and its results."""
    grad: bool | None = None
    operations: list[OperatorCall] = []
    for node in module.graph.nodes:
        args, named = (fx.map_arg(one, lambda one: values.get(one)) for one in (node.args, node.kwargs))
        if node.op == "output":
            return operations, list(args[0])
        if node.op == "get_attr":
            value = getattr(module, node.target)
            values[node] = GraphInput(node.target, False) if isinstance(value, torch.Tensor) else value
        elif node.target is torch._C._set_grad_enabled:
            grad = None if args[0] else False
        elif node.op == "call_function":
            schema = getattr(node.target, "_schema", None)
            own = False if noted(node).get(GRAD) is False else grad
            name = name_of(node.target)
            values[node] = OperatorCall(name, args, dict(named), own, node.meta.get("val"), _place(node), schema)
            values[node].autocast = bool(noted(node).get(AUTOCAST))
            operations.append(values[node])
    raise AssertionError("a graph ends with its output")


def name_of(target: Any) -> str:
    """As the table of operations has it; of others with their name space."""
    if target is operator.getitem:
        return "getitem"
    if not isinstance(target, torch._ops.OpOverload):
        return str(getattr(target, "__name__", target))
    name = f"{target._opname}.{target._overloadname}"
    return name if target.namespace == "aten" else f"{target.namespace}::{name}"


def _place(node: fx.Node) -> str:
    return str(noted(node).get(LINE, "loss"))


def needed(operations: list[OperatorCall], outputs: dict[str, Any]) -> list[OperatorCall]:
    needed = {id(value) for value in outputs.values()}
    kept = []
    for operation in reversed(operations):
        if operation.name.partition(".")[0] in _ASSERTIONS:
            continue
        if id(operation) in needed or operation.name in DRAWN or operation.written():
            kept.append(operation)
            needed.update(map(id, operation.refers_to()))
    return kept[::-1]


def _references(value: Any) -> list[Any]:
    if isinstance(value, OperatorCall | GraphInput):
        return [value]
    if isinstance(value, dict):
        value = value.values()
    elif not isinstance(value, list | tuple):
        return []
    return [one for item in value for one in _references(item)]
