"""A module that is only used, as a program from a batch to one result."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import torch
from torch import Tensor, nn

from ...executor.program.check import read_model
from ...executor.program.document import ProgramDocument, encode_document
from ...protocol.errors import LocalError
from ...protocol.units import Precision
from .autocast import following_autocast
from .capture import CapturedTraining, captured_of
from .carried_state import StateWatch
from .casting import in_precision
from .comparison import compare_evaluation
from .decomposing import decompose
from .encoding import encode
from .flattening import flatten
from .folding import fold
from .holding import Holding, check_here
from .placeholders import is_shapes_only
from .reference_run import evaluate
from .step import TrainingStep, program_name
from .substitution import traceable
from .tracing import trace
from .untouched import untouched

Use = Callable[[nn.Module, Mapping[str, Tensor]], Tensor]


def capture_model(module: nn.Module, x: Tensor, result: str) -> CapturedTraining:
    """What `module` makes of `x` in `eval()`, called `result`. Raises LocalError with the user's line."""
    return capture_use(module, {"x": x}, lambda module, batch: module(batch["x"]), result)


def capture_use(
    module: nn.Module, batch: Mapping[str, Tensor], use: Use, result: str, precision: Precision | None = None
) -> CapturedTraining:
    """What `use` makes of a batch and `module` in `eval()`. Raises the same."""
    check_here(module)
    batch = {name: value.cpu() for name, value in batch.items()}
    step = TrainingStep(
        module, lambda module, batch: {"loss": torch.zeros(()), result: use(module, batch)}, paired=False
    )
    with traceable(step), following_autocast(precision) as autocast, untouched(step) as restore:

        def begin() -> None:
            restore()
            module.eval()

        begin()
        watch = StateWatch(step)
        results, answers = evaluate(step, batch)
        watch.check(batch, begin)
        begin()
        traced = trace(step, batch, answers)
        restore()
        flat, made = fold(flatten(traced, batch, {result}))
        flat, held = decompose(flat, {**traced.held, **made}, batch, training=False)
        for name, place in flat.written().items():
            message = f"writes to {program_name(name)}, but a model must not change during prediction"
            raise LocalError(message, field=place, fix="skip that write in eval()")
        holding = Holding.of(step)
        own = holding.add(held, flat.used())
        slots = {name: slot for slot, name in enumerate(holding.tensors)}
        graph = encode(flat, batch, {target: slots[name] for target, name in own.items()}, len(slots))
        document = ProgramDocument(
            version=1,
            torch=".".join(torch.__version__.split(".")[:2]),
            tensors=tuple(holding.listed(set(), {})),
            evaluation=graph,
        )
        if not is_shapes_only(step):
            compare_evaluation(document, holding.tensors, batch, results)
    document, precision = in_precision(document, autocast, evaluation=flat)
    blob = encode_document(document)
    read_model(blob)
    return captured_of(step, blob, holding.tensors, precision)
