"""Two steps of a user's own code, as it is: what a program has to do as well, or something was lost on the way.

Two, since the second shows what the first left behind: a counter, a hidden state, a buffer. Nothing is traced before
this went well, so whatever is wrong with the code itself is said in PyTorch's own words.
"""

from __future__ import annotations

import math
import random
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from types import FrameType
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.autograd.function import BackwardCFunction
from torch.fx.experimental.symbolic_shapes import GuardOnDataDependentSymNode

from ...protocol.causes import headline_of, shortened
from ...protocol.errors import LocalError
from .operator_hints import data_dependent
from .placeholders import NeedsWeights, has_numbers, stays_shapes_only
from .places import outwards, place, place_of
from .questions import AnswerRecorder, Answers
from .step import TrainingStep, program_name
from .untouched import written

SEED = 1
STEPS = 2


@dataclass(frozen=True, slots=True)
class ReferenceRun:
    """What the user's code did."""

    results: dict[str, Tensor]  # of the last step; so are the gradients
    gradients: dict[str, Tensor]  # by the names of the module's parameters; those without one are left out
    buffers: dict[str, Tensor]  # those that were written to, as they were afterwards, and frozen weights likewise
    functions: tuple[type, ...]  # custom `autograd.Function`s on the way to the loss
    answers: Answers


def run_reference(step: TrainingStep, batch: dict[str, Tensor]) -> ReferenceRun:
    """Train without an optimizer. Raises LocalError with the line at which the user's code fails."""
    torch.default_generator.manual_seed(SEED)
    before = _chance()
    buffers = {name: value.clone() for name, value in written(step).items()}
    functions: tuple[type, ...] = ()
    for _ in range(STEPS):
        with AnswerRecorder() as recorded:
            results = _attempt(step, batch)
        loss = results["loss"]
        functions = tuple(dict.fromkeys(_functions(loss)))
        _backward(step, loss, batch)
    _check_chance(before, step, batch)
    return ReferenceRun(
        {name: value.detach().clone() for name, value in results.items()},
        {name: value.grad.to_dense() for name, value in step.trainable().items() if value.grad is not None},
        {
            program_name(name): value.detach().clone()
            for name, value in written(step).items()
            if name not in buffers or not torch.equal(value, buffers[name])
        },
        functions,
        recorded.answers,
    )


def run_on_shapes(step: TrainingStep, batch: dict[str, Tensor]) -> ReferenceRun:
    """One forward pass of a module whose frozen weights are fake tensors. Its gradients only name what is trained.

    No numbers can show afterwards that the graph does the same, so whatever a trace is known to lose is refused here.
    Raises LocalError.
    """
    before = _chance()
    try:
        with AnswerRecorder() as recorded:
            results = _attempt(step, batch)
    except LocalError as error:
        if error.__cause__ is None:
            raise
        raise NeedsWeights(error.message, field=error.field, fix=error.fix) from error.__cause__
    loss = results["loss"]
    _check_gradient(loss)
    _check_chance(before, step, batch)
    reached = {id(node.variable) for node in _autograd_nodes(loss) if hasattr(node, "variable")}
    trained = {name: value for name, value in step.trainable().items() if id(value) in reached}
    lost = [f"the custom backward of {function.__name__}" for function in _functions(loss)]
    lost += [f"the gradient hook of {name}" for name, value in trained.items() if value._backward_hooks]
    lost += [f"the backward hook of {type(one).__name__}" for one in step.modules() if one._backward_hooks]
    if lost and stays_shapes_only(step):
        fix = "remove it, or load the whole model and call cyxnode.link_to_hub"
        raise NeedsWeights(f"without the weights, capture cannot check that it keeps {lost[0]}", field="model", fix=fix)
    return ReferenceRun(results, {name: value.detach() for name, value in trained.items()}, {}, (), recorded.answers)


