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
from .flattening import FlatGraph, GraphInput, OperatorCall, name_of, needed


def may_decompose(graph: FlatGraph) -> bool:
    """False if `decompose` would certainly leave it as it is."""
    return any(operation.name in FORWARD or operation.name in BACKWARD for operation in graph.operations)


def decompose(
    graph: FlatGraph, held: Mapping[str, Tensor], batch: Mapping[str, Tensor], *, training: bool
) -> tuple[FlatGraph, dict[str, Tensor]]:
    """The graph with deterministic operations, as far as there are any, and the tensors that it reads: `held`, and new
    constants. In `training`, gradients are taken for the held tensors that require them."""
    held = dict(held)
    differentiated = _differentiated(graph, [name for name, value in held.items() if training and value.requires_grad])
    moved: dict[Any, Any] = {}
    operations: list[OperatorCall] = []
    for old in graph.operations:
        new = replace(old, args=_moved(old.args, moved), named=_moved(old.named, moved))
        source = new.args[0] if new.name == "getitem" else None
        if isinstance(source, tuple):
            moved[old] = source[new.args[1]]
            continue
        rule = FORWARD.get(old.name) or (BACKWARD.get(old.name) if old in differentiated else None)
        steps, moved[old] = (rule and _expand(new, rule, held, batch)) or ([new], new)
        operations += steps
    outputs = _moved(graph.outputs, moved)
    return FlatGraph(needed(operations, outputs), outputs), held


def _moved(value: Any, moved: dict[Any, Any]) -> Any:
    return pytree.tree_map_only(OperatorCall, moved.__getitem__, value)


def _differentiated(graph: FlatGraph, trained: Collection[str]) -> set[OperatorCall]:
    """The operations that read a value that may need a gradient. A write passes that on to all views of its target."""
    found: set[OperatorCall] = set()
    memory: dict[Any, set[Any]] = {}  # for each view, the values that own its memory
    needy: set[Any] = {GraphInput(name, False) for name in trained}

    def owners(values: Sequence[Any]) -> set[Any]:
        return {owner for value in values for owner in memory.get(value, {value})}

    for operation in graph.operations:
        if operation.name == "detach.default":
            continue
        reads_needy = any(one in needy for one in (*operation.refers_to(), *owners(operation.refers_to())))
        results = [one for one in pytree.tree_leaves(operation.result) if isinstance(one, Tensor)]
        if not any(one.is_floating_point() or one.is_complex() for one in results):
            continue
        if operation.grad is False and not operation.seen_through():
            continue
        memory[operation] = owners(operation.seen_through()) or {operation}
        if reads_needy:
            found.add(operation)
            needy |= {operation} | owners(operation.written())
    return found


def _expand(
    operation: OperatorCall, rule: Callable[..., Any], held: dict[str, Tensor], batch: Mapping[str, Tensor]
) -> tuple[list[OperatorCall], Any] | None:
    """The operations that `rule` makes of one, and what stands for its result; None if the rule does not apply."""
    given = dict(zip((one.name for one in operation.schema.arguments), operation.args, strict=False)) | operation.named
    arguments = [given.get(one.name, one.default_value) for one in operation.schema.arguments]
    places = [at for at, value in enumerate(arguments) if isinstance(value, OperatorCall | GraphInput)]
    sources = [arguments[at] for at in places]
    examples = [
        one.result if isinstance(one, OperatorCall) else (batch if one.is_column else held)[one.name] for one in sources
    ]
    several = not isinstance(operation.result, Tensor)
    expected = list(operation.result) if several else [operation.result]
    if not all(isinstance(one, Tensor) and one.numel() and _is_static(one) for one in (*examples, expected[0])):
        return None  # refused later, with the user's line

    def call(*tensors: Tensor) -> list[Tensor]:
        filled = dict(zip(places, tensors, strict=True))
        found = rule(*(filled.get(at, value) for at, value in enumerate(arguments)))
        return [] if found is NotImplemented else list(map(_laid_out, found if several else [found], expected))

    with FakeTensorMode(allow_non_fake_inputs=True):
        fakes = [torch.empty_strided(one.shape, one.stride(), dtype=one.dtype) for one in examples]
    module = make_fx(call, tracing_mode="fake", pre_dispatch=True, _allow_non_fake_inputs=True)(*fakes)
    steps, results = _read(module, operation, sources, held)
    return (steps, tuple(results) if several else results[0]) if results else None


def _is_static(value: Tensor) -> bool:
    return all(type(side) is int for side in value.shape)


def _laid_out(value: Tensor, like: Tensor) -> Tensor:
    """With the memory layout that the original had: the views that follow were traced for it."""
    if like.is_contiguous():
        return value.contiguous()
    order = sorted(range(like.dim()), key=like.stride, reverse=True)
    return value.permute(order).contiguous().permute([order.index(dim) for dim in range(like.dim())])


def _read(
    module: fx.GraphModule, original: OperatorCall, sources: Sequence[Any], held: dict[str, Tensor]
) -> tuple[list[OperatorCall], list[Any]]:
    """The traced operations, which inherit the original's line and grad mode, and their results."""
    values: dict[fx.Node, Any] = dict(zip(module.graph.find_nodes(op="placeholder"), sources, strict=True))
    steps = []
    for node in module.graph.nodes:
        args, named = (fx.map_arg(one, values.__getitem__) for one in (node.args, node.kwargs))
        if node.op == "get_attr":
            values[node] = GraphInput(f"decomposed.{len(held)}", False)
            held[values[node].name] = getattr(module, node.target)
        elif node.op == "call_function":
            name = name_of(node.target)
            schema = getattr(node.target, "_schema", None)
            # autocast would round the weights of an interpolation to bf16, which it does not do to torch's kernel
            autocast = original.autocast and name == original.name
            values[node] = OperatorCall(
                name, args, dict(named), original.grad, node.meta.get("val"), original.place, schema, autocast
            )
            steps.append(values[node])
    return steps, list(args[0])
