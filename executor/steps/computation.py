"""The steps of one order as pure functions: (state, step) → gradient, and (state, gradient, step) → state.

Nothing is remembered between two calls, and a state changes in place only where nobody needs it any more. The batches
follow from the step's number, as do all random numbers.

`attempt` and `update(inplace=True)` only launch work and never wait for the device, so they cannot know whether the
numbers are finite. The trainer learns that later, from its `StepRecorder`. `gradient` and a plain `update` check.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass, replace
from typing import Protocol

import torch
from torch import Tensor

from ...protocol.errors import OrderAtFault
from ...protocol.limits.shared import MICRO
from ...protocol.slots import SLOT_MEMORY_MIN_MB
from ...protocol.tree import Part
from ...protocol.units import Precision
from ..data.tensors import write_tensors
from ..device.failures import at_fault
from ..kernels.registry import kernels_for
from ..optimizers.registry import OPTIMIZERS
from ..program.check import LOSS_ITEMS, METRIC_ITEMS, Program
from ..program.draws import RandomStream
from ..program.edges import Edges, SideRecorder, Sides
from ..program.fused import EXPERT_LINEAR
from ..program.variants import Variant, variant_of
from .batches import Batch, TrainingBatches
from .cuda_graphs import STEPS_MIN, BatchGraphs, Result
from .delivery import delivered_name, delivered_parts
from .layout import Layout, array_of, is_finite
from .model import REFUSALS, Model, State
from .optimizer import OptimizerSchedule, OptimizerStep
from .order import CheckedOrder, activation_budget, memory_bytes
from .packing import copies
from .projection import project

_ITEMS_MIN = 1e-12  # a step without any item has a gradient of zero


@dataclass(frozen=True, slots=True)
class StepGradient:
    """A step up to its gradient, on the device: `metrics` of its batches as scalars, the loss first; `tensors` are
    `g.*`, and the buffers `b.*` as they are afterwards."""

    metrics: Sequence[Tensor]
    tensors: State
    items: Tensor | None = None  # that its loss is the mean of, such as labelled tokens, if the graph counts them


class OtherRanks(Protocol):
    """The devices that share the work with this one, which is rank 0."""

    def step_sum(self, state: State, step: int) -> tuple[Tensor, State]:
        """Every `Computation.rank_sum`, added from the last rank to the first, and the buffers of rank 0."""

    def validation_sums(self, state: State) -> Generator[None, None, list[float]]:
        """`validation.validation_sums` of all validation batches."""


class Computation:
    """Every step of an order. One device computes all ranks in turn, unless `other_ranks` is set; the bits are the
    same either way.

    It recomputes activations as far as it must to stay within the memory that the order announces, or within
    `available_bytes` if that is more. The bits do not depend on this either.
    """

    def __init__(self, checked: CheckedOrder, device: torch.device, available_bytes: int = 0) -> None:
        self.checked = checked
        self.order = checked.order
        self.device = device
        program = checked.program
        self.metrics = program.training.metrics
        """Names of what each batch is measured by, the loss first."""
        self._fixed = checked.frozen.on(device)
        self.announced_bytes = memory_bytes(checked, SLOT_MEMORY_MIN_MB * MICRO)
        self._budget = activation_budget(checked, self.announced_bytes)
        self._available_bytes = max(self.announced_bytes, available_bytes)
        own_budget = activation_budget(checked, self._available_bytes)
        self._model = Model(program, self._fixed, device, own_budget)
        self.batches = TrainingBatches(checked, device)
        self.layout = Layout(_example(checked), device)
        self._first: list[State] = []
        """The first state while it is cached. Copies of this object share the list."""
        self._first.append(self.new_first())
        self._max_norm = torch.full((), self.order.clip_micro / MICRO, dtype=torch.float64, device=device)
        self._schedule = OptimizerSchedule(self.order, self._model.names, checked.optimizer_table)
        self.item_outputs = (LOSS_ITEMS, *[METRIC_ITEMS] * (len(self.metrics) - 1)) if program.counts_items else ()
        """For each metric, the output by which batches are weighted."""
        self._sides: Sides | None = None
        self.other_ranks: OtherRanks | None = None
        self._graphs: BatchGraphs | None = None

    @contextmanager
    def graphed(self, steps: int) -> Iterator[BatchGraphs | None]:
        """While this is open, batches run as CUDA graphs where they can, and the next step may overwrite the gradients
        of a step. `steps` is how many are to come, on one state that is updated in place."""
        waits = any(node.operation == EXPERT_LINEAR for node in self.checked.program.training.graph.nodes)
        kernels = kernels_for(self.device) if self.device.type == "cuda" and steps >= STEPS_MIN and not waits else None
        graphs = self._graphs = None if kernels is None else BatchGraphs(self._model, kernels, self._available_bytes)
        try:
            yield graphs
            if graphs is not None:
                graphs.finish()
        finally:
            self._graphs = None
            if graphs is not None:
                graphs.close()

    def _attempt_batch(
        self, state: State, batch: Batch, draws: RandomStream, share: float | None, edges: Edges | None
    ) -> Result:
        if self._graphs is None or edges is not None:
            return self._model.attempt(state, batch, draws, share, edges)
        return self._graphs.attempt(state, batch, draws, share)

    def on_one_device(self) -> Computation:
        """The same steps as a juror computes them: without the other ranks' devices, in the announced memory."""
        other = copy(self)
        other.other_ranks = other._graphs = None
        other._model = self._model.within(self._budget)
        return other

    @property
    def first(self) -> State:
        """The state that the order begins with. Nobody may change it."""
        if not self._first:
            self._first.append(self.new_first())
        return self._first[0]

    def new_first(self) -> State:
        """A first state that the caller may change. The cached one is released, so that only one takes memory."""
        self._first.clear()
        return self.layout.load(
            self.checked.first_state, fresh=not (self.order.first_step or self.order.optimizer_steps)
        )

    def with_program(self, program: Program) -> Computation:
        """The same order with a transformed graph, which must have the same held tensors and inputs. Fixed tensors,
        first state, layout and data are shared, and so are the sides from `taking`."""
        other = self.on_one_device()
        other.checked = replace(self.checked, program=program)
        other._budget = replace(self._budget, perturbed=False)
        other._model = Model(program, self._fixed, self.device, other._budget)
        return other

    @property
    def precision(self) -> Precision:
        """The order's."""
        return self.order.precision

    def variant(self, name: Variant) -> Computation:
        """The same steps, computed in another way."""
        return self.with_program(variant_of(self.checked.program, name))

    def epoch_of(self, step: int) -> int:
        """The epoch (0-based) that `step` belongs to."""
        return step // self.batches.steps_per_epoch

    def evaluates_after(self, steps: int) -> bool:
        """Whether an evaluation is due once so many steps are done."""
        if self.order.eval_steps:
            return steps % self.order.eval_steps == 0
        return self.epoch_of(steps) != self.epoch_of(steps - 1)

    def optimizer(self, step: int) -> OptimizerStep:
        """The optimizer's values at `step`."""
        return self._schedule.at(step)

    @property
    def edged(self) -> bool:
        """Whether rounding may decide on which side of an edge a number falls: see `program.edges`."""
        return self._model.edged

    def sides(self, state: State, step: int, *, cautious: bool = False) -> bytes:
        """On which sides they fall here in `step` at `state`. Raises OrderAtFault. `cautious`: see `SideRecorder`."""
        watched = SideRecorder(cautious=cautious)
        _checked(self.attempt(state, step, watched), step)
        return watched.encoded()

    def taking(self, sides: bytes) -> Computation:
        """The same, but for numbers near an edge: they fall as they did elsewhere, in the one step that `sides` are of.
        Raises RemoteError."""
        other = self.on_one_device()
        other._sides = Sides(sides)
        return other

    def sway(self, state: State, step: int) -> None:
        """Go through `step` as far as its loss, while somebody shakes the operands: of what `taking` was told, only
        numbers that this moves near their edge will fall as they did elsewhere. Raises OrderAtFault."""
        assert self._sides is not None, "nothing was told"
        edges = self._sides.swayed()
        for rank in reversed(range(self.order.ranks)):
            written: State = {}
            for batch, draws in self._batches_of(step, rank):
                try:
                    written = self._model.meet({**state, **written}, batch, draws, edges)
                except REFUSALS as error:
                    raise at_fault(error, f"step {step}", self.device) from None

    def attempt(self, state: State, step: int, edges: Edges | None = None) -> StepGradient:
        """Metrics and gradient of `step` at `state`, which needs no moments. Raises OrderAtFault if torch refuses."""
        count = self.order.accumulation
        if edges is None and self._sides is not None:
            edges = self._sides.settled()
        if self.order.ranks > 1:
            return self._attempt_by_ranks(state, step, edges)
        names = [f"g.{name}" for name in self._model.names]
        metrics: list[Tensor] = []
        gradients: list[Tensor] = []
        items: list[Tensor] = []
        by_items = count > 1 and bool(self.item_outputs)
        rows = 0
        usual_rows = count * self.checked.program.training.rows
        for part, (batch, draws) in enumerate(self._batches_of(step, 0)):
            rows += (own_rows := len(next(iter(batch.values()))))
            share = None if by_items else own_rows / usual_rows if count > 1 else 1.0
            try:
                outputs, found = self._attempt_batch(state, batch, draws, share, edges)
            except REFUSALS as error:
                raise at_fault(error, f"step {step}", self.device) from None
            metrics += [outputs[name].detach().reshape(()) for name in self.metrics]
            items += [outputs[name].detach() for name in self.item_outputs if by_items]
            if part:
                torch._foreach_add_(gradients, [found.pop(name) for name in names])
            else:
                gradients = [found.pop(name) for name in names]
                gradients = copies(gradients) if count > 1 else gradients
            state = {**state, **found}  # the buffers
        counted = outputs[LOSS_ITEMS].detach() if self.item_outputs else None
        if by_items:  # the mean over all items, as if they had been one batch
            values, weights = torch.stack(metrics + items).view(2, count, -1).unbind()
            totals = weights.sum(0)
            counted = totals[0]
            inverse = totals.clamp(min=_ITEMS_MIN).reciprocal()
            torch._foreach_mul_(gradients, inverse[0])
            metrics = list(((values * weights).sum(0) * inverse).unbind())
        elif count > 1:
            if rows != usual_rows:
                torch._foreach_mul_(gradients, usual_rows / rows)
            metrics = list(torch.stack(metrics).view(count, -1).mean(0, dtype=torch.float64).unbind())
        if self.order.clip_micro:
            gradients = self._clipped(gradients)
        return StepGradient(metrics, dict(zip(names, gradients, strict=True)) | found, counted)

    def _attempt_by_ranks(self, state: State, step: int, edges: Edges | None) -> StepGradient:
        """The ranks' sums are added from the last to the first. The buffers are those of rank 0, as in PyTorch's
        DistributedDataParallel."""
        if self.other_ranks is not None and edges is None:
            total, buffers = self.other_ranks.step_sum(state, step)
        else:
            total, buffers = self.rank_sum(state, step, self.order.ranks - 1, edges)
            for rank in reversed(range(self.order.ranks - 1)):
                own, buffers = self.rank_sum(state, step, rank, edges)
                total = own.add_(total)
                del own
        count = len(self.metrics)
        flat, values, weights = torch.split(total, [len(total) - 2 * count, count, count])
        inverse = weights.clamp(min=_ITEMS_MIN).reciprocal()
        gradients = list(self.layout.split(Part.WEIGHTS, flat.mul_(inverse[0])).values())
        if self.order.clip_micro:
            gradients = self._clipped(gradients)
        named = {f"g.{name}": gradient for name, gradient in zip(self._model.names, gradients, strict=True)}
        return StepGradient(
            (values * inverse).unbind(), {**named, **buffers}, weights[0] if self.item_outputs else None
        )

    @property
    def rank_sum_length(self) -> int:
        """The number of float32 in a `rank_sum`."""
        return self.layout.part_bytes(Part.WEIGHTS) // 4 + 2 * len(self.metrics)

    def rank_sum(self, state: State, step: int, rank: int, edges: Edges | None = None) -> tuple[Tensor, State]:
        """What one rank adds to a step, and the buffers after its batches. Raises OrderAtFault.

        The flat tensor has the weighted sums of its gradients and of its metrics, then the sums of the weights. A batch
        weighs as much as it has items, such as tokens that are not padding, or else examples."""
        usual_rows = self.order.accumulation * self.checked.program.training.rows
        total: Tensor | None = None
        buffers: State = {}
        for batch, draws in self._batches_of(step, rank):
            share = None if self.item_outputs else len(next(iter(batch.values()))) / usual_rows
            try:
                outputs, found = self._attempt_batch({**state, **buffers}, batch, draws, share, edges)
            except REFUSALS as error:
                raise at_fault(error, f"step {step}", self.device) from None
            values = torch.stack([outputs[name].detach().reshape(()) for name in self.metrics]).float()
            if share is None:
                weights = torch.stack([outputs[name].detach() for name in self.item_outputs])
            else:
                weights = torch.full_like(values, share)
            pieces = [*(found.pop(f"g.{name}").view(-1) for name in self._model.names), values * weights, weights]
            if total is None:
                total = torch.cat(pieces)
            else:
                torch._foreach_add_(list(torch.split(total, [len(piece) for piece in pieces])), pieces)
            buffers = found
            del pieces  # the next batch needs their memory
        assert total is not None, "each rank has a batch"
        return total, buffers

    def gradient(self, state: State, step: int) -> State:
        """Gradients `g.*` of `step`, and buffers `b.*` after it. Raises OrderAtFault."""
        return _checked(self.attempt(state, step), step).tensors

    def probes(self, state: State, step: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """The probe of the first batch of `step` for each key. Raises OrderAtFault."""
        try:
            return project(self._model.activation_gradient(state, *next(self._batches_of(step, 0))), keys)
        except REFUSALS as error:
            raise at_fault(error, f"step {step}", self.device) from None

    def has_no_items(self, state: State, step: int) -> bool:
        """Whether the loss of `step` is a mean of nothing, as in a batch without labels. Raises OrderAtFault."""
        return bool(self.item_outputs) and not self.attempt(state, step).items

    def _clipped(self, gradients: list[Tensor]) -> list[Tensor]:
        """Scaled down to the order's maximum gradient norm. Below it the factor, a device scalar, is exactly 1."""
        norm = torch.linalg.vector_norm(torch.stack(torch._foreach_norm(gradients, 2, dtype=torch.float64)))
        factor = torch.div(self._max_norm, torch.maximum(norm, self._max_norm), out=gradients[0].new_empty(()))
        return list(torch._foreach_mul(gradients, factor))

    def _batches_of(self, step: int, rank: int) -> Iterator[tuple[Batch, RandomStream]]:
        """A rank's batches with their random numbers. On one device they share a stream; with several ranks each has
        its own, since no rank knows how many numbers the others draw."""
        order = self.order
        shared = RandomStream("step", order.seed, step)
        for part in range(rank, order.accumulation, order.ranks):
            draws = shared if order.ranks == 1 else RandomStream("step", order.seed, step, part)
            yield self._batch(step, part), draws

    def _batch(self, step: int, part: int) -> Batch:
        return self.batches.get(step * self.order.accumulation + part)

    def update(self, state: State, gradient: State, step: int, *, inplace: bool = False) -> State:
        """The state after `step`, from the one before it and its gradient. Raises OrderAtFault if that is not finite.

        With `inplace` the state is updated in place, and the caller checks `finite_if` itself."""
        parts = Part.WEIGHTS, Part.MOMENTS, Part.SQUARES
        if inplace:
            tables = [self.layout.own(state, part) for part in parts]
        else:
            tables = [self.layout.split(part, self.layout.join(state, part).clone()) for part in parts]
        weights, moments, squares = (list(table.values()) for table in tables)
        gradients = [gradient[f"g.{name}"].contiguous() for name in self._model.names]
        self.optimizer(step).update(weights, moments, squares, gradients)
        after = {name: gradient[name] for name in self.layout.names(Part.BUFFERS)} | tables[0] | tables[1] | tables[2]
        if not inplace and not all(map(is_finite, self.finite_if(after, step))):
            raise not_finite("the training state after", step)
        return after

    def finite_if(self, after: State, step: int) -> list[Tensor]:
        """A few flat tensors: the state that `step` led to is finite if they are."""
        # First moments that are not finite show in the weights.
        group = self.optimizer(step).groups[0]  # the only one; a table's epsilon may be too small for that bound
        bounded = self.checked.optimizer_table is None and group.keeps_weights_finite
        return self.layout.floats(after, [*(() if bounded else (Part.WEIGHTS,)), Part.SQUARES, Part.BUFFERS])

    def deliver(self, state: State) -> bytes:
        """The result, as safetensors: see `delivery.py`."""
        names = [(part, name) for part in delivered_parts(self.order) for name in self.layout.names(part)]
        return write_tensors({delivered_name(part, name): array_of(state[name]) for part, name in names})

    def predict(self, state: State, batch: Mapping[str, Tensor], number: int) -> dict[str, Tensor]:
        """All outputs of the trained model for batch `number`. Raises OrderAtFault."""
        if self._graphs is not None:
            self._graphs.release()
        try:
            return self._model.evaluate(state, batch, RandomStream("evaluation", self.order.seed, number))
        except REFUSALS as error:
            raise at_fault(error, "the evaluation", self.device) from None


def not_finite(what: str, step: int) -> OrderAtFault:
    """The error for "the loss of" or "the state after" a step."""
    return OrderAtFault(f"{what} step {step} is not finite: the learning rate may be too high")


def _checked(attempt: StepGradient, step: int) -> StepGradient:
    if not math.isfinite(attempt.metrics[0]):
        raise not_finite("the loss of", step)
    return attempt


def _example(checked: CheckedOrder) -> dict[str, Tensor]:
    """A state without numbers, for names, types and shapes."""
    slots = OPTIMIZERS[checked.order.optimizer].slots
    found: dict[str, Tensor] = {}
    for held in checked.program.document.tensors:
        empty = torch.empty(held.shape, dtype=getattr(torch, held.dtype), device="meta")
        if held.kind == "trained":
            found |= {f"{slot}.{held.name}": empty for slot in slots}
        elif held.kind == "written":
            found[f"b.{held.name}"] = empty
    return found
