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

_CAST_TYPES: tuple[Type, ...] = ("bfloat16", "float32")  # Autocast changes no other dtype.
_STRICT_VIEWS = ("view_as_complex", "meshgrid", "broadcast_tensors")
"""Views that cannot simply take the dtype of their first operand."""
_MIXING_WRITES = ("add_", "sub_", "mul_", "div_", "copy_")  # These accept a second operand of any dtype.
_BF16_MAX = (2 - 2**-7) * 2.0**127


def in_precision(
    document: ProgramDocument,
    autocast: Autocast,
    *,
    evaluation: FlatGraph,
    training: FlatGraph | None = None,
    other_shapes: Sequence[FlatGraph] = (),
) -> tuple[ProgramDocument, Precision]:
    """Return the document with the casts and fused operators that nodes will run, and its precision.

    The flat graphs are those from which the document was encoded. Without autocast, a job with frozen half-precision
    weights stays float32, and nodes upcast the weights. Raises LocalError.
    """
    flat_graphs = {
        name: flat for name, flat in (("training", training), ("evaluation", evaluation)) if flat is not None
    }
    autocast_flags = {name: [operation.autocast for operation in flat.operations] for name, flat in flat_graphs.items()}
    mixed = any(map(any, autocast_flags.values()))
    precision = autocast.requested_precision or ("bf16" if mixed else "float32")
    if precision == "bf16":
        graphs = {
            name: with_casts(document.tensors, getattr(document, name), autocast_flags[name]) for name in autocast_flags
        }
        others = tuple(
            with_casts(document.tensors, graph, [operation.autocast for operation in flat.operations])
            for graph, flat in zip(document.other_shapes or (), other_shapes, strict=True)
        )
        document = replace(document, **graphs, other_shapes=others or UNSET)
    if precision == "bf16" or training is None:
        check_precision(document, precision)
    if training is not None:
        document = with_fused_operators(document)
    return document, precision


def with_casts(tensors: Sequence[ModelTensor], graph: Graph, autocast: Sequence[bool]) -> Graph:
    """Return `graph` in mixed precision.

    `autocast` says for each node whether autocast was enabled. Outputs are never bf16.
    """
    caster = _Caster(Dataflow(tensors, graph))
    for node, enabled in zip(graph.nodes, autocast, strict=True):
        caster.add(node, enabled)
    outputs = {name: caster.as_type(slot, "float32", None) for name, slot in graph.outputs.items()}
    return _without_unused_casts(Graph(graph.inputs, tuple(caster.nodes), outputs), caster.flow.first)


