"""Captures a module for inference, as a graph from a batch to a single output."""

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
from .holding import TensorTable, check_materialized
from .placeholders import is_shapes_only
from .reference_run import evaluate
from .step import TrainingStep, program_name
from .substitution import traceable
from .tracing import trace
from .untouched import preserve_state

Use = Callable[[nn.Module, Mapping[str, Tensor]], Tensor]


def capture_model(module: nn.Module, x: Tensor, result: str) -> CapturedTraining:
    """Capture `module(x)` in eval mode, as the output named `result`. Raises LocalError with the user's line."""
    return capture_use(module, {"x": x}, lambda module, batch: module(batch["x"]), result)


def capture_use(
    module: nn.Module, batch: Mapping[str, Tensor], use: Use, result: str, precision: Precision | None = None
) -> CapturedTraining:
    """Capture `use(module, batch)` in eval mode, as the output named `result`. Raises LocalError."""
    check_materialized(module)
    batch = {name: value.cpu() for name, value in batch.items()}
    step = TrainingStep(
        module, lambda module, batch: {"loss": torch.zeros(()), result: use(module, batch)}, paired=False
    )
    with traceable(step), following_autocast(precision) as autocast, preserve_state(step) as restore:

        def reset() -> None:
            restore()
            module.eval()

        reset()
        watch = StateWatch(step)
        results, answers = evaluate(step, batch)
        watch.check(batch, reset)
        reset()
        traced = trace(step, batch, answers)
        restore()
        flat_graph, constants = fold(flatten(traced, batch, {result}))
        flat_graph, graph_tensors = decompose(flat_graph, {**traced.tensors, **constants}, batch, training=False)
        for name, place in flat_graph.written().items():
            message = f"writes to {program_name(name)}, but a model must not change during prediction"
            raise LocalError(message, field=place, fix="skip that write in eval()")
        table = TensorTable.of(step)
        name_map = table.add(graph_tensors, flat_graph.used())
        slots = {name: slot for slot, name in enumerate(table.tensors)}
        graph = encode(flat_graph, batch, {target: slots[name] for target, name in name_map.items()}, len(slots))
        document = ProgramDocument(
            version=1,
            torch=".".join(torch.__version__.split(".")[:2]),
            tensors=tuple(table.describe(set(), {})),
            evaluation=graph,
        )
        if not is_shapes_only(step):
            compare_evaluation(document, table.tensors, batch, results)
    document, precision = in_precision(document, autocast, evaluation=flat_graph)
    blob = encode_document(document)
    read_model(blob)
    return captured_of(step, blob, table.tensors, precision)
