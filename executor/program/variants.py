"""Other ways to compute a checked bf16 graph, against which a juror measures its rounding error. No torch.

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
    """`program` with a variant of each training graph."""
    tensors = program.document.tensors
    first, *others = (replace(one, graph=variant_graph(tensors, one.graph, name)) for one in program.passes)
    return replace(program, training=first, other_shapes=tuple(others))


def variant_graph(tensors: Sequence[ModelTensor], graph: Graph, name: Variant) -> Graph:
    """The variant of one graph over `tensors`."""
    return _VARIANTS[name](_Rewrite(Dataflow(tensors, graph), graph))


class _Rewrite:
    """A new list of nodes, and the number that each old value has in it."""

    def __init__(self, flow: Dataflow, graph: Graph) -> None:
        self.flow = flow
        self.graph = graph
        self.numbers = list(range(flow.first))
        self._nodes: list[GraphNode] = []

    def add(self, node: GraphNode) -> int:
        self._nodes.append(node)
        return self.flow.first + len(self._nodes) - 1

    def done(self) -> Graph:
        outputs = {name: self.numbers[slot] for name, slot in self.graph.outputs.items()}
        return Graph(self.graph.inputs, tuple(self._nodes), outputs)


def _in_float32(new: _Rewrite) -> Graph:
    """Nothing is rounded to 16 bits. A frozen half weight is converted for each use, so no copy outlives its use."""
    flow = new.flow

    def number(slot: int) -> int:
        form = flow.forms[slot]
        if slot >= flow.first or form is None or form.dtype not in HALF_TYPES:
            return new.numbers[slot]
        copy = new.add(cast_node(slot, TensorSpec("float32", form.shape), None))
        if not flow.is_written(slot):
            return copy
        flow.forms[slot], new.numbers[slot] = None, copy  # an input that the graph writes to is converted once
        return copy

    for slot, node in enumerate(new.graph.nodes, flow.first):
        result = _wide(node.result)
        results = node.results and tuple(map(_wide, node.results))
        source = next(iter(operands(node)), slot)
        types = {flow.dtype(source), flow.dtype(slot)}
        if node.operation in CASTS and len(types) == 2 and types <= {*HALF_TYPES, "float32"}:
            assert result is not None
            # it made a copy, which only matters where one of the two is written to
            if flow.is_written(source) or flow.is_written(slot):
                changed = cast_node(number(source), result, node.grad)
            else:
                changed = GraphNode("alias.default", [{"v": number(source)}], {}, node.grad, result)
        else:
            args, named = (_wide_types(renumbered(one, number)) for one in (node.args, node.named))
            changed = GraphNode(node.operation, args, named, node.grad, result, results)
        new.numbers.append(new.add(changed))
    return new.done()


def _wide(form: TensorSpec | None) -> TensorSpec | None:
    return TensorSpec("float32", form.shape) if form is not None and form.dtype in HALF_TYPES else form


def _wide_types(value: Any) -> Any:
    if any(value == {"dtype": half} for half in HALF_TYPES):
        return {"dtype": "float32"}
    if isinstance(value, dict):
        return {key: _wide_types(one) for key, one in value.items()}
    return [_wide_types(one) for one in value] if isinstance(value, list) else value


def _half_batch(new: _Rewrite) -> Graph:
    """The first half of each input stands in for the second one: what a worker gets who computes half a batch.

    A batch of one example is halved along its longest side, which is the sequence of a language model.
    """
    first_input = new.flow.first - len(new.graph.inputs)
    for slot, one in enumerate(new.graph.inputs, first_input):
        side = 0 if one.shape[0] > 1 else one.shape.index(max(one.shape))
        length = one.shape[side]
        halves = []
        for kept in (length - length // 2, length // 2):
            form = TensorSpec(one.dtype, (*one.shape[:side], kept, *one.shape[side + 1 :]))
            halves.append({"v": new.add(GraphNode("narrow.default", [{"v": slot}, side, 0, kept], {}, None, form))})
        new.numbers[slot] = new.add(
            GraphNode("cat.default", [halves, side], {}, None, TensorSpec(one.dtype, one.shape))
        )
    for node in new.graph.nodes:
        args, named = (renumbered(one, new.numbers.__getitem__) for one in (node.args, node.named))
        new.numbers.append(new.add(GraphNode(node.operation, args, named, node.grad, node.result, node.results)))
    return new.done()


_VARIANTS: Mapping[Variant, Callable[[_Rewrite], Graph]] = {"float32": _in_float32, "half batch": _half_batch}