class _Caster:
    """Copies a graph node by node, inserting casts.

    A `slot` is the index of a value in the traced graph, and a `number` is an index in the new graph.
    """

    def __init__(self, flow: Dataflow) -> None:
        self.flow = flow
        self.nodes = list[GraphNode]()
        self._numbers = list(range(flow.first))
        self._results: list[TensorSpec | tuple[TensorSpec | None, ...] | None] = [*flow.forms[: flow.first]]
        self._casts: dict[tuple[int, Type, bool | None], int] = {}
        """Casts of values that never change, so that each is made once."""

    def _spec_of(self, slot: int) -> TensorSpec | None:
        """Return a value's current dtype and shape, or None if autocast does not apply to its dtype."""
        spec = self._results[self._numbers[slot]]
        return spec if isinstance(spec, TensorSpec) and spec.dtype in _CAST_TYPES else None

    def _append(self, node: GraphNode) -> int:
        self.nodes.append(node)
        self._results.append(node.result if node.results is None else node.results)
        return len(self._results) - 1

    def as_type(self, slot: int, dtype: str | None, grad: bool | None) -> int:
        """Return the new index of a traced value in `dtype`, inserting a cast if necessary."""
        spec = self._spec_of(slot)
        number = self._numbers[slot]
        if spec is None or dtype == spec.dtype or dtype not in _CAST_TYPES:
            return number
        target_spec = TensorSpec(dtype, spec.shape)
        if self.flow.is_written(slot):
            return self._append(cast_node(number, target_spec, grad))
        if (number, dtype, grad) not in self._casts:
            self._casts[number, dtype, grad] = self._append(cast_node(number, target_spec, grad))
        return self._casts[number, dtype, grad]

    def add(self, node: GraphNode, autocast: bool) -> None:
        """Copy the next node."""
        name = node.operation.partition(".")[0]
        operand_slots = operands(node)
        specs = [spec for spec in map(self._spec_of, operand_slots) if spec is not None]
        first_spec = self._spec_of(operand_slots[0]) if operand_slots else None
        first_dtype = first_spec.dtype if first_spec else None
        changed = any((spec := self._spec_of(slot)) and spec.dtype != self.flow.dtype(slot) for slot in operand_slots)
        has_ordinary_dtypes = all(
            self.flow.dtype(slot) not in ("float64", "float16", "complex64") for slot in operand_slots
        )
        if node.operation in CASTS and first_spec is not None:
            self._add_cast(node, operand_slots[0], first_spec)
        elif name == "getitem":
            results = self._results[self._numbers[operand_slots[0]]]
            part = results[node.args[1]] if isinstance(results, tuple) else None
            self._copy(node, None, part.dtype if part else None)
        elif node.operation == LINEAR_CROSS_ENTROPY:
            self._copy(node, "bfloat16" if autocast else "traced", None)
        elif autocast and has_ordinary_dtypes and specs and name in BF16:
            self._copy(node, "bfloat16", "bfloat16")
        elif autocast and has_ordinary_dtypes and specs and name in FLOAT32:
            self._copy(node, "float32", None if _has_dtype_argument(node) else "float32")
        elif not changed:
            self._copy(node, None, None)
        elif is_write(node):
            self._copy(node, None if name in _MIXING_WRITES else first_dtype, first_dtype)
        elif is_view(node) and name not in _STRICT_VIEWS:
            self._copy(node, None, first_dtype)
        elif name in FOLLOWING and first_spec is not None and _can_follow(node, specs):
            self._copy(node, None, first_spec.dtype)
        elif name in PROMOTING and has_ordinary_dtypes:
            # As in PyTorch, 0-d tensors affect type promotion only if all operands are 0-d.
            types = {spec.dtype for spec in specs if spec.shape} or {spec.dtype for spec in specs}
            self._copy(node, None, "float32" if "float32" in types else "bfloat16")
        else:
            self._copy(node, "traced", None)

    def _add_cast(self, node: GraphNode, source: int, spec: TensorSpec) -> None:
        """Copy an explicit cast from the user's code.

        A cast that was a no-op in the trace may now change the dtype, and vice versa.
        """
        slot = len(self._numbers)
        flow = self.flow
        dtype = flow.dtype(slot)
        if node.operation == "type_as.default":
            dtype = (self._spec_of(operands(node)[-1]) or node.result or spec).dtype
        elif not _has_dtype_argument(node):
            dtype = spec.dtype  # The call only changes the device.
        # A cast that did nothing returned its operand, and the trace may have put it in the operand's place from then
        # on. So it must pass on writes, and gradients even under `no_grad`.
        was_noop = flow.owners[slot] == flow.owners[source] and not _forces_copy(node)
        grad = None if was_noop else node.grad
        if dtype not in _CAST_TYPES or {"format": "contiguous_format"} in [*node.args, *node.named.values()]:
            self._copy(node, "traced", None)
        elif was_noop and flow.is_written(source):
            self._numbers.append(self._numbers[source])
        elif flow.is_written(slot) or flow.is_written(source) or (grad is False and dtype == spec.dtype):
            self._numbers.append(self._append(cast_node(self._numbers[source], TensorSpec(dtype, spec.shape), grad)))
        else:
            number = self.as_type(source, dtype, grad)
            if (spec.dtype, dtype, grad) == ("bfloat16", "float32", node.grad):
                self._casts[number, "bfloat16", grad] = self._numbers[source]  # Casting back to bf16 is exact.
            self._numbers.append(number)

    def _copy(self, node: GraphNode, operand_type: str | None, result_type: str | None) -> None:
        """Append a copy of `node` with the given operand and result dtypes.

        None keeps the operands' current dtypes, or the result's traced dtype. An `operand_type` of "traced" casts each
        operand back to its traced dtype.
        """
        numbers = {
            slot: self.as_type(slot, self.flow.dtype(slot) if operand_type == "traced" else operand_type, node.grad)
            for slot in operands(node)
        }
        numbers |= {slot: self._numbers[slot] for slot in converted_by_operator(node)}
        args, kwargs = (renumbered(arguments, numbers.__getitem__) for arguments in (node.args, node.named))

        def retyped(spec: TensorSpec | None) -> TensorSpec | None:
            if spec is None or spec.dtype not in _CAST_TYPES or result_type not in _CAST_TYPES:
                return spec
            return TensorSpec(result_type, spec.shape)

        results = node.results and tuple(map(retyped, node.results))
        self._numbers.append(
            self._append(GraphNode(node.operation, args, kwargs, node.grad, retyped(node.result), results))
        )


def _has_dtype_argument(node: GraphNode) -> bool:
    """Return whether the node has an explicit dtype argument."""
    values: list[Any] = [*node.args, *node.named.values()]
    return any(isinstance(value, dict) and "dtype" in value for value in values)


def _forces_copy(node: GraphNode) -> bool:
    """Return whether a cast was called with `copy=True`."""
    position = {"to.dtype": 3, "to.device": 4}.get(node.operation, len(node.args))
    return bool(node.named.get("copy") or (position < len(node.args) and node.args[position]))


def _can_follow(node: GraphNode, specs: Sequence[TensorSpec]) -> bool:
    """Return whether the node can run in the dtype of its first operand.

    A scalar argument such as float32's `finfo.min` prevents this, because it overflows bf16.
    """
    if _has_dtype_argument(node) or any(isinstance(arg, float) and abs(arg) > _BF16_MAX for arg in node.args):
        return False
    return len(specs) == 1 or (node.operation == "batch_norm.default" and specs[0].dtype == "bfloat16")


def _without_unused_casts(graph: Graph, first: int) -> Graph:
    """Remove casts that nothing reads, such as an upcast whose only reader now takes the bf16 original."""
    used = set(graph.outputs.values())
    live_nodes: list[tuple[int, GraphNode]] = []
    for slot, node in reversed(list(enumerate(graph.nodes, first))):
        if slot in used or node.operation != "_to_copy.default":
            live_nodes.append((slot, node))
            used.update(operands(node))
    numbers = {slot: slot for slot in range(first)}
    nodes = []
    for slot, node in reversed(live_nodes):
        args, kwargs = (renumbered(arguments, numbers.__getitem__) for arguments in (node.args, node.named))
        numbers[slot] = len(numbers)
        nodes.append(GraphNode(node.operation, args, kwargs, node.grad, node.result, node.results))
    return Graph(graph.inputs, tuple(nodes), {name: numbers[slot] for name, slot in graph.outputs.items()})
