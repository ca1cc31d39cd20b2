"""Interprets a validated graph with ordinary PyTorch operators and autograd, running none of the buyer's code.

Each value is freed after its last use. The first run checks every declared dtype and shape, because the job's cost was
estimated from them. It also checks that only tensors declared as mutable are modified. Otherwise one batch could leave
hidden state for later ones, and jurors would compute different results.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import torch
from torch import Tensor
from torch.autograd.graph import saved_tensors_hooks

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from .dataflow import TRANSPOSE, Dataflow, deferred_casts, mutable_values, operands
from .document import Graph, GraphNode, ProgramDocument, TensorSpec
from .drawn import RANDOM_OPERATORS
from .draws import RandomStream
from .edges import EDGES, POOL, TOP_K, Edges, top_k
from .embedding_bag import EMBEDDING_BAG, embedding_bag
from .fused import EXPERT_LINEAR, LINEAR_CROSS_ENTROPY
from .gpu_gaps import may_lack_kernel, with_cpu_fallback
from .host_activations import HostActivations
from .interruption import INTERRUPTION, Interrupted
from .labelled_tokens import UploadedBatch, capacity_for, target_nodes
from .onednn_linear import frozen_linear, onednn_nodes
from .operations import operations
from .operators import function_of
from .peak import Groups
from .recompute import PassState, Tap, run_group
from .stored_weights import (
    StoredWeight,
    Weight,
    before_widening,
    deferred_cast,
    deferred_transpose,
    embedding,
    materialized,
    pack,
    unpack,
)
from .upcasting import needs_upcast, upcast

_VERSIONED_VIEWS = {"_unsafe_view.default": "view.default"}
"""Substitutes for modified views. `_unsafe_view` skips version counting, which would hide writes to frozen tensors."""
_RESHAPED = {
    "view.default": "reshape.default",
    "_unsafe_view.default": "reshape.default",
    "view_as.default": "reshape_as.default",
}
"""Substitutes for views of memory that is never modified.

A trace omits each `contiguous()` that was a no-op on the buyer's CPU, but another device's kernel, such as attention,
may return a layout that `view` rejects.
"""


def _signbit(x: Tensor) -> Tensor:
    return torch.signbit(x) & ~torch.isnan(x)


def _copysign(x: Tensor, sign: Any) -> Tensor:
    return torch.copysign(x, torch.nan_to_num(sign) if isinstance(sign, Tensor) else sign)


def _batch_norm(x: Tensor, *args: Any) -> Tensor:
    return torch.ops.aten.batch_norm.default(x.contiguous(), *args)  # type: ignore[no-any-return]


_PORTABLE_OPERATORS: Mapping[str, Callable[..., Tensor]] = {
    "signbit.default": _signbit,
    "copysign.Tensor": _copysign,
    "batch_norm.default": _batch_norm,
}
"""Replacements for operators through which an order could make honest machines disagree.

