"""What rewriting a graph needs to know about its values: their types, and which of them share memory. No torch."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from .document import Graph, GraphNode, ModelTensor, TensorSpec
from .operations import operations, references

CASTS = ("_to_copy.default", "to.device", "to.dtype", "to.dtype_layout", "type_as.default")
FLOAT_TYPES = "float32", "bfloat16", "float16"  # in which a frozen weight may be stored
_PRODUCT_FAMILIES = ("attention", "convolution", "einsum", "matmul", "recurrent")


def family_of(node: GraphNode) -> str:
    """Its family in the table of operations; "" for a candidate that is not in it yet."""
    known = operations().get(node.operation)
    return "" if known is None else known.family


def is_product(node: GraphNode) -> bool:
    """Whether it multiplies matrices: the operations whose cost depends on the precision."""
    return family_of(node) in _PRODUCT_FAMILIES


def is_view(node: GraphNode) -> bool:
    """Whether its result may share the memory of its first argument, which it leaves as it is."""
    return family_of(node) == "view"


def is_write(node: GraphNode) -> bool:
    """Whether it changes its first argument in place."""
    return node.operation.partition(".")[0].endswith("_") and not node.operation.startswith("__")


def operands(node: GraphNode) -> list[int]:
    """The values that it reads."""
    return references([node.args, *node.named.values()])


def result_forms(node: GraphNode) -> list[TensorSpec]:
    """The tensors that it gives."""
    return [form for form in (node.result, *(node.results or ())) if form is not None]


def renumbered(value: Any, number: Callable[[int], int]) -> Any:
    """Arguments in which each reference to a value is replaced by `number` of it."""
    if isinstance(value, dict):
        if value.keys() == {"v"}:
            return {"v": number(value["v"])}
        return {key: renumbered(one, number) for key, one in value.items()}
    return [renumbered(one, number) for one in value] if isinstance(value, list) else value


def cast_node(source: int, form: TensorSpec, grad: bool | None) -> GraphNode:
    """A copy of value `source` in the type of `form`."""
    return GraphNode("_to_copy.default", [{"v": source}], {"dtype": {"dtype": form.dtype}}, grad, form)


class Dataflow:
    """The values of one checked graph, by number: the model's tensors, the inputs, then one for each node."""

    def __init__(self, tensors: Sequence[ModelTensor], graph: Graph) -> None:
        self.forms: list[TensorSpec | None] = [TensorSpec(held.dtype, held.shape) for held in tensors]
        self.forms += [TensorSpec(one.dtype, one.shape) for one in graph.inputs]
        self.first = len(self.forms)
        """The number of the first node's value."""
        self.owners = list(range(self.first))
        """For each value, the one whose memory it may be a view of."""
        self._written = {slot for slot, held in enumerate(tensors) if held.kind == "written"}
        for slot, node in enumerate(graph.nodes, self.first):
            source = next(iter(references(node.args[:1])), slot)
            self.forms.append(node.result)
            converts = node.operation in CASTS and self.dtype(source) != self.dtype(slot)
            shares = is_write(node) or (is_view(node) and not converts)
            self.owners.append(self.owners[source] if shares and source != slot else slot)
            if is_write(node):
                self._written.add(self.owners[slot])

    def dtype(self, slot: int) -> str | None:
        """The type of a value; None unless it is one tensor."""
        form = self.forms[slot]
        return None if form is None else form.dtype

    def is_written(self, slot: int) -> bool:
        """Whether any node changes its memory."""
        return self.owners[slot] in self._written


def mutable_values(tensors: Sequence[ModelTensor], graph: Graph, flow: Dataflow) -> dict[int, int]:
    """The buffers and inputs that may change, and what writes to them return, each with the tensor that it is."""
    inputs = range(len(tensors), flow.first)
    found = {slot: slot for slot, held in enumerate(tensors) if held.kind == "written"}
    if any(map(flow.is_written, inputs)):  # they may be views of one tensor
        found |= {slot: slot for slot in inputs}
    for slot, node in enumerate(graph.nodes, flow.first):
        if is_write(node) and (target := next(iter(references(node.args[:1])), slot)) in found:
            found[slot] = found[target]
    return found


def deferred_casts(tensors: Sequence[ModelTensor], graph: Graph, flow: Dataflow) -> set[int]:
    """The values that are only a frozen weight in another floating-point type. They are computed at each use."""
    frozen = {slot for slot, held in enumerate(tensors) if held.kind == "fixed"}
    casts = set[int]()
    for slot, node in enumerate(graph.nodes, flow.first):
        if node.operation == "_to_copy.default" and node.named.keys() == {"dtype"} and (read := operands(node)):
            plain = {flow.dtype(slot), flow.dtype(read[0])} <= {*FLOAT_TYPES} and not flow.is_written(slot)
            if plain and (read[0] in frozen or read[0] in casts) and node.named["dtype"] == {"dtype": flow.dtype(slot)}:
                casts.add(slot)
    return casts
