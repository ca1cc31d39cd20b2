"""A checked graph as a list of calls: ordinary PyTorch with ordinary autograd, and no code of the buyer's.

A value is dropped after its last use, as in Python. The first run holds every claimed type and shape against what torch
gives, for what a program costs was reckoned from them; and no tensor may be written to that is not said to be: what one
batch left there would decide about later ones, and jurors would compute something else.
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
from .dataflow import Dataflow, deferred_casts, mutable_values, operands
from .document import Graph, GraphNode, ProgramDocument, TensorSpec
from .drawn import DRAWN
from .draws import RandomStream
from .edges import EDGES, POOL, TOP_K, Edges, top_k
from .embedding_bag import EMBEDDING_BAG, embedding_bag
from .fused import EXPERT_LINEAR, LINEAR_CROSS_ENTROPY
from .gpu_gaps import may_lack_kernel, with_cpu_fallback
from .interruption import INTERRUPTION, Interrupted
from .labelled_tokens import UploadedBatch, capacity_for, target_nodes
from .operations import operations
from .operators import function_of
from .peak import Groups
from .recompute import PassState, Tap, run_group
from .stored_weights import StoredWeight, Weight, before_widening, deferred_cast, embedding, materialized, pack, unpack
from .upcasting import needs_upcast, upcast

_SEEN = {"_unsafe_view.default": "view.default"}
"""Who writes through the first is not counted, and what one step left in a fixed tensor would decide about the next."""
_RESHAPED = {
    "view.default": "reshape.default",
    "_unsafe_view.default": "reshape.default",
    "view_as.default": "reshape_as.default",
}
"""For views of memory that nothing writes to. A trace omits each `contiguous()` that did nothing on the buyer's CPU,
and another kernel, of attention for example, may lay its result out differently."""


def _signbit(x: Tensor) -> Tensor:
    return torch.signbit(x) & ~torch.isnan(x)


def _copysign(x: Tensor, sign: Any) -> Tensor:
    return torch.copysign(x, torch.nan_to_num(sign) if isinstance(sign, Tensor) else sign)


def _batch_norm(x: Tensor, *others: Any) -> Tensor:
    return torch.ops.aten.batch_norm.default(x.contiguous(), *others)  # type: ignore[no-any-return]


_ALIKE: Mapping[str, Callable[..., Tensor]] = {
    "signbit.default": _signbit,
    "copysign.Tensor": _copysign,
    "batch_norm.default": _batch_norm,
}
"""Made alike on all machines, or an order could have honest ones disagree. What is no number has a sign that
depends on a processor's instructions: here it has none. The variance of numbers that lie in another order is
a difference of squares on processors, of which nothing may be left, and none on graphics cards."""


def _linear_cross_entropy(inputs: list[Weight], weights: list[Weight], target: Weight, **named: Any) -> Any:
    stored = [materialized(before_widening(one)) for one in weights]
    return function_of(LINEAR_CROSS_ENTROPY)(materialized(inputs), stored, materialized(target), **named)


def _expert_linear(input: Weight, weight: Weight, experts: Weight) -> Any:
    return function_of(EXPERT_LINEAR)(*materialized([input, before_widening(weight), experts]))


_TAKING_STORED: Mapping[str, Callable[..., Any]] = {
    "embedding.default": embedding,
    LINEAR_CROSS_ENTROPY: _linear_cross_entropy,
    EXPERT_LINEAR: _expert_linear,
}
"""Operators that convert only the part of a `StoredWeight` that they need."""


class _Slot(int):
    """The number of a value, where an argument refers to one."""


@dataclass(slots=True)
class _Call:
    function: Callable[..., Any]
    args: list[Any]
    named: dict[str, Any]
    grad: bool | None
    drawn: bool
    converts: bool = False  # whether a `StoredWeight` may be among its arguments, and it needs a tensor
    direct: list[tuple[int, int]] = field(init=False)  # arguments that are values: (place, slot)
    nested: list[int] = field(init=False)  # arguments that are lists with values in them
    over: list[int] = field(default_factory=list)  # values that nobody needs after it

    def __post_init__(self) -> None:
        self.direct = [(at, int(arg)) for at, arg in enumerate(self.args) if type(arg) is _Slot]
        self.nested = [at for at, arg in enumerate(self.args) if type(arg) is list and _slots(arg)]

    def filled(self, values: Mapping[int, Any]) -> list[Any]:
        """Its arguments, with values in their places."""
        args = self.args.copy()
        for at, slot in self.direct:
            args[at] = values[slot]
        for at in self.nested:
            args[at] = _fill(args[at], values)
        return materialized(args) if self.converts else args


class GraphRunner:
    """One graph of a document on one device."""

    def __init__(self, document: ProgramDocument, graph: Graph, device: torch.device) -> None:
        self._graph = graph
        self._held = document.tensors
        self._names = [held.name for held in document.tensors]
        self._inputs = [one.name for one in graph.inputs]
        self._first = len(self._names) + len(self._inputs)
        flow = Dataflow(document.tensors, graph)
        self._calls = [_call(node, device, flow.is_written(slot)) for slot, node in enumerate(graph.nodes, self._first)]
        casts = deferred_casts(document.tensors, graph, flow)
        frozen = casts | {slot for slot, held in enumerate(document.tensors) if held.kind == "fixed"}
        self._converts = bool(casts)
        for slot, (node, call) in enumerate(zip(graph.nodes, self._calls, strict=True), self._first):
            if slot in casts:
                call.function, call.named = deferred_cast, {"dtype": call.named["dtype"]}
            elif node.operation in _TAKING_STORED:
                call.function = _TAKING_STORED[node.operation]
            else:
                call.converts = not frozen.isdisjoint(operands(node))
            if needs_upcast(node, device):
                call.function = upcast(call.function)
                self._converts = True
        self.mutable = mutable_values(document.tensors, graph, flow)
        self._inputs_of: dict[range, set[int]] = {}
        self._target_nodes = {} if device.type == "cpu" else target_nodes(document, graph, flow)
        self._batch_shapes = 1 + len(document.other_shapes or ())
        self._confirmed = False
        self._plan_ends()

    def _plan_ends(self) -> None:
        last: dict[int, int] = {}
        for place, call in enumerate(self._calls):
            last.update(dict.fromkeys(_slots([call.args, *call.named.values()]), place))
            last.setdefault(self._first + place, place)
        kept = set(self._graph.outputs.values())
        for slot, place in last.items():
            if slot >= self._first and slot not in kept:
                self._calls[place].over.append(slot)

    @property
    def edged(self) -> bool:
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
    ) -> dict[str, Tensor]:
        """The outputs by name. Without `draws`, torch's own generator serves, and nothing may be `recomputed`: see
        `RecomputePlan`. Raises LocalError for a false claim."""
        given = [*(tensors[name] for name in self._names), *(batch[name] for name in self._inputs)]
        state = PassState(dict(enumerate(given)), draws, edges, tap, self.loss_capacities(batch))
        before = [] if self._confirmed else self._versions(tensors)
        for segments in recomputed:
            run_group(self, segments, state)
        converts = self._converts or StoredWeight in map(type, given)
        with saved_tensors_hooks(pack, unpack) if converts else nullcontext():
            self.execute(range(recomputed[-1][-1].stop if recomputed else 0, len(self._calls)), state)
        if not self._confirmed:
            self._confirm_held(tensors, before)
        self._confirmed = True
        return {name: materialized(state.values[slot]) for name, slot in self._graph.outputs.items()}

    def loss_capacities(self, batch: Mapping[str, Tensor]) -> dict[int, int]:
        """Returns how many tokens each loss node computes for this batch on a GPU: see `labelled_tokens`."""
        if not isinstance(batch, UploadedBatch):
            return {}
        capacities = {}
        for loss, places in self._target_nodes.items():
            values = {slot: batch.host_columns[name] for slot, name in enumerate(self._inputs, len(self._names))}
            for place in places:
                call = self._calls[place]
                values[self._first + place] = call.function(*call.filled(values), **call.named)
            capacities[loss] = capacity_for(values[self._calls[loss].args[2]], self._batch_shapes)
        return capacities

    def execute(self, places: range, state: PassState) -> None:
        """Run some consecutive nodes."""
        values = state.values
        draws = state.draws
        edges = state.edges
        tap = state.tap
        outer = enabled = torch.is_grad_enabled()
        try:
            for place in places:
                call, node = self._calls[place], self._graph.nodes[place]
                if enabled is not (grad := outer and call.grad is not False):
                    torch.set_grad_enabled(grad)
                    enabled = grad
                if INTERRUPTION.due:
                    raise Interrupted
                args = call.filled(values)
                function = call.function if edges is None else _meet(edges, call, node.operation, args)
                named = {key: materialized(_fill(one, values)) for key, one in call.named.items()} if call.named else {}
                if place in state.loss_capacities:
                    named["capacity"] = state.loss_capacities[place]
                if draws is not None and call.drawn:
                    values[self._first + place] = DRAWN[node.operation](draws, *args, **named)
                else:
                    values[self._first + place] = function(*args, **named)
                del args, named  # converted weights must not outlive their use
                if not self._confirmed:
                    _confirm(node, values[self._first + place], place)
                if tap is not None and tap.place == place:
                    values[self._first + place] = tap.see(materialized(values[self._first + place]))
                for slot in call.over:
                    del values[slot]
        finally:
            torch.set_grad_enabled(outer)

    def inputs_of(self, places: range) -> set[int]:
        """The earlier values that some consecutive nodes read."""
        if places not in self._inputs_of:
            read = (slot for place in places for slot in operands(self._graph.nodes[place]))
            self._inputs_of[places] = {slot for slot in read if slot < self._first + places.start}
        return self._inputs_of[places]

    def _confirm_held(self, tensors: Mapping[str, Weight], before: list[int]) -> None:
        """Whether the model's own tensors are what the next step and its jurors will take them for."""
        fix = "keep changing state in a buffer, and capture it again"
        if self._versions(tensors) != before:
            raise LocalError("writes to a tensor that is not declared as mutable", field="program.nodes", fix=fix)
        for held in self._held:
            if tensors[held.name].shape != held.shape:
                # a worker would go on with it, and a juror read the same bytes in the shape that is claimed
                raise LocalError(f"changes the shape of {held.name[:60]!a}", field="program.nodes", fix=fix)

    def _versions(self, tensors: Mapping[str, Weight]) -> list[int]:
        """Torch counts the writes to each tensor, through whatever views."""
        unwritten = (tensors[held.name] for held in self._held if held.kind != "written")
        return [one._version for one in unwritten if isinstance(one, Tensor)]  # of others a graph gets only copies