The sign of a NaN depends on the CPU instruction set, so it is ignored here. For non-contiguous input, CPUs compute
batch norm's variance as a difference of squares, which can cancel completely, while GPUs do not.
"""


def _linear_cross_entropy(inputs: list[Weight], weights: list[Weight], target: Weight, **kwargs: Any) -> Any:
    stored = [materialized(before_widening(weight)) for weight in weights]
    return function_of(LINEAR_CROSS_ENTROPY)(materialized(inputs), stored, materialized(target), **kwargs)


def _expert_linear(input: Weight, weight: Weight, experts: Weight) -> Any:
    if isinstance(weight, StoredWeight) and not weight.is_quantized:
        weight = materialized(before_widening(weight))
    return function_of(EXPERT_LINEAR)(materialized(input), weight, materialized(experts))


_TAKING_STORED: Mapping[str, Callable[..., Any]] = {
    "embedding.default": embedding,
    LINEAR_CROSS_ENTROPY: _linear_cross_entropy,
    EXPERT_LINEAR: _expert_linear,
}
"""Operators that convert only the part of a `StoredWeight` that they need."""


class _Slot(int):
    """An argument that refers to a graph value by its index."""


@dataclass(slots=True)
class _Call:
    function: Callable[..., Any]
    args: list[Any]
    kwargs: dict[str, Any]
    grad: bool | None
    is_random: bool
    converts: bool = False  # whether `StoredWeight` arguments may need to be materialized
    direct: list[tuple[int, int]] = field(init=False)  # (argument position, slot) of each reference to a value
    nested: list[int] = field(init=False)  # positions of the list arguments that contain references
    dead_slots: list[int] = field(default_factory=list)  # values whose last use is this call

    def __post_init__(self) -> None:
        self.direct = [(position, int(arg)) for position, arg in enumerate(self.args) if type(arg) is _Slot]
        self.nested = [position for position, arg in enumerate(self.args) if type(arg) is list and _slots(arg)]

    def resolve_args(self, values: Mapping[int, Any]) -> list[Any]:
        """Return the positional arguments with each reference replaced by its value."""
        args = self.args.copy()
        for position, slot in self.direct:
            args[position] = values[slot]
        for position in self.nested:
            args[position] = _fill(args[position], values)
        return materialized(args) if self.converts else args


class GraphRunner:
    """Runs one graph of a document on one device. See `onednn_linear.py` for `uses_onednn`."""

    def __init__(
        self, document: ProgramDocument, graph: Graph, device: torch.device, *, uses_onednn: bool = False
    ) -> None:
        self._graph = graph
        self._tensor_specs = document.tensors
        self._names = [spec.name for spec in document.tensors]
        self._inputs = [column.name for column in graph.inputs]
        self._first = len(self._names) + len(self._inputs)
        flow = Dataflow(document.tensors, graph)
        self._calls = [
            _build_call(node, device, flow.is_written(slot)) for slot, node in enumerate(graph.nodes, self._first)
        ]
        casts = deferred_casts(document, graph, flow)
        frozen = casts | {slot for slot, spec in enumerate(document.tensors) if spec.kind == "fixed"}
        self._converts = bool(casts)
        self._batch_shapes = 1 + len(document.other_shapes or ())
        for slot in onednn_nodes(graph, flow, frozen, self._batch_shapes) if uses_onednn else ():
            self._calls[slot - self._first].function = frozen_linear
        for slot, (node, call) in enumerate(zip(graph.nodes, self._calls, strict=True), self._first):
            if slot in casts and "dtype" not in call.kwargs:
                call.function = deferred_transpose if node.operation == TRANSPOSE else lambda weight: weight
            elif slot in casts:
                call.function = deferred_cast
                call.kwargs = {"dtype": call.kwargs["dtype"]}
            elif node.operation in _TAKING_STORED:
                call.function = _TAKING_STORED[node.operation]
            else:
                call.converts = not frozen.isdisjoint(operands(node))
            if needs_upcast(node, device):
                call.function = upcast(call.function)
                self._converts = True
        self.mutable = mutable_values(document.tensors, graph, flow)
        self._owners = flow.owners
        self._casts = casts
        self._inputs_of: dict[range, set[int]] = {}
        self._target_nodes = {} if device.type == "cpu" else target_nodes(document, graph, flow)
        self._declarations_checked = False
        self._find_last_uses()

    def _find_last_uses(self) -> None:
        last_use: dict[int, int] = {}
        for index, call in enumerate(self._calls):
            last_use.update(dict.fromkeys(_slots([call.args, *call.kwargs.values()]), index))
            last_use.setdefault(self._first + index, index)
        output_slots = set(self._graph.outputs.values())
        for slot, index in last_use.items():
            if slot >= self._first and slot not in output_slots:
                self._calls[index].dead_slots.append(slot)

    @property
    def has_edges(self) -> bool:
        """Whether rounding can change which branch an operator such as ReLU takes; see `edges`. Integers are exact."""
        inexact = (node for node in self._graph.nodes if node.result is None or "int" not in node.result.dtype)
        return any(node.operation in EDGES or node.operation in (POOL, TOP_K) for node in inexact)

    def run(
        self,
        tensors: Mapping[str, Weight],
        batch: Mapping[str, Tensor],
        draws: RandomStream | None,
        edges: Edges | None = None,
        recomputed: Groups = (),
        tap: Tap | None = None,
        offloads: bool = False,
    ) -> dict[str, Tensor]:
        """Run the graph and return its outputs by name.

        `recomputed` lists the segments to recompute in the backward pass (see `RecomputePlan`). Without `draws`,
        torch's generator is used and nothing may be recomputed. Raises LocalError if the graph's declarations prove
        wrong. With `offloads`, the inputs of those segments wait in RAM.
        """
        inputs = [*(tensors[name] for name in self._names), *(batch[name] for name in self._inputs)]
        host = HostActivations() if offloads else None
        state = PassState(dict(enumerate(inputs)), draws, edges, tap, self.loss_capacities(batch), host)
        versions = [] if self._declarations_checked else self._versions(tensors)
        for segments in recomputed:
            run_group(self, segments, state)
        converts = self._converts or StoredWeight in map(type, inputs)
        with saved_tensors_hooks(pack, unpack) if converts else nullcontext():
            self.execute(range(recomputed[-1][-1].stop if recomputed else 0, len(self._calls)), state)
        if not self._declarations_checked:
            self._check_model_tensors(tensors, versions)
        self._declarations_checked = True
        return {name: materialized(state.values[slot]) for name, slot in self._graph.outputs.items()}

    def loss_capacities(self, batch: Mapping[str, Tensor]) -> dict[int, int]:
        """Return how many tokens each loss node computes for this batch on a GPU: see `labelled_tokens`."""
        if not isinstance(batch, UploadedBatch):
            return {}
        capacities = {}
        for loss, indices in self._target_nodes.items():
            values = {slot: batch.host_columns[name] for slot, name in enumerate(self._inputs, len(self._names))}
            for index in indices:
                call = self._calls[index]
                values[self._first + index] = call.function(*call.resolve_args(values), **call.kwargs)
            capacities[loss] = capacity_for(values[self._calls[loss].args[2]], self._batch_shapes)
        return capacities

    def execute(self, indices: range, state: PassState) -> None:
        """Run a range of nodes, storing their results in `state`."""
        values = state.values
        draws = state.draws
        edges = state.edges
        tap = state.tap
        caller_grad = enabled = torch.is_grad_enabled()
        try:
            for index in indices:
                call = self._calls[index]
                node = self._graph.nodes[index]
                grad = caller_grad and call.grad is not False
                if enabled is not grad:
                    torch.set_grad_enabled(grad)
                    enabled = grad
                if INTERRUPTION.due:
                    raise Interrupted
                args = call.resolve_args(values)
                function = call.function if edges is None else _apply_edges(edges, call, node.operation, args)
                kwargs = (
                    {key: materialized(_fill(item, values)) for key, item in call.kwargs.items()} if call.kwargs else {}
                )
                if index in state.loss_capacities:
                    kwargs["capacity"] = state.loss_capacities[index]
                if draws is not None and call.is_random:
                    values[self._first + index] = RANDOM_OPERATORS[node.operation](draws, *args, **kwargs)
                else:
                    values[self._first + index] = function(*args, **kwargs)
                del args, kwargs  # converted weights must not outlive their use
                if not self._declarations_checked:
                    _check_result(node, values[self._first + index], index)
                if tap is not None and tap.index == index:
                    values[self._first + index] = tap.hook(materialized(values[self._first + index]))
                for slot in call.dead_slots:
                    del values[slot]
        finally:
            torch.set_grad_enabled(caller_grad)

    def is_activation(self, slot: int) -> bool:
        """Return whether a value's memory belongs to the pass, and not to the model or the batch."""
        return self._owners[slot] >= self._first and self._owners[slot] not in self._casts

    def inputs_of(self, indices: range) -> set[int]:
        """Return the earlier values that a range of nodes reads."""
        if indices not in self._inputs_of:
            read = (slot for index in indices for slot in operands(self._graph.nodes[index]))
            self._inputs_of[indices] = {slot for slot in read if slot < self._first + indices.start}
        return self._inputs_of[indices]

    def _check_model_tensors(self, tensors: Mapping[str, Weight], versions: list[int]) -> None:
        """Raise LocalError if the run modified an immutable model tensor or changed any model tensor's shape."""
        fix = "keep changing state in a buffer, and capture it again"
        if self._versions(tensors) != versions:
            raise LocalError("writes to a tensor that is not declared as mutable", field="program.nodes", fix=fix)
        for spec in self._tensor_specs:
            if tensors[spec.name].shape != spec.shape:
                # The worker would continue with the new shape, while a juror would load the declared one.
                raise LocalError(f"changes the shape of {spec.name[:60]!a}", field="program.nodes", fix=fix)

    def _versions(self, tensors: Mapping[str, Weight]) -> list[int]:
        """Return the immutable tensors' version counters, which also count writes through views."""
        unwritten = (tensors[spec.name] for spec in self._tensor_specs if spec.kind != "written")
        # A graph only ever gets copies of a `StoredWeight`.
        return [tensor._version for tensor in unwritten if isinstance(tensor, Tensor)]


