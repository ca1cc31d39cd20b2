"""A program whose weights, buffers and random numbers come from outside, anew for each use."""

from __future__ import annotations

import math
from collections.abc import Mapping
from copy import copy

import torch
from torch import Tensor
from torch.autograd.graph import GradientEdge, get_gradient_edge

from ...protocol.errors import LocalError, OrderAtFault
from ..program.calls import GraphRunner
from ..program.check import LOSS_ITEMS, Program
from ..program.draws import RandomStream
from ..program.edges import Edges
from ..program.gpu_gaps import aligned, alignment_sensitive
from ..program.interruption import INTERRUPTION
from ..program.peak import ActivationBudget, Groups
from ..program.probed_node import middle_trained_layer
from ..program.recompute import Tap
from ..program.stored_weights import Weight
from .packing import copies, packed_copies

State = Mapping[str, Tensor]
"""Named tensors: weights `w.*`, first moments `m.*`, second moments `v.*`, buffers `b.*`, gradients `g.*`."""
Shapes = tuple[tuple[int, ...], ...]  # of the columns of a batch
REFUSALS = (
    RuntimeError,
    IndexError,
    ValueError,
    MemoryError,
    TypeError,
    ArithmeticError,
    AssertionError,
    AttributeError,
)
"""What torch raises over arguments that a stranger chose."""


