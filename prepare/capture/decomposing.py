"""Replaces, in a flat graph, the operations that a GPU cannot run deterministically.

PyTorch has such replacements in Python, but chooses them only for CUDA tensors, so a trace on a CPU never sees them.
A training graph is compared with the user's own code before this pass: other rounding can flip a ReLU, and would look
like a fault of the trace.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor, fx
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.fx.experimental.proxy_tensor import make_fx
from torch.utils import _pytree as pytree

from .decompositions import BACKWARD, FORWARD
from .flattening import FlatGraph, GraphInput, OperatorCall, name_of, without_dead_code

_CLASS_LOSSES = ("cross_entropy_loss.default", "nll_loss_nd.default")


def may_decompose(graph: FlatGraph) -> bool:
    """Return whether the graph contains an operation that `decompose` might replace."""
    return any(map(_may_be_replaced, graph.operations))


def _may_be_replaced(operation: OperatorCall) -> bool:
    """Return whether an operation's rule is worth tracing. The usual loss, with one label per row, is deterministic."""
    if operation.name in _CLASS_LOSSES and isinstance(scores := operation.args[0], OperatorCall):
        return bool(scores.result.dim() > 2)
    return operation.name in FORWARD or operation.name in BACKWARD


def decompose(
    graph: FlatGraph, graph_tensors: Mapping[str, Tensor], batch: Mapping[str, Tensor], *, training: bool
) -> tuple[FlatGraph, dict[str, Tensor]]:
    """Replace nondeterministic operations wherever a decomposition exists.

    Returns the new graph and its tensors: `graph_tensors` plus any new constants. With `training`, operations with a
    nondeterministic backward pass are replaced too if a gradient flows through them.
    """
    graph_tensors = dict(graph_tensors)
    differentiated = _differentiated(
        graph, [name for name, value in graph_tensors.items() if training and value.requires_grad]
    )
    replacements: dict[Any, Any] = {}
    operations: list[OperatorCall] = []
    for old in graph.operations:
        new = replace(old, args=_substitute(old.args, replacements), kwargs=_substitute(old.kwargs, replacements))
        source = new.args[0] if new.name == "getitem" else None
        if isinstance(source, tuple):
            replacements[old] = source[new.args[1]]
            continue
        rule = FORWARD.get(old.name) or (BACKWARD.get(old.name) if old in differentiated else None)
        expansion = _expand(new, rule, graph_tensors, batch) if rule and _may_be_replaced(old) else None
        steps, replacements[old] = expansion or ([new], new)
        operations += steps
    outputs = _substitute(graph.outputs, replacements)
    return FlatGraph(without_dead_code(operations, outputs), outputs), graph_tensors


def _substitute(value: Any, replacements: dict[Any, Any]) -> Any:
    return pytree.tree_map_only(OperatorCall, replacements.__getitem__, value)


def _differentiated(graph: FlatGraph, trained: Collection[str]) -> set[OperatorCall]:
    """Return the operations that read a value which may require a gradient.

    An in-place write propagates that requirement to all views of its target.
    """
    operations: set[OperatorCall] = set()
    memory: dict[Any, set[Any]] = {}  # for each view, the values that own its memory
    requires_grad: set[Any] = {GraphInput(name, False) for name in trained}

    def owners(values: Sequence[Any]) -> set[Any]:
        return {owner for value in values for owner in memory.get(value, {value})}

    for operation in graph.operations:
        if operation.name == "detach.default":
            continue
        needs_gradient = any(item in requires_grad for item in (*operation.operands(), *owners(operation.operands())))
        results = [item for item in pytree.tree_leaves(operation.result) if isinstance(item, Tensor)]
        if not any(item.is_floating_point() or item.is_complex() for item in results):
            continue
        if operation.grad is False and not operation.aliased_arguments():
            continue
        memory[operation] = owners(operation.aliased_arguments()) or {operation}
        if needs_gradient:
            operations.add(operation)
            requires_grad |= {operation} | owners(operation.written())
    return operations


def _expand(
    operation: OperatorCall, rule: Callable[..., Any], graph_tensors: dict[str, Tensor], batch: Mapping[str, Tensor]
) -> tuple[list[OperatorCall], Any] | None:
    """Trace `rule` for one operation. Return the new operations and their result, or None if it does not apply."""
    named_arguments = (
        dict(zip((argument.name for argument in operation.schema.arguments), operation.args, strict=False))
        | operation.kwargs
    )
    arguments = [named_arguments.get(argument.name, argument.default_value) for argument in operation.schema.arguments]
    tensor_positions = [
        position for position, value in enumerate(arguments) if isinstance(value, OperatorCall | GraphInput)
    ]
    sources = [arguments[position] for position in tensor_positions]
    examples = [
        argument.result
        if isinstance(argument, OperatorCall)
        else (batch if argument.is_column else graph_tensors)[argument.name]
        for argument in sources
    ]
    has_many_results = not isinstance(operation.result, Tensor)
    expected = list(operation.result) if has_many_results else [operation.result]
    if not all(
        isinstance(argument, Tensor) and argument.numel() and _is_static(argument)
        for argument in (*examples, expected[0])
    ):
        return None  # Unsupported shapes are rejected later, with the user's source line.

    def call(*tensors: Tensor) -> list[Tensor]:
        filled = dict(zip(tensor_positions, tensors, strict=True))
        output = rule(*(filled.get(position, value) for position, value in enumerate(arguments)))
        return (
            []
            if output is NotImplemented
            else list(map(_with_layout_of, output if has_many_results else [output], expected))
        )

    with FakeTensorMode(allow_non_fake_inputs=True):
        fakes = [torch.empty_strided(argument.shape, argument.stride(), dtype=argument.dtype) for argument in examples]
    module = make_fx(call, tracing_mode="fake", pre_dispatch=True, _allow_non_fake_inputs=True)(*fakes)
    steps, results = _read_operations(module, operation, sources, graph_tensors)
    return (steps, tuple(results) if has_many_results else results[0]) if results else None


def _is_static(value: Tensor) -> bool:
    return all(type(side) is int for side in value.shape)


def _with_layout_of(value: Tensor, like: Tensor) -> Tensor:
    """Return `value` in the memory layout of `like`, because the views that follow were traced for that layout."""
    if like.is_contiguous():
        return value.contiguous()
    order = sorted(range(like.dim()), key=like.stride, reverse=True)
    return value.permute(order).contiguous().permute([order.index(dim) for dim in range(like.dim())])


def _read_operations(
    module: fx.GraphModule, original: OperatorCall, sources: Sequence[Any], graph_tensors: dict[str, Tensor]
) -> tuple[list[OperatorCall], list[Any]]:
    """Return a traced decomposition's operations and results, with the original's source line and grad mode."""
    values: dict[fx.Node, Any] = dict(zip(module.graph.find_nodes(op="placeholder"), sources, strict=True))
    steps = []
    for node in module.graph.nodes:
        args, kwargs = (fx.map_arg(arguments, values.__getitem__) for arguments in (node.args, node.kwargs))
        if node.op == "get_attr":
            values[node] = GraphInput(f"decomposed.{len(graph_tensors)}", False)
            graph_tensors[values[node].name] = getattr(module, node.target)
        elif node.op == "call_function":
            name = name_of(node.target)
            schema = getattr(node.target, "_schema", None)
            # autocast would round the weights of an interpolation to bf16, which it does not do to torch's kernel
            autocast = original.autocast and name == original.name
            values[node] = OperatorCall(
                name, args, dict(kwargs), original.grad, node.meta.get("val"), original.place, schema, autocast
            )
            steps.append(values[node])
    return steps, list(args[0])