def _apply_edges(edges: Edges, call: _Call, operation: str, args: list[Any]) -> Callable[..., Any]:
    """Pass a non-smooth operation's operand through `edges`, updating `args`, and return the function to call."""
    if operation == TOP_K and isinstance(args[0], Tensor) and args[0].is_floating_point():
        return partial(top_k, edges)
    has_edges = operation in EDGES or operation == POOL
    if not has_edges or not isinstance(args[0], Tensor) or not args[0].requires_grad or args[0].is_complex():
        return call.function
    for edge in EDGES[operation](args) if operation in EDGES else ():
        args[0] = edges.visit(args[0], edge, write=operation.endswith("_.default"))
    return edges.pool if operation == POOL else call.function


def _build_call(node: GraphNode, device: torch.device, written: bool) -> _Call:
    function = function_of((_VERSIONED_VIEWS if written else _RESHAPED).get(node.operation, node.operation))
    function = (
        embedding_bag(node) if node.operation == EMBEDDING_BAG else _PORTABLE_OPERATORS.get(node.operation, function)
    )
    if device.type == "cuda" and may_lack_kernel(node):
        function = with_cpu_fallback(function, device)
    kwargs = {key: _decode(value, device) for key, value in node.named.items()}
    signature = operations().get(node.operation)
    if signature and "device" in signature.named and kwargs.get("device") is None:
        kwargs["device"] = device  # torch's default is the CPU
    return _Call(
        function, [_decode(arg, device) for arg in node.args], kwargs, node.grad, node.operation in RANDOM_OPERATORS
    )


