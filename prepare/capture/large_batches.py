"""Captures a step that is meant for a GPU without computing it on the buyer's CPU.

An ordinary capture runs the first batch about six times, to compare the graph with the user's code. For a large batch,
that comparison uses a few of its rows, and the whole batch is traced from its shapes alone.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import msgspec
from torch import Tensor, nn

from ...executor.program.document import decode_document, encode_document
from ...protocol.errors import LocalError
from ...protocol.units import Precision
from ..limits import LOCAL_STEP_MAX_FLOP
from .autocast import following_autocast
from .capture import CapturedTraining, begin_training, capture
from .placeholders import is_shapes_only
from .reference_run import evaluate
from .step import Loss, TrainingStep
from .substitution import fake_batch, traceable
from .untouched import preserve_state

_ROWS_MIN = 2  # Batch normalization cannot train on a single row.


def capture_cheaply(
    module: nn.Module,
    loss: Loss,
    batch: Mapping[str, Tensor],
    *,
    needs_comparison: bool = True,
    validation: Mapping[str, Tensor] | None = None,
    other_shapes: Sequence[Mapping[str, Tensor]] = (),
    **options: Any,
) -> CapturedTraining:
    """Call `capture` with `options`, computing only a few rows of a large batch. Raises LocalError.

    Without `needs_comparison`, no row of a large batch is computed. Code that runs neither on fewer rows nor on shapes
    gets an ordinary capture, which also reports its errors.
    """
    all_options = {**options, "validation": validation, "other_shapes": other_shapes}
    largest = max(batch, validation or batch, *other_shapes, key=_element_count)
    with suppress(LocalError):
        if (rows := _affordable_rows(module, loss, largest, options.get("precision"))) is not None:
            captured = capture(module, loss, batch, on_shapes=True, **all_options)
            if not needs_comparison:
                return captured
            sample = capture(module, loss, {name: column[:rows] for name, column in batch.items()}, **options)
            zero_gradients = decode_document(sample.document).still
            document = msgspec.structs.replace(decode_document(captured.document), still=zero_gradients)
            return replace(captured, document=encode_document(document))
    return capture(module, loss, batch, **all_options)


def _affordable_rows(
    module: nn.Module, loss: Loss, batch: Mapping[str, Tensor], precision: Precision | None
) -> int | None:
    """Return how many rows of the batch this machine should compute, or None if the whole batch costs little."""
    step = TrainingStep(module, loss, paired=False)
    weights = sum(parameter.numel() for parameter in step.parameters())
    # Counting FLOPs costs a forward pass, so skip it if even every weight times every input would be cheap.
    if is_shapes_only(step) or 6 * weights * _element_count(batch) <= LOCAL_STEP_MAX_FLOP:
        return None
    from torch.utils.flop_counter import FlopCounterMode

    with (
        traceable(step),
        following_autocast(precision),
        preserve_state(step),
        FlopCounterMode(display=False) as counter,
    ):
        begin_training(module)
        evaluate(step, fake_batch(batch))
    step_flop: int = 3 * counter.get_total_flops()
    if step_flop <= LOCAL_STEP_MAX_FLOP:
        return None
    return max(_ROWS_MIN, len(next(iter(batch.values()))) * LOCAL_STEP_MAX_FLOP // step_flop)


def _element_count(batch: Mapping[str, Tensor]) -> int:
    return max(column.numel() for column in batch.values())
