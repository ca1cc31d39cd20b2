"""Analyses the dtypes and aliasing of a graph's values, for graph rewrites. This module does not import torch."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from .document import Graph, GraphNode, ModelTensor, ProgramDocument, TensorSpec
from .operations import operations, references

CASTS = ("_to_copy.default", "to.device", "to.dtype", "to.dtype_layout", "type_as.default")
FLOAT_TYPES = "float32", "bfloat16", "float16"  # storage dtypes of frozen weights
TRANSPOSE = "mT.default"
_PRODUCT_FAMILIES = ("attention", "convolution", "einsum", "matmul", "recurrent")


def family_of(node: GraphNode) -> str:
    """Return the node's family in `operations.tsv`, or an empty string for an operator that is not listed."""
    operation = operations().get(node.operation)
    return "" if operation is None else operation.family


def is_product(node: GraphNode) -> bool:
    """Return whether the node multiplies matrices, which makes its cost depend on the precision."""
    return family_of(node) in _PRODUCT_FAMILIES


def is_view(node: GraphNode) -> bool:
    """Return whether the node's result may be a view of its first argument."""
    return family_of(node) == "view"


def is_write(node: GraphNode) -> bool:
    """Return whether the node modifies its first argument in place."""
    return node.operation.partition(".")[0].endswith("_") and not node.operation.startswith("__")


def operands(node: GraphNode) -> list[int]:
    """Return the indices of the values that the node reads."""
    return references([node.args, *node.named.values()])


def result_specs(node: GraphNode) -> list[TensorSpec]:
    """Return the specs of the tensors that the node produces."""
    return [spec for spec in (node.result, *(node.results or ())) if spec is not None]


def renumbered(value: Any, new_slot: Callable[[int], int]) -> Any:
    """Return a copy of the arguments with each value index mapped through `new_slot`."""
    if isinstance(value, dict):
        if value.keys() == {"v"}:
            return {"v": new_slot(value["v"])}
        return {key: renumbered(item, new_slot) for key, item in value.items()}
    return [renumbered(item, new_slot) for item in value] if isinstance(value, list) else value


def cast_node(source: int, spec: TensorSpec, grad: bool | None) -> GraphNode:
    """Build a node that copies the value `source` to the dtype of `spec`."""
    return GraphNode("_to_copy.default", [{"v": source}], {"dtype": {"dtype": spec.dtype}}, grad, spec)


class Dataflow:
    """The specs and aliases of a validated graph's values.

    A value's index is called its slot. The model's tensors come first, then the inputs, then one value per node.
    """

    def __init__(self, tensors: Sequence[ModelTensor], graph: Graph) -> None:
        self.forms: list[TensorSpec | None] = [TensorSpec(tensor.dtype, tensor.shape) for tensor in tensors]
        self.forms += [TensorSpec(column.dtype, column.shape) for column in graph.inputs]
        self.first = len(self.forms)
        """The slot of the first node's value."""
        self.owners = list(range(self.first))
        """The slot of the base tensor that each value may be a view of."""
        self._written = {slot for slot, tensor in enumerate(tensors) if tensor.kind == "written"}
        for slot, node in enumerate(graph.nodes, self.first):
            source = next(iter(references(node.args[:1])), slot)
            self.forms.append(node.result)
            converts = node.operation in CASTS and self.dtype(source) != self.dtype(slot)
            shares_memory = is_write(node) or (is_view(node) and not converts)
            self.owners.append(self.owners[source] if shares_memory and source != slot else slot)
            if is_write(node):
                self._written.add(self.owners[slot])

    def dtype(self, slot: int) -> str | None:
        """Return a value's dtype, or None if it is not a single tensor."""
        spec = self.forms[slot]
        return None if spec is None else spec.dtype

    def is_written(self, slot: int) -> bool:
        """Return whether any node modifies the value's memory."""
        return self.owners[slot] in self._written


def mutable_values(tensors: Sequence[ModelTensor], graph: Graph, flow: Dataflow) -> dict[int, int]:
    """Map each mutable buffer or input, and each result of an in-place write to one, to the original's slot."""
    inputs = range(len(tensors), flow.first)
    originals = {slot: slot for slot, tensor in enumerate(tensors) if tensor.kind == "written"}
    if any(map(flow.is_written, inputs)):  # they may be views of one tensor
        originals |= {slot: slot for slot in inputs}
    for slot, node in enumerate(graph.nodes, flow.first):
        if is_write(node) and (target := next(iter(references(node.args[:1])), slot)) in originals:
            originals[slot] = originals[target]
    return originals


def deferred_casts(document: ProgramDocument, graph: Graph, flow: Dataflow) -> set[int]:
    """Return the values that are plain floating-point casts of frozen weights. These are recomputed on each use.

    Transposes and aliases of quantized experts count as casts, since a real view would dequantize the whole stack.
    """
    tensors = document.tensors
    quantized = document.dequantized_names
    stacks = {slot for slot, tensor in enumerate(tensors) if tensor.name in quantized and len(tensor.shape) == 3}
    frozen = {slot for slot, tensor in enumerate(tensors) if tensor.kind == "fixed"}
    casts = set[int]()
    for slot, node in enumerate(graph.nodes, flow.first):
        if node.operation == "_to_copy.default" and node.named.keys() == {"dtype"} and (input_slots := operands(node)):
            plain = {flow.dtype(slot), flow.dtype(input_slots[0])} <= {*FLOAT_TYPES} and not flow.is_written(slot)
            if (
                plain
                and (input_slots[0] in frozen or input_slots[0] in casts)
                and node.named["dtype"] == {"dtype": flow.dtype(slot)}
            ):
                casts.add(slot)
                stacks |= {slot} if input_slots[0] in stacks else set()
        elif (
            node.operation in (TRANSPOSE, "alias.default") and stacks & {*operands(node)} and not flow.is_written(slot)
        ):
            casts.add(slot)
            stacks.add(slot)
    return casts