def _check_chance(before: tuple[object, ...], step: TrainingStep, batch: dict[str, Tensor]) -> None:
    if _chance() != before:
        where = _line_of_chance(lambda: _attempt(step, batch)) or "loss"
        fix = "use torch.rand and related functions, or disable this in the module's settings"
        raise LocalError(
            "uses the random number generator of Python or numpy, which nodes cannot reproduce", field=where, fix=fix
        )


def evaluate(step: TrainingStep, batch: dict[str, Tensor]) -> tuple[dict[str, Tensor], Answers]:
    """The results of one pass whose gradient nobody asks for. Raises LocalError."""
    torch.default_generator.manual_seed(SEED)
    with AnswerRecorder() as recorded:
        results = _attempt(step, batch)
    return {name: value.detach().clone() for name, value in results.items()}, recorded.answers


def _attempt(step: TrainingStep, batch: dict[str, Tensor]) -> dict[str, Tensor]:
    try:
        results = step.results({name: value.clone() for name, value in batch.items()})
    except LocalError:
        raise
    except Exception as error:
        raise failed(error, step.module, batch) from error
    loss = results["loss"]
    if loss.dim() or loss.dtype != torch.float32:
        form = f"{str(loss.dtype).removeprefix('torch.')} of shape {list(loss.shape)}"
        raise LocalError(f"returns {form}, not a float32 scalar", field="loss", fix="return the mean over the batch")
    if has_numbers(loss) and not math.isfinite(value := float(loss.detach())):
        raise LocalError(f"is {value} for the first batch", field="loss", fix="look for a division by zero")
    return results


def _check_gradient(loss: Tensor) -> None:
    if not loss.requires_grad:
        fix = "let it depend on weights with requires_grad, outside of torch.no_grad"
        raise LocalError("has no gradient", field="loss", fix=fix)


def _backward(step: TrainingStep, loss: Tensor, batch: dict[str, Tensor]) -> None:
    _check_gradient(loss)
    for parameter in step.parameters():
        parameter.grad = None
    try:
        loss.backward()  # type: ignore[no-untyped-call]
    except Exception as error:
        raise failed(error, step.module, batch) from error


def failed(error: Exception, module: nn.Module, batch: Mapping[str, Tensor]) -> LocalError:
    """What the user's own code raised, at which line, and what it was given there."""
    if isinstance(error, GuardOnDataDependentSymNode):
        return data_dependent(place_of(error, module))
    message = f"{type(error).__name__}: {headline_of(error)}" if str(error).strip() else type(error).__name__
    given = ", ".join(f"{name} {list(value.shape)}" for name, value in batch.items())
    return LocalError(message, field=place_of(error, module), fix=shortened(f"correct the step: it gets {given}", 300))


def _functions(loss: Tensor) -> Iterator[type]:
    """The classes whose custom backward the loss's gradient goes through."""
    return (node._forward_cls for node in _autograd_nodes(loss) if isinstance(node, BackwardCFunction))  # type: ignore[attr-defined]


def _autograd_nodes(loss: Tensor) -> Iterator[Any]:
    seen: set[Any] = set()
    waiting = [loss.grad_fn]
    while waiting:
        node = waiting.pop()
        if node is None or node in seen:
            continue
        seen.add(node)
        yield node
        waiting.extend(before for before, _ in node.next_functions)


def _chance() -> tuple[object, ...]:
    """The states of the generators that no graph knows."""
    numpy_state: Any = np.random.get_state()
    return random.getstate(), numpy_state[1].tobytes(), *numpy_state[2:]


def _line_of_chance(run: Callable[[], object]) -> str:
    """The line of `run` that moved one of those generators first."""
    before = _chance()
    current: dict[FrameType, int] = {}
    found: list[str] = []

    def follow(frame: FrameType, event: str, argument: Any) -> Any:
        if not found and _chance() != before:
            found.append(place([(frame.f_code.co_filename, current.get(frame, 0)), *outwards(frame.f_back)]))
        current[frame] = frame.f_lineno
        return None if found else follow

    usual = sys.gettrace()
    sys.settrace(follow)
    try:
        run()
    finally:
        sys.settrace(usual)
    return found[0] if found else ""
