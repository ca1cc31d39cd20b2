"""Runs a captured model statelessly: each call receives its weights, buffers and random stream."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from copy import copy

import torch
from torch import Tensor
from torch.autograd.graph import GradientEdge, get_gradient_edge

from ...protocol.errors import LocalError, OrderAtFault
from ..device.determinism import uses_onednn_linear
from ..program.backward import backward
from ..program.calls import GraphRunner
from ..program.check import LOSS_ITEMS, Program
from ..program.draws import RandomStream
from ..program.edges import Edges
from ..program.gpu_gaps import aligned, alignment_sensitive
from ..program.interruption import INTERRUPTION
from ..program.peak import ActivationBudget, RecomputePlan
from ..program.probed_node import middle_trained_layer
from ..program.recompute import Tap
from ..program.stored_weights import Weight
from .packing import copies, packed_copies

State = Mapping[str, Tensor]
"""Named tensors: weights `w.*`, first moments `m.*`, second moments `v.*`, buffers `b.*`, gradients `g.*`."""
Shapes = tuple[tuple[int, ...], ...]  # one shape per column of a batch
TORCH_ERRORS = (
    RuntimeError,
    IndexError,
    ValueError,
    MemoryError,
    TypeError,
    ArithmeticError,
    AssertionError,
    AttributeError,
)
"""The exceptions that torch may raise for invalid arguments in an untrusted graph."""


class Model:
    """A job's training and evaluation graphs. Activations are recomputed as needed to fit `budget`."""

    def __init__(
        self, program: Program, fixed: Mapping[str, Weight], device: torch.device, budget: ActivationBudget
    ) -> None:
        document = program.document
        self._tensor_specs = document.tensors
        self._graphs = {checked.shapes: checked.graph for checked in program.passes}
        self._budget = budget
        self._recomputed = dict[Shapes, RecomputePlan]()
        uses_onednn = device.type == "cpu" and uses_onednn_linear()
        self._training = {
            checked.shapes: GraphRunner(document, checked.graph, device, uses_onednn=uses_onednn)
            for checked in program.passes
        }
        self._inputs = [column.name for column in program.training.graph.inputs]
        self._evaluation = GraphRunner(document, program.evaluation.graph, device)
        self._fixed = dict(fixed)
        self._aligned = alignment_sensitive(
            document, [checked.graph for checked in (*program.passes, program.evaluation)]
        )
        self.names = document.names("trained")
        self.buffers = document.names("written")
        self.has_edges = any(runner.has_edges for runner in self._training.values())
        shapes = {spec.name: spec.shape for spec in document.tensors}
        all_zero_names = {span.name for span in document.still if span.end - span.first == math.prod(shapes[span.name])}
        self._zeros = {name: torch.zeros(shapes[name], device=device) for name in all_zero_names}
        """Zeros for gradients that are pure rounding noise. `_zero_ranges` lists such ranges in other tensors."""
        self._zero_ranges = [span for span in document.still if span.name not in all_zero_names]
        self._seeds: dict[float, Tensor] = {}
        self._on_probed_output: Callable[[Tensor], Tensor] | None = None

    def within(self, budget: ActivationBudget) -> Model:
        """Return a model that shares these graphs and tensors but uses another activation budget."""
        if budget == self._budget:
            return self
        clone = copy(self)
        clone._budget = budget
        clone._recomputed = {}
        return clone

    def probed(self, hook: Callable[[Tensor], Tensor]) -> Model:
        """Return a model whose `attempt` passes the middle trainable layer's output through `hook`."""
        clone = copy(self)
        clone._on_probed_output = hook
        return clone

    def attempt(
        self,
        state: State,
        batch: Mapping[str, Tensor],
        rng: RandomStream,
        share: float | None,
        edges: Edges | None = None,
    ) -> tuple[dict[str, Tensor], dict[str, Tensor]]:
        """Run a batch forward and backward. Return its outputs, and the gradients `g.*` with the new buffers `b.*`.

        The loss is scaled by `share`, or by the batch's number of items if `share` is None.
        """
        tap = self._on_probed_output and self._probe_tap(batch, self._on_probed_output)
        outputs, leaves, buffers = self._forward(state, batch, rng, edges, tap)
        loss = outputs["loss"]
        if share is not None and share not in self._seeds:
            self._seeds[share] = torch.full(loss.shape, share, dtype=loss.dtype, device=loss.device)
        seed = outputs[LOSS_ITEMS].detach() if share is None else self._seeds[share]
        with torch.enable_grad(), INTERRUPTION.watching_backward(loss.grad_fn):
            raw_gradients = backward(loss, leaves, seed)
        gradients = {name: gradient.contiguous() for name, gradient in zip(self.names, raw_gradients, strict=True)}
        if loss.is_cuda:  # the order of a norm's sum depends on the alignment, and a CUDA graph's outputs are aligned
            gradients = aligned(gradients, self.names)
        gradients |= self._zeros
        if self._zero_ranges:
            names = list(dict.fromkeys(span.name for span in self._zero_ranges))
            # autograd may return one tensor for several weights, so nothing that it returns is written to
            gradients |= zip(names, copies([gradients[name] for name in names]), strict=True)
            torch._foreach_zero_([gradients[span.name].view(-1)[span.first : span.end] for span in self._zero_ranges])
        return outputs, {f"g.{name}": value for name, value in gradients.items()} | buffers

    def observe_forward(self, state: State, batch: Mapping[str, Tensor], rng: RandomStream, edges: Edges) -> State:
        """Run only the forward pass, so that `edges` observes the batch. Return the updated buffers."""
        return self._forward(state, batch, rng, edges)[2]

    def activation_gradient(self, state: State, batch: Mapping[str, Tensor], rng: RandomStream) -> Tensor | None:
        """Return the loss gradient with respect to the middle trainable layer's output, or None without one."""
        gradient_edges = list[GradientEdge]()

        def record_edge(output: Tensor) -> Tensor:
            output = output.clone()  # a later in-place write would drop a view's node from the autograd graph
            if output.requires_grad:
                gradient_edges.append(get_gradient_edge(output))
            return output

        if (tap := self._probe_tap(batch, record_edge)) is None:
            return None
        loss = self._forward(state, batch, rng, None, tap)[0]["loss"]
        return torch.autograd.grad(loss, gradient_edges, allow_unused=True)[0] if gradient_edges else None

    def _probe_tap(self, batch: Mapping[str, Tensor], hook: Callable[[Tensor], Tensor]) -> Tap | None:
        node_index = middle_trained_layer(self._tensor_specs, self._graphs[self._shapes(batch)])
        return None if node_index is None else Tap(node_index, hook)

    def loss_capacities(self, batch: Mapping[str, Tensor]) -> tuple[int, ...]:
        """Return how many tokens each loss computes. Batches equal in this and in shape launch the same kernels."""
        return tuple(self._training[self._shapes(batch)].loss_capacities(batch).values())

    def _shapes(self, batch: Mapping[str, Tensor]) -> Shapes:
        return tuple(tuple(batch[name].shape) for name in self._inputs)

    def _forward(
        self,
        state: State,
        batch: Mapping[str, Tensor],
        rng: RandomStream,
        edges: Edges | None,
        tap: Tap | None = None,
    ) -> tuple[dict[str, Tensor], list[Tensor], dict[str, Tensor]]:
        leaves = {name: state[f"w.{name}"].detach().requires_grad_() for name in self.names}
        buffers = self._buffers_of(state)
        with torch.enable_grad():
            outputs = self._run({**aligned(leaves, self._aligned), **buffers, **self._fixed}, batch, rng, edges, tap)
        return outputs, list(leaves.values()), {f"b.{name}": value.detach() for name, value in buffers.items()}

    def _run(
        self,
        tensors: Mapping[str, Weight],
        batch: Mapping[str, Tensor],
        rng: RandomStream,
        edges: Edges | None,
        tap: Tap | None,
    ) -> dict[str, Tensor]:
        """Run the training graph that matches the batch's shape."""
        shapes = self._shapes(batch)
        if shapes not in self._recomputed:
            self._recomputed[shapes] = self._budget.plan(self._graphs[shapes])
        plan = self._recomputed[shapes]
        try:
            return self._training[shapes].run(tensors, batch, rng, edges, plan.groups, tap, plan.host_bytes > 0)
        except LocalError as error:
            if len(self._training) == 1:
                raise
            # The trial does not run every graph, so a wrong declaration in one must not cost the worker its pay.
            raise OrderAtFault(str(error)) from None

    def _buffers_of(self, state: State) -> dict[str, Tensor]:
        """Return copies of the state's buffers, because graphs modify buffers in place."""
        buffers = packed_copies([state[f"b.{name}"] for name in self.buffers])
        return aligned(dict(zip(self.buffers, buffers, strict=True)), self._aligned)

    @torch.no_grad()
    def evaluate(self, state: State, batch: Mapping[str, Tensor], rng: RandomStream) -> dict[str, Tensor]:
        """Return the outputs in evaluation mode: dropout is off, and normalization uses running statistics."""
        tensors = aligned({name: state[f"w.{name}"] for name in self.names}, self._aligned)
        tensors |= self._buffers_of(state)
        return self._evaluation.run({**tensors, **self._fixed}, batch, rng)
