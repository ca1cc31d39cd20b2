"""Runs two eager steps of the user's code, as the reference that the captured graph must reproduce.

The second step reveals state left by the first, such as a counter, a hidden state or a buffer. This runs before any
tracing, so that bugs in the user's code are reported with PyTorch's ordinary error messages.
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
from .placeholders import NeedsWeights, has_values, stays_shapes_only
from .places import error_location, place, stack_lines
from .questions import AnswerRecorder, Answers
from .step import TrainingStep, program_name
from .untouched import mutable_tensors

SEED = 1
STEPS = 2


@dataclass(frozen=True, slots=True)
class ReferenceRun:
    """The results and side effects of running the user's code eagerly."""

    results: dict[str, Tensor]  # The outputs of the last step.
    gradients: dict[str, Tensor]  # The last step's gradients, for the parameters that have one.
    buffers: dict[str, Tensor]  # The final values of the buffers and frozen weights that were modified.
    functions: tuple[type, ...]  # custom `autograd.Function`s on the way to the loss
    answers: Answers


def run_reference(step: TrainingStep, batch: dict[str, Tensor]) -> ReferenceRun:
    """Train without an optimizer. Raises LocalError with the line at which the user's code fails."""
    torch.default_generator.manual_seed(SEED)
    before = _python_rng_state()
    buffers = {name: value.clone() for name, value in mutable_tensors(step).items()}
    functions: tuple[type, ...] = ()
    for _ in range(STEPS):
        with AnswerRecorder() as recorder:
            results = _run_forward(step, batch)
        loss = results["loss"]
        functions = tuple(dict.fromkeys(_custom_functions(loss)))
        _backward(step, loss, batch)
    _check_python_rng_unused(before, step, batch)
    return ReferenceRun(
        {name: value.detach().clone() for name, value in results.items()},
        {name: value.grad.to_dense() for name, value in step.trainable().items() if value.grad is not None},
        {
            program_name(name): value.detach().clone()
            for name, value in mutable_tensors(step).items()
            if name not in buffers or not torch.equal(value, buffers[name])
        },
        functions,
        recorder.answers,
    )


def run_on_shapes(step: TrainingStep, batch: dict[str, Tensor]) -> ReferenceRun:
    """Run one forward pass of a module whose frozen weights are fake tensors.

    Only the keys of the returned gradients are meaningful: they name the trained parameters. The graph cannot be
    checked numerically afterwards, so features that tracing is known to drop raise LocalError here.
    """
    before = _python_rng_state()
    try:
        with AnswerRecorder() as recorder:
            results = _run_forward(step, batch)
    except LocalError as error:
        if error.__cause__ is None:
            raise
        raise NeedsWeights(error.message, field=error.field, fix=error.fix) from error.__cause__
    loss = results["loss"]
    _check_gradient(loss)
    _check_python_rng_unused(before, step, batch)
    leaf_ids = {id(node.variable) for node in _autograd_nodes(loss) if hasattr(node, "variable")}
    trained = {name: value for name, value in step.trainable().items() if id(value) in leaf_ids}
    untraceable_features = [f"the custom backward of {function.__name__}" for function in _custom_functions(loss)]
    untraceable_features += [f"the gradient hook of {name}" for name, value in trained.items() if value._backward_hooks]
    untraceable_features += [
        f"the backward hook of {type(submodule).__name__}" for submodule in step.modules() if submodule._backward_hooks
    ]
    if untraceable_features and stays_shapes_only(step):
        fix = "remove it, or load the whole model and call cyxnode.link_to_hub"
        raise NeedsWeights(
            f"without the weights, capture cannot check that it keeps {untraceable_features[0]}", field="model", fix=fix
        )
    return ReferenceRun(results, {name: value.detach() for name, value in trained.items()}, {}, (), recorder.answers)


def _check_python_rng_unused(before: tuple[object, ...], step: TrainingStep, batch: dict[str, Tensor]) -> None:
    if _python_rng_state() != before:
        location = _locate_python_rng_use(lambda: _run_forward(step, batch)) or "loss"
        fix = "use torch.rand and related functions, or disable this in the module's settings"
        raise LocalError(
            "uses the random number generator of Python or numpy, which nodes cannot reproduce", field=location, fix=fix
        )


def evaluate(step: TrainingStep, batch: dict[str, Tensor]) -> tuple[dict[str, Tensor], Answers]:
    """Run one forward pass, and return its results and its recorded reads of tensor values. Raises LocalError."""
    torch.default_generator.manual_seed(SEED)
    with AnswerRecorder() as recorder:
        results = _run_forward(step, batch)
    return {name: value.detach().clone() for name, value in results.items()}, recorder.answers


def _run_forward(step: TrainingStep, batch: dict[str, Tensor]) -> dict[str, Tensor]:
    try:
        results = step.results({name: value.clone() for name, value in batch.items()})
    except LocalError:
        raise
    except Exception as error:
        raise user_code_error(error, step.module, batch) from error
    loss = results["loss"]
    if loss.dim() or loss.dtype != torch.float32:
        description = f"{str(loss.dtype).removeprefix('torch.')} of shape {list(loss.shape)}"
        raise LocalError(
            f"returns {description}, not a float32 scalar", field="loss", fix="return the mean over the batch"
        )
    if has_values(loss) and not math.isfinite(value := float(loss.detach())):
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
        raise user_code_error(error, step.module, batch) from error


def user_code_error(error: Exception, module: nn.Module, batch: Mapping[str, Tensor]) -> LocalError:
    """Convert an exception from the user's code into a LocalError with the source line and the batch's shapes."""
    if isinstance(error, GuardOnDataDependentSymNode):
        return data_dependent(error_location(error, module))
    message = f"{type(error).__name__}: {headline_of(error)}" if str(error).strip() else type(error).__name__
    shapes = ", ".join(f"{name} {list(value.shape)}" for name, value in batch.items())
    return LocalError(
        message, field=error_location(error, module), fix=shortened(f"correct the step: it gets {shapes}", 300)
    )


def _custom_functions(loss: Tensor) -> Iterator[type]:
    """Yield the custom `autograd.Function` classes in the loss's backward graph."""
    return (node._forward_cls for node in _autograd_nodes(loss) if isinstance(node, BackwardCFunction))  # type: ignore[attr-defined]


def _autograd_nodes(loss: Tensor) -> Iterator[Any]:
    seen: set[Any] = set()
    stack = [loss.grad_fn]
    while stack:
        node = stack.pop()
        if node is None or node in seen:
            continue
        seen.add(node)
        yield node
        stack.extend(before for before, _ in node.next_functions)


def _python_rng_state() -> tuple[object, ...]:
    """Return the states of Python's and NumPy's random generators, which a graph cannot capture."""
    numpy_state: Any = np.random.get_state()
    return random.getstate(), numpy_state[1].tobytes(), *numpy_state[2:]


def _locate_python_rng_use(run: Callable[[], object]) -> str:
    """Return the first source line in `run` that uses Python's or NumPy's random generator."""
    before = _python_rng_state()
    current: dict[FrameType, int] = {}
    locations: list[str] = []

    def on_trace_event(frame: FrameType, event: str, argument: Any) -> Any:
        if not locations and _python_rng_state() != before:
            locations.append(place([(frame.f_code.co_filename, current.get(frame, 0)), *stack_lines(frame.f_back)]))
        current[frame] = frame.f_lineno
        return None if locations else on_trace_event

    previous_tracer = sys.gettrace()
    sys.settrace(on_trace_event)
    try:
        run()
    finally:
        sys.settrace(previous_tracer)
    return locations[0] if locations else ""