def _meet(edges: Edges, call: _Call, operation: str, args: list[Any]) -> Callable[..., Any]:
    """What is called instead of an operation that has edges, or with which arguments. Others only pass numbers on."""
    if operation == TOP_K and isinstance(args[0], Tensor) and args[0].is_floating_point():
        return partial(top_k, edges)
    edged = operation in EDGES or operation == POOL
    if not edged or not isinstance(args[0], Tensor) or not args[0].requires_grad or args[0].is_complex():
        return call.function
    for edge in EDGES[operation](args) if operation in EDGES else ():
        args[0] = edges.meet(args[0], edge, write=operation.endswith("_.default"))
    return edges.pool if operation == POOL else call.function


def _call(node: GraphNode, device: torch.device, written: bool) -> _Call:
    function = function_of((_SEEN if written else _RESHAPED).get(node.operation, node.operation))
    function = embedding_bag(node) if node.operation == EMBEDDING_BAG else _ALIKE.get(node.operation, function)
    if device.type == "cuda" and may_lack_kernel(node):
        function = with_cpu_fallback(function, device)
    named = {key: _decode(value, device) for key, value in node.named.items()}
    if (known := operations().get(node.operation)) and "device" in known.named and named.get("device") is None:
        named["device"] = device  # torch's default is the CPU
    return _Call(function, [_decode(arg, device) for arg in node.args], named, node.grad, node.operation in DRAWN)


