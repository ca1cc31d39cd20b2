"""Rewrites RMSNorm and LoRA's update as single operators of PyTorch, which move less memory on a GPU.

Patterns are matched in the graph, so no model has to be listed. The fused graph is what the buyer orders: a worker and
its jurors run the same operators, whatever their devices. The function is the same, with fewer roundings to bf16.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from ...executor.program.dataflow import CASTS, Dataflow, operands, renumbered
from ...executor.program.document import Graph, GraphNode, ModelTensor, ProgramDocument, TensorSpec

_RMS_NORM = "rms_norm.default"
_LINEAR = "linear.default"
_TYPES = "float32", "bfloat16"


def with_fused_operators(document: ProgramDocument) -> ProgramDocument:
    """Return the document with all graphs fused. They must have the casts of their precision already."""
    tensors = document.tensors
    return replace(
        document,
        training=document.training and _fused(tensors, document.training),
        evaluation=_fused(tensors, document.evaluation),
        other_shapes=tuple(_fused(tensors, graph) for graph in document.other_shapes or ()) or UNSET,
    )


def _fused(tensors: Sequence[ModelTensor], graph: Graph) -> Graph:
    editor = _GraphEditor(tensors, graph)
    for slot, node in enumerate(graph.nodes, editor.flow.first):
        if node.operation in _RULES and editor.is_plain(slot):
            for rule in _RULES[node.operation]:
                if replacement := rule(editor, slot, node):
                    editor.substitute(slot, replacement)
                    break
    return editor.finish()


class _GraphEditor:
    """Replaces nodes, and removes those that are then unused. Values keep their numbers until `finish`."""

    def __init__(self, tensors: Sequence[ModelTensor], graph: Graph) -> None:
        self.flow = Dataflow(tensors, graph)
        self._graph = graph
        self._nodes = dict(enumerate(graph.nodes, self.flow.first))
        self._readers = Counter(slot for node in graph.nodes for slot in operands(node))
        self._readers.update(graph.outputs.values())
        self._inserted: dict[int, list[int]] = {}  # the new values before each replaced one

    def spec(self, argument: Any) -> TensorSpec | None:
        """Return the type and shape of an argument that is a tensor which the graph never overwrites."""
        if not isinstance(argument, dict) or "v" not in argument or self.flow.is_written(argument["v"]):
            return None
        return self.flow.forms[argument["v"]]

    def is_plain(self, slot: int) -> bool:
        """Return whether a node produces a non-empty float tensor that is never overwritten."""
        spec = self.spec({"v": slot})
        return spec is not None and spec.dtype in _TYPES and bool(spec.shape) and 0 not in spec.shape

    def producer(self, reader: GraphNode, argument: Any, *operations: str) -> GraphNode | None:
        """Return the node of an argument, if it is one of these operations and can be merged into its only reader."""
        node = self._nodes.get(argument["v"]) if self.spec(argument) else None
        if node is None or node.operation not in operations or node.grad != reader.grad:
            return None
        has_options = bool(node.named) and node.operation not in CASTS
        return node if self._readers[argument["v"]] == 1 and not has_options else None

    def insert(self, before: int, node: GraphNode) -> dict[str, int]:
        """Add a node, and return the argument that refers to its value."""
        slot = len(self.flow.forms)
        self.flow.forms.append(node.result)
        self.flow.owners.append(slot)
        self._nodes[slot] = node
        self._readers.update(operands(node))
        self._inserted.setdefault(before, []).append(slot)
        return {"v": slot}

    def substitute(self, slot: int, node: GraphNode) -> None:
        self._inserted.setdefault(slot, [])
        self._readers.update(operands(node))
        released = operands(self._nodes[slot])
        self._nodes[slot] = node
        while released:
            operand = released.pop()
            self._readers[operand] -= 1
            if not self._readers[operand]:
                released += operands(self._nodes.pop(operand))

    def finish(self) -> Graph:
        if not self._inserted:
            return self._graph
        first = self.flow.first
        numbers = {slot: slot for slot in range(first)}
        nodes = []
        for original in range(first, first + len(self._graph.nodes)):
            for slot in filter(self._nodes.__contains__, (*self._inserted.get(original, ()), original)):
                node = self._nodes[slot]
                args = renumbered(node.args, numbers.__getitem__)
                nodes.append(replace(node, args=args, named=renumbered(node.named, numbers.__getitem__)))
                numbers[slot] = len(numbers)
        outputs = {name: numbers[slot] for name, slot in self._graph.outputs.items()}
        return Graph(self._graph.inputs, tuple(nodes), outputs)


def _normalization(editor: _GraphEditor, slot: int, node: GraphNode) -> GraphNode | None:
    """Match `x * rsqrt(x.pow(2).mean(-1, keepdim=True) + epsilon)` in float32."""
    x, factor = node.args
    root = editor.producer(node, factor, "rsqrt.default")
    total = root and editor.producer(node, root.args[0], "add.Tensor")
    mean = total and editor.producer(node, total.args[0], "mean.dim")
    square = mean and editor.producer(node, mean.args[0], "pow.Tensor_Scalar")
    spec = editor.spec(x)
    if not (total and mean and square and spec) or spec.dtype != "float32":
        return None
    epsilon = total.args[1]
    if square.args != [x, 2] or mean.args[1:] != [[-1], True] or type(epsilon) is not float or epsilon <= 0:
        return None
    return replace(node, operation=_RMS_NORM, args=[x, [spec.shape[-1]], None, epsilon])


def _casts_around_norm(editor: _GraphEditor, slot: int, node: GraphNode) -> GraphNode | None:
    """Match `rms_norm(x.float()).to(x.dtype)`. The operator computes in float32 anyway."""
    norm = editor.producer(node, node.args[0], _RMS_NORM)
    if norm is None or not _is_unweighted(norm):
        return None
    spec = editor.spec(norm.args[0])
    if spec is None or spec.dtype != "float32":
        return None
    if norm.result == node.result:
        return norm
    widening = editor.producer(node, norm.args[0], "_to_copy.default", "to.dtype")
    if widening is None or editor.spec(widening.args[0]) != node.result:
        return None
    return replace(norm, args=[widening.args[0], *norm.args[1:]], result=node.result)


def _norm_weight(editor: _GraphEditor, slot: int, node: GraphNode) -> GraphNode | None:
    """Match `weight * rms_norm(x)`, where both have one type, as the fused kernel requires."""
    for weight, normalized in (node.args, reversed(node.args)):
        norm = editor.producer(node, normalized, _RMS_NORM)
        if norm is not None and norm.result is not None and _is_unweighted(norm):
            x, shape, _, epsilon = norm.args
            if editor.spec(x) and editor.spec(weight) == TensorSpec(norm.result.dtype, tuple(shape)):
                return replace(norm, args=[x, shape, weight, epsilon])
    return None


def _is_unweighted(norm: GraphNode) -> bool:
    return len(norm.args) == 4 and norm.args[2] is None and norm.args[3] is not None


def _lora_update(editor: _GraphEditor, slot: int, node: GraphNode) -> GraphNode | None:
    """Match `linear(x, weight) + linear(low, up) * scale`, whose last product, scaling and sum are one `addmm`."""
    base, update = node.args
    scaling = editor.producer(node, update, "mul.Tensor")
    product = scaling and editor.producer(node, scaling.args[0], _LINEAR)
    if node.named or not (scaling and product and editor.producer(node, base, _LINEAR)):
        return None
    low, up, *bias = product.args
    scale = scaling.args[1]
    spec = editor.spec(base)
    up_spec = editor.spec(up)
    if any(bias) or type(scale) not in (int, float) or not scale or not (spec and up_spec and editor.spec(low)):
        return None
    if spec != product.result or len(up_spec.shape) != 2:
        return None
    rows = math.prod(spec.shape[:-1])
    width, rank = up_spec.shape

    def insert(operation: str, args: list[Any], shape: tuple[int, int], **options: Any) -> dict[str, int]:
        return editor.insert(slot, GraphNode(operation, args, options, node.grad, TensorSpec(spec.dtype, shape)))

    matrices = [
        insert("reshape.default", [base, [rows, width]], (rows, width)),
        insert("reshape.default", [low, [rows, rank]], (rows, rank)),
        insert("t.default", [up], (rank, width)),
    ]
    total = insert("addmm.default", matrices, (rows, width), alpha=scale)
    return replace(node, operation="view.default", args=[total, list(spec.shape)])


_RULES: dict[str, Sequence[Callable[[_GraphEditor, int, GraphNode], GraphNode | None]]] = {
    "mul.Tensor": (_normalization, _norm_weight),
    "_to_copy.default": (_casts_around_norm,),
    "to.dtype": (_casts_around_norm,),
    "add.Tensor": (_lora_update,),
}
