"""Writes autocast's casts into a graph, so that every node computes the same types whatever its device.

The graph was traced without autocast. This needs only its types and shapes, no tensors.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from ...executor.program.dataflow import CASTS, Dataflow, cast_node, is_view, is_write, operands, renumbered
from ...executor.program.document import Graph, GraphNode, ModelTensor, ProgramDocument, TensorSpec, Type
from ...executor.program.fused import LINEAR_CROSS_ENTROPY, converted_by_operator
from ...executor.program.precision import check_precision
from ...protocol.units import Precision
from .autocast import Autocast
from .autocast_policy import BF16, FLOAT32, FOLLOWING, PROMOTING
from .flattening import FlatGraph
from .fusion import with_fused_operators

_CAST_TYPES: tuple[Type, ...] = ("bfloat16", "float32")  # autocast leaves all others alone
_STRICT_VIEWS = ("view_as_complex", "meshgrid", "broadcast_tensors")  # they cannot follow their first operand
_MIXING_WRITES = ("add_", "sub_", "mul_", "div_", "copy_")  # they take a second operand of any type
_BF16_MAX = (2 - 2**-7) * 2.0**127


def in_precision(
    document: ProgramDocument,
    autocast: Autocast,
    *,
    evaluation: FlatGraph,
    training: FlatGraph | None = None,
    other_shapes: Sequence[FlatGraph] = (),
) -> tuple[ProgramDocument, Precision]:
    """A traced document as nodes run it, and its precision. The flat graphs are those that it was encoded from.

    Without autocast, a training with frozen half-precision weights stays float32: nodes widen it. Raises LocalError.
    """
    flats = {name: flat for name, flat in (("training", training), ("evaluation", evaluation)) if flat is not None}
    marks = {name: [one.autocast for one in flat.operations] for name, flat in flats.items()}
    mixed = any(map(any, marks.values()))
    precision = autocast.asked or ("bf16" if mixed else "float32")
    if precision == "bf16":
        graphs = {name: with_casts(document.tensors, getattr(document, name), marks[name]) for name in marks}
        others = tuple(
            with_casts(document.tensors, graph, [one.autocast for one in flat.operations])
            for graph, flat in zip(document.other_shapes or (), other_shapes, strict=True)
        )
        document = replace(document, **graphs, other_shapes=others or UNSET)
    if precision == "bf16" or training is None:
        check_precision(document, precision)
    if training is not None:
        document = with_fused_operators(document)
    return document, precision


def with_casts(tensors: Sequence[ModelTensor], graph: Graph, autocast: Sequence[bool]) -> Graph:
    """`graph` in mixed precision. `autocast` says for each node whether autocast was on. Outputs are never bf16."""
    caster = _Caster(Dataflow(tensors, graph))
    for node, enabled in zip(graph.nodes, autocast, strict=True):
        caster.add(node, enabled)
    outputs = {name: caster.as_type(slot, "float32", None) for name, slot in graph.outputs.items()}
    return _without_unused_casts(Graph(graph.inputs, tuple(caster.nodes), outputs), caster.flow.first)


class _Caster:
    """Copies nodes one by one, with casts before them. A `slot` numbers a traced value, a `number` a new one."""

    def __init__(self, flow: Dataflow) -> None:
        self.flow = flow
        self.nodes = list[GraphNode]()
        self._numbers = list(range(flow.first))
        self._results: list[TensorSpec | tuple[TensorSpec | None, ...] | None] = [*flow.forms[: flow.first]]
        self._casts: dict[tuple[int, Type, bool | None], int] = {}
        """Casts of values that never change, so that each is made once."""

    def _form(self, slot: int) -> TensorSpec | None:
        """Its present form, if it has a type that autocast changes."""
        form = self._results[self._numbers[slot]]
        return form if isinstance(form, TensorSpec) and form.dtype in _CAST_TYPES else None

    def _append(self, node: GraphNode) -> int:
        self.nodes.append(node)
        self._results.append(node.result if node.results is None else node.results)
        return len(self._results) - 1

    def as_type(self, slot: int, dtype: str | None, grad: bool | None) -> int:
        """The number of a traced value in `dtype`."""
        form = self._form(slot)
        number = self._numbers[slot]
        if form is None or dtype == form.dtype or dtype not in _CAST_TYPES:
            return number
        wanted = TensorSpec(dtype, form.shape)
        if self.flow.is_written(slot):
            return self._append(cast_node(number, wanted, grad))
        if (number, dtype, grad) not in self._casts:
            self._casts[number, dtype, grad] = self._append(cast_node(number, wanted, grad))
        return self._casts[number, dtype, grad]

    def add(self, node: GraphNode, autocast: bool) -> None:
        """Copy the next node."""
        name = node.operation.partition(".")[0]
        read = operands(node)
        forms = [form for form in map(self._form, read) if form is not None]
        own = self._form(read[0]) if read else None
        own_type = own.dtype if own else None
        changed = any((form := self._form(slot)) and form.dtype != self.flow.dtype(slot) for slot in read)
        plain = all(self.flow.dtype(slot) not in ("float64", "float16", "complex64") for slot in read)
        if node.operation in CASTS and own is not None:
            self._add_cast(node, read[0], own)
        elif name == "getitem":
            whole = self._results[self._numbers[read[0]]]
            part = whole[node.args[1]] if isinstance(whole, tuple) else None
            self._copy(node, None, part.dtype if part else None)
        elif node.operation == LINEAR_CROSS_ENTROPY:
            self._copy(node, "bfloat16" if autocast else "traced", None)
        elif autocast and plain and forms and name in BF16:
            self._copy(node, "bfloat16", "bfloat16")
        elif autocast and plain and forms and name in FLOAT32:
            self._copy(node, "float32", None if _names_type(node) else "float32")
        elif not changed:
            self._copy(node, None, None)
        elif is_write(node):
            self._copy(node, None if name in _MIXING_WRITES else own_type, own_type)
        elif is_view(node) and name not in _STRICT_VIEWS:
            self._copy(node, None, own_type)
        elif name in FOLLOWING and own is not None and _can_follow(node, forms):
            self._copy(node, None, own.dtype)
        elif name in PROMOTING and plain:
            # as PyTorch promotes: a single number counts only among single numbers
            types = {form.dtype for form in forms if form.shape} or {form.dtype for form in forms}
            self._copy(node, None, "float32" if "float32" in types else "bfloat16")
        else:
            self._copy(node, "traced", None)

    def _add_cast(self, node: GraphNode, source: int, form: TensorSpec) -> None:
        """A cast in the user's code. It may have done nothing in the trace and do something now, or the reverse."""
        slot = len(self._numbers)
        flow = self.flow
        dtype = flow.dtype(slot)
        if node.operation == "type_as.default":
            dtype = (self._form(operands(node)[-1]) or node.result or form).dtype
        elif not _names_type(node):
            dtype = form.dtype  # it only names a device
        # A cast that did nothing returned its operand, and the trace may have put it in the operand's place from then
        # on. So it must pass on writes, and gradients even under `no_grad`.
        did_nothing = flow.owners[slot] == flow.owners[source] and not _copies(node)
        grad = None if did_nothing else node.grad
        if dtype not in _CAST_TYPES or {"format": "contiguous_format"} in [*node.args, *node.named.values()]:
            self._copy(node, "traced", None)
        elif did_nothing and flow.is_written(source):
            self._numbers.append(self._numbers[source])
        elif flow.is_written(slot) or flow.is_written(source) or (grad is False and dtype == form.dtype):
            self._numbers.append(self._append(cast_node(self._numbers[source], TensorSpec(dtype, form.shape), grad)))
        else:
            number = self.as_type(source, dtype, grad)
            if (form.dtype, dtype, grad) == ("bfloat16", "float32", node.grad):
                self._casts[number, "bfloat16", grad] = self._numbers[source]  # the way back is exact
            self._numbers.append(number)

    def _copy(self, node: GraphNode, operand_type: str | None, result_type: str | None) -> None:
        """None leaves operands as they are now, and the result as it was traced. "traced" restores each operand."""
        numbers = {
            slot: self.as_type(slot, self.flow.dtype(slot) if operand_type == "traced" else operand_type, node.grad)
            for slot in operands(node)
        }
        numbers |= {slot: self._numbers[slot] for slot in converted_by_operator(node)}
        args, named = (renumbered(one, numbers.__getitem__) for one in (node.args, node.named))

        def retyped(form: TensorSpec | None) -> TensorSpec | None:
            if form is None or form.dtype not in _CAST_TYPES or result_type not in _CAST_TYPES:
                return form
            return TensorSpec(result_type, form.shape)

        results = node.results and tuple(map(retyped, node.results))
        self._numbers.append(
            self._append(GraphNode(node.operation, args, named, node.grad, retyped(node.result), results))
        )


