"""Whether a program does what the user's code does: the one test that finds what tracing loses without a word.

A backward of one's own, a gradient that a hook changes, a branch on the number of the step: the graph looks right, and
is not. So it repeats the rehearsal with the same random numbers. Equal bits are the rule; what rounding alone tells
apart passes too, as where a library's own backward is the same derivative in other words.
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

_ROUNDING = 1e-3  # Relative. What is lost on the way is of the size of the gradient itself.
_NOTHING = 1e-6  # of the largest gradient: what may be rounding and nothing else
_BF16_COARSER = 200  # than both, where frozen weights make a step multiply in bf16


def compare_training(
    document: ProgramDocument, tensors: Mapping[str, Tensor], batch: Mapping[str, Tensor], rehearsal: ReferenceRun
) -> None:
    """Raises LocalError, with the reason as far as it can be known."""
    trained = document.names("trained")
    written = document.names("written")
    own = {**tensors} | {name: tensors[name].clone() for name in written}
    own |= {name: tensors[name].clone().requires_grad_() for name in trained}
    assert document.training is not None
    calls = GraphRunner(document, document.training, torch.device("cpu"))
    torch.default_generator.manual_seed(SEED)
    for _ in range(STEPS):
        with InIndexOrder():
            results = calls.run(own, {name: value.clone() for name, value in batch.items()}, None)
        gradients = torch.autograd.grad(results["loss"], [own[name] for name in trained], materialize_grads=True)
    found = {f"the gradient of {name}": value for name, value in zip(trained, gradients, strict=True)}
    apart = _apart(document, found, {f"the gradient of {name}": value for name, value in rehearsal.gradients.items()})
    unmoved = {name: tensors[name] for name in written}
    apart |= _apart(document, {name: own[name] for name in written}, unmoved | rehearsal.buffers)
    apart |= _apart(document, results, {name: rehearsal.results[name] for name in results})
    if apart:
        raise _explained(apart, rehearsal)


def compare_evaluation(
    document: ProgramDocument, tensors: Mapping[str, Tensor], batch: Mapping[str, Tensor], wanted: Mapping[str, Tensor]
) -> None:
    """Raises LocalError if the module in `eval()` gives other results."""
    own = {**tensors} | {name: tensors[name].clone() for name in document.names("written")}
    torch.default_generator.manual_seed(SEED)
    with torch.no_grad(), InIndexOrder():
        results = GraphRunner(document, document.evaluation, torch.device("cpu")).run(own, batch, None)
    if apart := _apart(document, results, {name: wanted[name] for name in results}):
        name, share = max(apart.items(), key=lambda item: item[1])
        message = f"gives a different {name} in eval() than its captured graph, by {share:.1%}"
        raise LocalError(message, field="module", fix="look for state that is neither a parameter nor a buffer")


def _apart(document: ProgramDocument, found: Mapping[str, Tensor], wanted: Mapping[str, Tensor]) -> dict[str, float]:
    """How far what was found is from what was wanted, relative, where rounding does not explain it."""
    sizes = {name: _norm(value) for name, value in wanted.items()}
    largest = max(sizes.values(), default=0.0)
    apart = {}
    coarser = _BF16_COARSER if "bfloat16" in product_types(document) else 1
    for name, size in sizes.items():
        if name not in found:
            apart[name] = 1.0
        elif not torch.equal(found[name], wanted[name]):
            distance = _norm(found[name].detach().double() - wanted[name].double())
            if not distance <= coarser * (_ROUNDING * size + _NOTHING * largest):
                apart[name] = distance / size if size else 1.0
    return apart


def _norm(value: Tensor) -> float:
    return float(torch.linalg.vector_norm(value.detach().double().nan_to_num()))


def _explained(apart: Mapping[str, float], rehearsal: ReferenceRun) -> LocalError:
    name, share = max(apart.items(), key=lambda item: item[1])
    if rehearsal.functions:
        function = rehearsal.functions[0]
        try:
            where = place([(inspect.getfile(function), inspect.getsourcelines(function)[1])])
        except (OSError, TypeError):
            where = "loss"
        message = f"{function.__name__} has a custom backward, but the captured graph keeps only the forward"
        return LocalError(message, field=where, fix="write f(x) as x + (f(x) - x).detach(), or with torch functions")
    message = f"{name} differs by {share:.1%} between the captured graph and your own code"
    return LocalError(message, field="module", fix="look for gradient hooks and remove them")