class Model:
    """All graphs over one set of tensors. It recomputes as much as it must for its activations to fit `budget`."""

    def __init__(
        self, program: Program, fixed: Mapping[str, Weight], device: torch.device, budget: ActivationBudget
    ) -> None:
        document = program.document
        self._held = document.tensors
        self._graphs = {one.shapes: one.graph for one in program.passes}
        self._budget = budget
        self._recomputed = dict[Shapes, Groups]()
        self._training = {one.shapes: GraphRunner(document, one.graph, device) for one in program.passes}
        self._inputs = [one.name for one in program.training.graph.inputs]
        self._evaluation = GraphRunner(document, program.evaluation.graph, device)
        self._fixed = dict(fixed)
        self._aligned = alignment_sensitive(document, [one.graph for one in (*program.passes, program.evaluation)])
        self.names = document.names("trained")
        self.buffers = document.names("written")
        self.edged = any(calls.edged for calls in self._training.values())
        shapes = {held.name: held.shape for held in document.tensors}
        whole = {still.name for still in document.still if still.end - still.first == math.prod(shapes[still.name])}
        self._zeros = {name: torch.zeros(shapes[name], device=device) for name in whole}
        """The gradients of tensors that get nothing but rounding noise; `_still` has such ranges of other tensors."""
        self._still = [still for still in document.still if still.name not in whole]
        self._seeds: dict[float, Tensor] = {}

    def within(self, budget: ActivationBudget) -> Model:
        """The same graphs and tensors with another budget."""
        if budget == self._budget:
            return self
        other = copy(self)
        other._budget = budget
        other._recomputed = {}
        return other

    def attempt(
        self,
        state: State,
        batch: Mapping[str, Tensor],
        draws: RandomStream,
        share: float | None,
        edges: Edges | None = None,
    ) -> tuple[dict[str, Tensor], dict[str, Tensor]]:
        """Outputs of a batch; and gradients `g.*` of `share` of its loss, with the buffers `b.*` after it. Without a
        share, the loss counts as often as the batch has items."""
        outputs, leaves, buffers = self._forth(state, batch, draws, edges)
        loss = outputs["loss"]
        if share is not None and share not in self._seeds:
            self._seeds[share] = torch.full(loss.shape, share, dtype=loss.dtype, device=loss.device)
        seed = outputs[LOSS_ITEMS].detach() if share is None else self._seeds[share]
        with torch.enable_grad(), INTERRUPTION.watching_backward(loss.grad_fn):
            found = torch.autograd.grad(loss, leaves, seed, allow_unused=True, materialize_grads=True)
        gradients = {name: gradient.contiguous() for name, gradient in zip(self.names, found, strict=True)}
        if loss.is_cuda:  # the order of a norm's sum depends on the alignment, and a CUDA graph's outputs are aligned
            gradients = aligned(gradients, self.names)
        gradients |= self._zeros
        if self._still:
            names = list(dict.fromkeys(still.name for still in self._still))
            # autograd may return one tensor for several weights, so nothing that it returns is written to
            gradients |= zip(names, copies([gradients[name] for name in names]), strict=True)
            torch._foreach_zero_([gradients[still.name].view(-1)[still.first : still.end] for still in self._still])
        return outputs, {f"g.{name}": value for name, value in gradients.items()} | buffers

    def meet(self, state: State, batch: Mapping[str, Tensor], draws: RandomStream, edges: Edges) -> State:
        """Have `edges` meet a batch, without the way back. Returns the buffers after it."""
        return self._forth(state, batch, draws, edges)[2]

    def activation_gradient(self, state: State, batch: Mapping[str, Tensor], draws: RandomStream) -> Tensor | None:
        """The gradient of a batch's loss by the output of the middle trained layer; None if there is no such layer."""
        place = middle_trained_layer(self._held, self._graphs[self._shapes(batch)])
        seen = list[GradientEdge]()
        if place is None:
            return None

        def see(output: Tensor) -> Tensor:
            output = output.clone()  # it may be a view, whose place in the autograd graph a later write would drop
            if output.requires_grad:
                seen.append(get_gradient_edge(output))
            return output

        loss = self._forth(state, batch, draws, None, Tap(place, see))[0]["loss"]
        return torch.autograd.grad(loss, seen, allow_unused=True)[0] if seen else None

    def loss_capacities(self, batch: Mapping[str, Tensor]) -> tuple[int, ...]:
        """Returns how many tokens each loss computes. Batches that agree in this and in shape launch equal kernels."""
        return tuple(self._training[self._shapes(batch)].loss_capacities(batch).values())

    def _shapes(self, batch: Mapping[str, Tensor]) -> Shapes:
        return tuple(tuple(batch[name].shape) for name in self._inputs)

    def _forth(
        self,
        state: State,
        batch: Mapping[str, Tensor],
        draws: RandomStream,
        edges: Edges | None,
        tap: Tap | None = None,
    ) -> tuple[dict[str, Tensor], list[Tensor], dict[str, Tensor]]:
        leaves = {name: state[f"w.{name}"].detach().requires_grad_() for name in self.names}
        buffers = self._buffers_of(state)
        with torch.enable_grad():
            outputs = self._run({**aligned(leaves, self._aligned), **buffers, **self._fixed}, batch, draws, edges, tap)
        return outputs, list(leaves.values()), {f"b.{name}": value.detach() for name, value in buffers.items()}

    def _run(
        self,
        tensors: Mapping[str, Weight],
        batch: Mapping[str, Tensor],
        draws: RandomStream,
        edges: Edges | None,
        tap: Tap | None,
    ) -> dict[str, Tensor]:
        """The training graph for the shape of this batch."""
        shapes = self._shapes(batch)
        if shapes not in self._recomputed:
            self._recomputed[shapes] = self._budget.plan(self._graphs[shapes]).groups
        try:
            return self._training[shapes].run(tensors, batch, draws, edges, self._recomputed[shapes], tap)
        except LocalError as error:
            if len(self._training) == 1:
                raise
            # the trial has not run every graph, so a false claim in one must not cost the worker its pay
            raise OrderAtFault(str(error)) from None

    def _buffers_of(self, state: State) -> dict[str, Tensor]:
        """Copies, because graphs write to their buffers."""
        found = packed_copies([state[f"b.{name}"] for name in self.buffers])
        return aligned(dict(zip(self.buffers, found, strict=True)), self._aligned)

    @torch.no_grad()
    def evaluate(self, state: State, batch: Mapping[str, Tensor], draws: RandomStream) -> dict[str, Tensor]:
        """Outputs of the trained model: no dropout, and norms use their buffers."""
        tensors = aligned({name: state[f"w.{name}"] for name in self.names}, self._aligned)
        tensors |= self._buffers_of(state)
        return self._evaluation.run({**tensors, **self._fixed}, batch, draws)