def _decode(value: Any, device: torch.device) -> Any:
    """An argument as torch wants it."""
    if not isinstance(value, dict):
        return [_decode(one, device) for one in value] if isinstance(value, list) else value
    ((kind, inner),) = value.items()
    if kind in ("dtype", "format"):
        return getattr(torch, inner)
    return _Slot(inner) if kind == "v" else device if kind == "device" else float(inner)


def _fill(value: Any, values: Mapping[int, Any]) -> Any:
    if type(value) is _Slot:
        return values[value]
    return [_fill(one, values) for one in value] if type(value) is list else value


def _slots(value: Any) -> list[int]:
    if type(value) is _Slot:
        return [value]
    return [slot for one in value for slot in _slots(one)] if type(value) is list else []


def _confirm(node: GraphNode, result: Any, place: int) -> None:
    found = forms_of(result)
    if found != (node.result, node.results):
        claimed, given = (one[1] if one[1] is not None else one[0] for one in ((node.result, node.results), found))
        message = f"[{place}] {node.operation[:60]!a} declares {claimed}, but returns {given}"
        raise LocalError(shortened(message, 300), field="program.nodes", fix="capture it again")


def forms_of(result: Any) -> tuple[TensorSpec | None, tuple[TensorSpec | None, ...] | None]:
    """`result` and `results` of a node that gave this."""
    if isinstance(result, (list, tuple)):
        return None, tuple(forms_of(one)[0] for one in result)
    if not isinstance(result, Tensor | StoredWeight):
        return None, None
    return TensorSpec(str(result.dtype).removeprefix("torch."), tuple(result.shape)), None  # type: ignore[arg-type]
