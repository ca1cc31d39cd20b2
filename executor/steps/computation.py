"""The steps of one order as pure functions: (state, step) → gradient, and (state, gradient, step) → state.

Nothing is remembered between two calls, and a state changes in place only where nobody needs it any more. The batches
follow from the step's number, as do all random numbers.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Generator, Mapping
from copy import copy
from dataclasses import dataclass, replace

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from ...protocol.errors import OrderAtFault
from ...protocol.limits.shared import MICRO
from ...protocol.tree import Part
from ..data.shuffle import permutation
from ..data.tensors import write_tensors
from ..limits import METRIC_MICRO_MAX
from ..program.check import Program
from ..program.draws import Draws
from ..program.edges import Edges, Sides, Watched
from .layout import Layout, array_of, is_finite, place, take
from .model import REFUSALS, Model, State, at_fault
from .optimizer import Optimizer, Recipe
from .order import CheckedOrder


@dataclass(frozen=True, slots=True)
class Attempt:
    """A step up to its gradient: `metrics` of its batches, the loss first; `tensors` are `g.*`, and the buffers `b.*`
    as they are afterwards."""

    metrics: tuple[float, ...]
    tensors: State


class Computation:
    """Every step of an order, on one device."""

    def __init__(self, checked: CheckedOrder, device: torch.device) -> None:
        self.checked, self.order, self._device = checked, checked.order, device
        program = checked.program
        self.metrics = program.training.metrics
        """Names of what each batch is measured by, the loss first."""
        self._fixed = {name: place(array, device) for name, array in checked.fixed.items()}
        self._model = Model(program, self._fixed, device)
        self._evaluated = program.evaluation.rows
        self._batch_size = program.training.rows
        self._per_epoch = len(checked.train) // (self._batch_size * self.order.accumulation)
        self.layout = Layout(_example(checked), device)
        self.first: State = self.layout.load(checked.first_state, fresh=self.order.first_step == 0)
        """The state that the order begins with."""
        self._recipe = Recipe(self.order)
        self._epoch, self._shuffled = -1, np.empty(0, np.int64)
        self._sides: Sides | None = None

    def with_program(self, program: Program) -> Computation:
        """The same order with a transformed graph, which must have the same held tensors and inputs. Fixed tensors,
        first state, layout and data are shared, and so are the sides from `taking`."""
        other = copy(self)
        other.checked = replace(self.checked, program=program)
        other._model = Model(program, self._fixed, self._device)
        return other

    def epoch_of(self, step: int) -> int:
        """The epoch (0-based) that `step` belongs to."""
        return step // self._per_epoch

    def optimizer(self, step: int) -> Optimizer:
        """The optimizer's values at `step`."""
        return self._recipe.at(step)

    @property
    def edged(self) -> bool:
        """Whether rounding may decide on which side of an edge a number falls: see `program.edges`."""
        return self._model.edged

    def sides(self, state: State, step: int, *, cautious: bool = False) -> bytes:
        """On which sides they fall here in `step` at `state`. Raises OrderAtFault. `cautious`: see `Watched`."""
        watched = Watched(cautious=cautious)
        self.attempt(state, step, watched)
        return watched.encoded()

    def taking(self, sides: bytes) -> Computation:
        """The same, but for numbers near an edge: they fall as they did elsewhere, in the one step that `sides` are of.
        Raises RemoteError."""
        other = copy(self)
        other._sides = Sides(sides)
        return other

    def sway(self, state: State, step: int) -> None:
        """Go through `step` as far as its loss, while somebody shakes the operands: of what `taking` was told, only
        numbers that this moves near their edge will fall as they did elsewhere. Raises OrderAtFault."""
        assert self._sides is not None, "nothing was told"
        edges, draws, written = self._sides.swayed(), Draws("step", self.order.seed, step), dict[str, Tensor]()
        for part in range(self.order.accumulation):
            try:
                written = {**self._model.meet({**state, **written}, self._batch(step, part), draws, edges)}
            except REFUSALS as error:
                raise at_fault(error, f"step {step}") from None

    def attempt(self, state: State, step: int, edges: Edges | None = None) -> Attempt:
        """Metrics and gradient of `step` at `state`, which needs no moments. Raises OrderAtFault."""
        count, draws = self.order.accumulation, Draws("step", self.order.seed, step)
        if edges is None and self._sides is not None:
            edges = self._sides.settled()
        metrics = [0.0] * len(self.metrics)
        total: dict[str, Tensor] = {}
        for part in range(count):
            batch = self._batch(step, part)
            try:
                outputs, found = self._model.attempt({**state, **total}, batch, draws, 1 / count, edges)
            except REFUSALS as error:
                raise at_fault(error, f"step {step}") from None
            metrics = [
                sum_ + float(outputs[name].detach()) / count for name, sum_ in zip(self.metrics, metrics, strict=True)
            ]
            total = {name: total[name] + one if part and name[0] == "g" else one for name, one in found.items()}
        if not math.isfinite(metrics[0]):
            raise OrderAtFault(f"the loss of step {step} is not finite: the learning rate may be too high")
        return Attempt(tuple(metrics), self._clipped(total))

    def gradient(self, state: State, step: int) -> State:
        """Gradients `g.*` of `step`, and buffers `b.*` after it. Raises OrderAtFault."""
        return self.attempt(state, step).tensors

    def _clipped(self, tensors: dict[str, Tensor]) -> State:
        """Shortened to the longest gradient that the order allows."""
        longest = self.order.clip_micro / MICRO
        if not longest:
            return tensors
        gradients = [value for name, value in tensors.items() if name[0] == "g"]
        length = math.hypot(*(float(torch.linalg.vector_norm(value, dtype=torch.float64)) for value in gradients))
        if not length > longest:
            return tensors
        return {name: value * (longest / length) if name[0] == "g" else value for name, value in tensors.items()}

    def _batch(self, step: int, part: int) -> dict[str, Tensor]:
        epoch, number = divmod(step, self._per_epoch)
        if epoch != self._epoch:
            self._epoch, self._shuffled = epoch, permutation(self.order.seed, epoch, len(self.checked.train))
        first = (number * self.order.accumulation + part) * self._batch_size
        chosen: NDArray[np.int64] = self._shuffled[first : first + self._batch_size]
        self.checked.train.need(chosen)
        return {name: take(column, chosen, self._device) for name, column in self.checked.train.columns.items()}

    def update(self, state: State, gradient: State, step: int, *, spend: bool = False) -> State:
        """The state after `step`, from the one before it and its gradient. Raises OrderAtFault. With `spend` the one
        before is none any more, whatever happens: a copy takes longer than the step."""
        parts = Part.WEIGHTS, Part.MOMENTS, Part.SQUARES
        if spend:
            whole = [self.layout.own(state, part) for part in parts]
        else:
            copies = [(part, self.layout.join(state, part).clone()) for part in parts]
            whole = [(flat, self.layout.split(part, flat)) for part, flat in copies]
        flat, tables = [one for one, _ in whole], [table for _, table in whole]
        weights, moments, squares = (list(table.values()) for table in tables)
        gradients = [gradient[f"g.{name}"].contiguous() for name in self._model.names]
        optimizer = self.optimizer(step)
        optimizer.update(weights, moments, squares, gradients)
        buffers = {name: gradient[name] for name in self.layout.names(Part.BUFFERS)}
        # First moments that are not finite show in the weights. These are finite where the squares are: Adam moves them
        # by some thousand rates at most, unless decay lets them grow.
        bounded = squares and optimizer.rate * optimizer.decay <= 1
        if not all(map(is_finite, (*flat[2 if bounded else 0 :: 2], *buffers.values()))):
            raise OrderAtFault(f"the state after step {step} is not finite: the learning rate may be too high")
        return buffers | tables[0] | tables[1] | tables[2]

    def deliver(self, state: State) -> bytes:
        """What was trained and written, as safetensors, by the names of the module's `state_dict`."""
        names = self.layout.names(Part.WEIGHTS) + self.layout.names(Part.BUFFERS)
        return write_tensors({name[2:]: array_of(state[name]) for name in names})

    @property
    def held_out(self) -> int:
        """Batches of one evaluation."""
        return 0 if self.checked.validation is None else len(self.checked.validation) // self._evaluated

    def look(self, state: State, number: int) -> list[float]:
        """The metrics of one held-out batch. Raises OrderAtFault."""
        assert self.checked.validation is not None, "nothing was held out"
        rows = slice(number * self._evaluated, (number + 1) * self._evaluated)
        columns = self.checked.validation.columns
        batch = {name: place(column[rows], self._device) for name, column in columns.items()}
        outputs = self.predict(state, batch, number)
        return [float(outputs[name]) for name in self.metrics]

    def evaluate(self, state: State) -> Generator[None, None, tuple[int, ...]]:
        """Held-out metrics, scale 10^6, the loss first; yields between batches. Means over whole batches: what is left
        over at the end is not counted. Empty without held-out data."""
        totals = [0.0] * len(self.metrics)
        for number in range(self.held_out):
            totals = list(map(operator.add, totals, self.look(state, number)))
            yield
        return tuple(to_micro(total / self.held_out) for total in totals) if self.held_out else ()

    def predict(self, state: State, batch: Mapping[str, Tensor], number: int) -> dict[str, Tensor]:
        """All outputs of the trained model for batch `number`. Raises OrderAtFault."""
        try:
            return self._model.evaluate(state, batch, Draws("evaluation", self.order.seed, number))
        except REFUSALS as error:
            raise at_fault(error, "the evaluation") from None


def _example(checked: CheckedOrder) -> dict[str, Tensor]:
    """A state without numbers, for names, types and shapes."""
    slots = "wm" if checked.order.optimizer == "sgd" else "wmv"
    found: dict[str, Tensor] = {}
    for held in checked.program.document.tensors:
        empty = torch.empty(held.shape, dtype=getattr(torch, held.dtype), device="meta")
        if held.kind == "trained":
            found |= {f"{slot}.{held.name}": empty for slot in slots}
        elif held.kind == "written":
            found[f"b.{held.name}"] = empty
    return found


def to_micro(value: float) -> int:
    """A metric with scale 10^6; what is not finite counts as the largest."""
    return max(-METRIC_MICRO_MAX, round(min(value * MICRO, METRIC_MICRO_MAX))) if value == value else METRIC_MICRO_MAX
