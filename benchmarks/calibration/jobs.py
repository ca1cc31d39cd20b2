"""One calibration job: its orders, the states of a real training, and what the rule says about candidates."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import torch
from torch import Tensor

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.judging.finding import StepFinding
from cyxnode.executor.judging.outputs import judge_batch
from cyxnode.executor.judging.port import State
from cyxnode.executor.judging.rule import judge_step
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.predictions import BatchPredictor, check_predictions
from cyxnode.frontend.capture.capture import capture
from cyxnode.frontend.jobs.order import Recipe, order_of
from cyxnode.frontend.jobs.predictions import model_inputs, prediction_request
from cyxnode.protocol.units import Precision
from cyxnode.scheduler.buyer.terms import JobTerms

from .families import EXAMPLES, FAMILIES, add_loss_weights, weighted_loss
from .workers import QUANTIZED, SWITCHED

CPU = torch.device("cpu")


@dataclass(frozen=True, slots=True)
class Plan:
    family: str
    width: int
    recipe: Recipe
    steps: tuple[int, ...]  # that are judged, in order; the training ends with the last one
    batches: int  # of predictions with the trained weights that are judged


class Job:
    """Captures the plan's model, and trains it."""

    def __init__(self, plan: Plan, precision: Precision = "bf16") -> None:
        family = FAMILIES[plan.family]
        self.plan = plan
        torch.manual_seed(plan.recipe.seed)
        self._module = family.make(plan.width)
        data = family.data()
        batch = {name: column[: family.batch_size] for name, column in data.items()}
        add_loss_weights(self._module, batch)
        self._captured = capture(self._module, weighted_loss, batch, precision=precision)
        self._data = Columns({name: one.numpy() for name, one in data.items()})
        self._rows = family.batch_size
        self._recipe = replace(plan.recipe, epochs=1 + plan.steps[-1] * family.batch_size // EXAMPLES)
        self.order, self.blobs = order_of(self._captured, self._data, None, self._recipe)
        self.compute = Computation(check_order(self.order, self.blobs), CPU)
        self._switched = dict(self._switched_computations())
        self.states: dict[int, State] = {}
        state = self.compute.first
        for step in range(plan.steps[-1] + 1):
            if step in plan.steps:
                self.states[step] = state
            state = self.compute.update(state, self.compute.gradient(state, step), step)
        self._module.load_state_dict({name[2:]: one for name, one in state.items() if name[0] in "wb"}, strict=False)

    def at_rate(self, learning_rate: float) -> Computation:
        """The same job with another learning rate."""
        recipe = replace(self._recipe, learning_rate=learning_rate)
        return Computation(check_order(*order_of(self._captured, self._data, None, recipe)), CPU)

    def _switched_computations(self) -> Iterator[tuple[str, Computation]]:
        for name, change in SWITCHED.items():
            tensors = {key: value.clone() for key, value in self._captured.tensors.items()}
            if change(tensors):
                order, blobs = order_of(replace(self._captured, tensors=tensors), self._data, None, self._recipe)
                yield name, Computation(check_order(order, blobs), CPU)

    def cheated_gradients(self, step: int) -> Iterator[tuple[str, State]]:
        """Where a cheat could get the buffers right, it does."""
        state = self.states[step]
        honest = self.compute.gradient(state, step)
        buffers = {name: one for name, one in honest.items() if name[0] == "b"}
        for name, compute in self._switched.items():
            yield name, {**compute.gradient(state, step), **buffers}
        for name, kernel in QUANTIZED.items():
            with kernel():
                gradient = self.compute.gradient(state, step)
            yield name, gradient
        yield "the gradient of another batch", {**self.compute.gradient(state, abs(step - 1)), **buffers}
        names = [name for name in honest if name[0] == "g"]
        early = {name: torch.zeros_like(honest[name]) for name in names[: len(names) // 2]}
        yield "no backward pass through the first half", {**honest, **early}

    def step_judge(self, step: int) -> Callable[[State], StepFinding]:
        """Judges workers' gradients of one step, as one juror."""
        before = self.states[step]
        juror = Remembering(self.compute, "gradient")
        own = self.compute.gradient(before, step)

        def judge(gradient: State) -> StepFinding:
            after = {**gradient, **self.compute.update(before, gradient, step)}
            return result_of(judge_step(juror.anew(), step, before, after, own, 1_000 * step, None))

        return judge

    def predictions(self, *, skipping: bool = False) -> tuple[Any, Any]:
        """An order for the trained model's scores, and its blobs."""
        examples = Columns({"x": self._data["x"][: self.plan.batches * self._rows]}, as_tuple=True)
        self._module.gate.fill_(not skipping)
        wish = prediction_request(self._module, model_inputs(self._module, examples), self._rows, JobTerms(), "bf16")
        return wish.order, {cid: bytes(blob) for cid, blob in wish.blobs.items()}


def load_predictions(order: Any, blobs: Any) -> BatchPredictor:
    return BatchPredictor(check_predictions(order, blobs), CPU)


def cheated_outputs(honest: BatchPredictor, skipping: BatchPredictor, batch: int) -> Iterator[tuple[str, Tensor]]:
    outputs = honest.outputs(batch)
    kept = 3 * len(outputs) // 4
    yield "a quarter of the batch left out", torch.cat([outputs[:kept], outputs[: len(outputs) - kept]])
    yield "a block skipped", skipping.outputs(batch)
    for name, kernel in QUANTIZED.items():
        with kernel():
            found = honest.outputs(batch)
        yield name, found


def batch_judge(compute: BatchPredictor, batch: int) -> Callable[[Tensor], StepFinding]:
    """Judges workers' outputs of one batch, as one juror."""
    juror = Remembering(compute, "outputs")
    own = compute.outputs(batch)
    return lambda shown: result_of(judge_batch(juror.anew(), batch, shown, own, 1_000 * batch))


class Remembering:
    """Saves time: with one seed, the rule asks for the same results in the same order, whatever it judges."""

    def __init__(self, compute: Any, method: str) -> None:
        self._compute = compute
        self._method = method
        self._asked = 0
        self._results: list[Any] = []
        self._variants: dict[str, Remembering] = {}

    def anew(self) -> Remembering:
        self._asked = 0
        return self

    def variant(self, name: str) -> Remembering:
        if name not in self._variants:
            self._variants[name] = Remembering(self._compute.variant(name), self._method)
        return self._variants[name].anew()

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._compute, name)
        return partial(self._next, found) if name == self._method else found

    def _next(self, compute: Callable[..., Any], *args: Any) -> Any:
        if self._asked == len(self._results):
            self._results.append(compute(*args))
        self._asked += 1
        return self._results[self._asked - 1]


def result_of(work: Generator[Any, Any, Any]) -> Any:
    try:
        while True:
            next(work)
    except StopIteration as ended:
        return ended.value


def outcome_of(finding: StepFinding) -> str:
    if finding.unclear:
        return "not judged"
    return "slashed" if finding.false else "grey" if finding.inconclusive else "passed"