def _decode(value: Any, device: torch.device) -> Any:
    """Convert an argument from its JSON form to the value that torch expects."""
    if not isinstance(value, dict):
        return [_decode(item, device) for item in value] if isinstance(value, list) else value
    ((kind, payload),) = value.items()
    if kind in ("dtype", "format"):
        return getattr(torch, payload)
    if kind == "v":
        return _Slot(payload)
    return device if kind == "device" else float(payload)


def _fill(value: Any, values: Mapping[int, Any]) -> Any:
    if type(value) is _Slot:
        return values[value]
    return [_fill(item, values) for item in value] if type(value) is list else value


def _slots(value: Any) -> list[int]:
    if type(value) is _Slot:
        return [value]
    return [slot for item in value for slot in _slots(item)] if type(value) is list else []


def _check_result(node: GraphNode, result: Any, index: int) -> None:
    specs = specs_of(result)
    if specs != (node.result, node.results):
        declared_spec = node.result if node.results is None else node.results
        actual_spec = specs[0] if specs[1] is None else specs[1]
        message = f"[{index}] {node.operation[:60]!a} declares {declared_spec}, but returns {actual_spec}"
        raise LocalError(shortened(message, 300), field="program.nodes", fix="capture it again")


def specs_of(result: Any) -> tuple[TensorSpec | None, tuple[TensorSpec | None, ...] | None]:
    """Describe an operator's return value as the `result` and `results` fields of a `GraphNode`."""
    if isinstance(result, (list, tuple)):
        return None, tuple(specs_of(item)[0] for item in result)
    if not isinstance(result, Tensor | StoredWeight):
        return None, None
    return TensorSpec(str(result.dtype).removeprefix("torch."), tuple(result.shape)), None  # type: ignore[arg-type]
