"""Rewrites a bf16 graph into the variants with which a juror calibrates its tolerance, without importing torch.

A variant has the same tensors, inputs and outputs as its graph. Jurors derive it themselves, so a buyer cannot supply a
reference that differs from what the worker was asked to compute.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal

from .check import Program
from .dataflow import CASTS, Dataflow, cast_node, operands, renumbered
from .document import Graph, GraphNode, ModelTensor, TensorSpec

Variant = Literal["float32", "half batch"]
HALF_TYPES = "bfloat16", "float16"


def variant_of(program: Program, name: Variant) -> Program:
    """Return `program` with each training graph replaced by the named variant."""
    tensors = program.document.tensors
    first, *others = (replace(checked, graph=variant_graph(tensors, checked.graph, name)) for checked in program.passes)
    return replace(program, training=first, other_shapes=tuple(others))


def variant_graph(tensors: Sequence[ModelTensor], graph: Graph, name: Variant) -> Graph:
    """Return the named variant of one graph."""
    return _VARIANTS[name](_Rewrite(Dataflow(tensors, graph), graph))


class _Rewrite:
    """Builds a new graph, and maps each old slot to its new one."""

    def __init__(self, flow: Dataflow, graph: Graph) -> None:
        self.flow = flow
        self.graph = graph
        self.slots = list(range(flow.first))
        self._nodes: list[GraphNode] = []

    def add(self, node: GraphNode) -> int:
        self._nodes.append(node)
        return self.flow.first + len(self._nodes) - 1

    def build(self) -> Graph:
        outputs = {name: self.slots[slot] for name, slot in self.graph.outputs.items()}
        return Graph(self.graph.inputs, tuple(self._nodes), outputs)


def _in_float32(rewrite: _Rewrite) -> Graph:
    """Rewrite the graph so that nothing is rounded to 16 bits. Frozen weights are upcast per use to save memory."""
    flow = rewrite.flow

    def new_slot(slot: int) -> int:
        spec = flow.forms[slot]
        if slot >= flow.first or spec is None or spec.dtype not in HALF_TYPES:
            return rewrite.slots[slot]
        copy = rewrite.add(cast_node(slot, TensorSpec("float32", spec.shape), None))
        if not flow.is_written(slot):
            return copy
        # An input that the graph modifies is converted only once.
        flow.forms[slot] = None
        rewrite.slots[slot] = copy
        return copy

    for slot, node in enumerate(rewrite.graph.nodes, flow.first):
        result = _upcast_spec(node.result)
        results = node.results and tuple(map(_upcast_spec, node.results))
        source = next(iter(operands(node)), slot)
        types = {flow.dtype(source), flow.dtype(slot)}
        if node.operation in CASTS and len(types) == 2 and types <= {*HALF_TYPES, "float32"}:
            assert result is not None
            # The cast made a copy, which matters only if the source or the result is modified.
            if flow.is_written(source) or flow.is_written(slot):
                new_node = cast_node(new_slot(source), result, node.grad)
            else:
                new_node = GraphNode("alias.default", [{"v": new_slot(source)}], {}, node.grad, result)
        else:
            args = _upcast_dtypes(renumbered(node.args, new_slot))
            kwargs = _upcast_dtypes(renumbered(node.named, new_slot))
            new_node = GraphNode(node.operation, args, kwargs, node.grad, result, results)
        rewrite.slots.append(rewrite.add(new_node))
    return rewrite.build()


def _upcast_spec(spec: TensorSpec | None) -> TensorSpec | None:
    return TensorSpec("float32", spec.shape) if spec is not None and spec.dtype in HALF_TYPES else spec


def _upcast_dtypes(value: Any) -> Any:
    if any(value == {"dtype": half} for half in HALF_TYPES):
        return {"dtype": "float32"}
    if isinstance(value, dict):
        return {key: _upcast_dtypes(item) for key, item in value.items()}
    return [_upcast_dtypes(item) for item in value] if isinstance(value, list) else value


def _half_batch(rewrite: _Rewrite) -> Graph:
    """Replace the second half of each input with the first, to model a worker that computes only half a batch.

    A batch of one example is halved along its longest dimension, which is the sequence in a language model.
    """
    first_input = rewrite.flow.first - len(rewrite.graph.inputs)
    for slot, column in enumerate(rewrite.graph.inputs, first_input):
        dim = 0 if column.shape[0] > 1 else column.shape.index(max(column.shape))
        length = column.shape[dim]
        halves = []
        for half_length in (length - length // 2, length // 2):
            spec = TensorSpec(column.dtype, (*column.shape[:dim], half_length, *column.shape[dim + 1 :]))
            halves.append(
                {"v": rewrite.add(GraphNode("narrow.default", [{"v": slot}, dim, 0, half_length], {}, None, spec))}
            )
        rewrite.slots[slot] = rewrite.add(
            GraphNode("cat.default", [halves, dim], {}, None, TensorSpec(column.dtype, column.shape))
        )
    for node in rewrite.graph.nodes:
        args = renumbered(node.args, rewrite.slots.__getitem__)
        kwargs = renumbered(node.named, rewrite.slots.__getitem__)
        rewrite.slots.append(rewrite.add(GraphNode(node.operation, args, kwargs, node.grad, node.result, node.results)))
    return rewrite.build()


_VARIANTS: Mapping[Variant, Callable[[_Rewrite], Graph]] = {"float32": _in_float32, "half batch": _half_batch}
