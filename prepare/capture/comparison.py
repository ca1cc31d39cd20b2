"""Checks that a captured graph computes the same results as the user's code.

Tracing silently drops custom backward functions, gradient hooks and branches on the step number. To detect this, the
graph repeats the reference run with the same random numbers. Results are usually bit-identical. Rounding differences
are accepted too, since a library's custom backward may compute the same derivative with another formula.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping

import torch
from torch import Tensor

from ...executor.program.calls import GraphRunner
from ...executor.program.document import ProgramDocument
from ...executor.program.precision import product_types
from ...protocol.errors import LocalError
from .index_order import InIndexOrder
from .places import place
from .reference_run import SEED, STEPS, ReferenceRun

_RELATIVE_TOLERANCE = 1e-3
"""The accepted relative error. A tracing fault causes an error about as large as the gradient itself."""
_NOISE_FLOOR = 1e-6
"""Errors below this fraction of the largest tensor norm count as rounding noise."""
_BF16_TOLERANCE_FACTOR = 200
"""The factor on both tolerances when frozen weights make a step multiply in bf16."""


def compare_training(
    document: ProgramDocument, tensors: Mapping[str, Tensor], batch: Mapping[str, Tensor], reference: ReferenceRun
) -> None:
    """Raise LocalError, with the likely cause, if the training graph disagrees with the reference run."""
    trained = document.names("trained")
    buffer_names = document.names("written")
    state = {**tensors} | {name: tensors[name].clone() for name in buffer_names}
    state |= {name: tensors[name].clone().requires_grad_() for name in trained}
    assert document.training is not None
    runner = GraphRunner(document, document.training, torch.device("cpu"))
    torch.default_generator.manual_seed(SEED)
    for _ in range(STEPS):
        with InIndexOrder():
            results = runner.run(state, {name: value.clone() for name, value in batch.items()}, None)
        gradients = torch.autograd.grad(results["loss"], [state[name] for name in trained], materialize_grads=True)
    actual = {f"the gradient of {name}": value for name, value in zip(trained, gradients, strict=True)}
    errors = _relative_errors(
        document, actual, {f"the gradient of {name}": value for name, value in reference.gradients.items()}
    )
    initial_buffers = {name: tensors[name] for name in buffer_names}
    errors |= _relative_errors(
        document, {name: state[name] for name in buffer_names}, initial_buffers | reference.buffers
    )
    errors |= _relative_errors(document, results, {name: reference.results[name] for name in results})
    if errors:
        raise _mismatch_error(errors, reference)


def compare_evaluation(
    document: ProgramDocument,
    tensors: Mapping[str, Tensor],
    batch: Mapping[str, Tensor],
    expected: Mapping[str, Tensor],
) -> None:
    """Raise LocalError if the evaluation graph disagrees with the module's results in `eval()` mode."""
    state = {**tensors} | {name: tensors[name].clone() for name in document.names("written")}
    torch.default_generator.manual_seed(SEED)
    with torch.no_grad(), InIndexOrder():
        results = GraphRunner(document, document.evaluation, torch.device("cpu")).run(state, batch, None)
    if errors := _relative_errors(document, results, {name: expected[name] for name in results}):
        name, relative_error = max(errors.items(), key=lambda item: item[1])
        message = f"gives a different {name} in eval() than its captured graph, by {relative_error:.1%}"
        raise LocalError(message, field="module", fix="look for state that is neither a parameter nor a buffer")


def _relative_errors(
    document: ProgramDocument, actual: Mapping[str, Tensor], expected: Mapping[str, Tensor]
) -> dict[str, float]:
    """Return the relative error of each tensor that differs by more than rounding can explain."""
    norms = {name: _norm(value) for name, value in expected.items()}
    largest = max(norms.values(), default=0.0)
    errors = {}
    tolerance_factor = _BF16_TOLERANCE_FACTOR if "bfloat16" in product_types(document) else 1
    for name, norm in norms.items():
        if name not in actual:
            errors[name] = 1.0
        elif not torch.equal(actual[name], expected[name]):
            distance = _norm(actual[name].detach().double() - expected[name].double())
            if not distance <= tolerance_factor * (_RELATIVE_TOLERANCE * norm + _NOISE_FLOOR * largest):
                errors[name] = distance / norm if norm else 1.0
    return errors


def _norm(value: Tensor) -> float:
    return float(torch.linalg.vector_norm(value.detach().double().nan_to_num()))


def _mismatch_error(errors: Mapping[str, float], reference: ReferenceRun) -> LocalError:
    name, relative_error = max(errors.items(), key=lambda item: item[1])
    if reference.functions:
        function = reference.functions[0]
        try:
            location = place([(inspect.getfile(function), inspect.getsourcelines(function)[1])])
        except (OSError, TypeError):
            location = "loss"
        message = f"{function.__name__} has a custom backward, but the captured graph keeps only the forward"
        return LocalError(message, field=location, fix="write f(x) as x + (f(x) - x).detach(), or with torch functions")
    message = f"{name} differs by {relative_error:.1%} between the captured graph and your own code"
    return LocalError(message, field="module", fix="look for gradient hooks and remove them")