def _names_type(node: GraphNode) -> bool:
    """Whether an argument says which type its result has."""
    values: list[Any] = [*node.args, *node.named.values()]
    return any(isinstance(value, dict) and "dtype" in value for value in values)


def _copies(node: GraphNode) -> bool:
    """Whether a cast was told to copy even if the type stays."""
    place = {"to.dtype": 3, "to.device": 4}.get(node.operation, len(node.args))
    return bool(node.named.get("copy") or (place < len(node.args) and node.args[place]))


def _can_follow(node: GraphNode, forms: Sequence[TensorSpec]) -> bool:
    """Whether it runs in the type of its first operand: a float32 number such as `finfo.min` does not fit into bf16."""
    if _names_type(node) or any(isinstance(arg, float) and abs(arg) > _BF16_MAX for arg in node.args):
        return False
    return len(forms) == 1 or (node.operation == "batch_norm.default" and forms[0].dtype == "bfloat16")


def _without_unused_casts(graph: Graph, first: int) -> Graph:
    """A cast to float32 whose only reader took the bf16 original instead."""
    used = set(graph.outputs.values())
    kept: list[tuple[int, GraphNode]] = []
    for slot, node in reversed(list(enumerate(graph.nodes, first))):
        if slot in used or node.operation != "_to_copy.default":
            kept.append((slot, node))
            used.update(operands(node))
    numbers = {slot: slot for slot in range(first)}
    nodes = []
    for slot, node in reversed(kept):
        args, named = (renumbered(one, numbers.__getitem__) for one in (node.args, node.named))
        numbers[slot] = len(numbers)
        nodes.append(GraphNode(node.operation, args, named, node.grad, node.result, node.results))
    return Graph(graph.inputs, tuple(nodes), {name: numbers[slot] for name, slot in graph.outputs.items()})
