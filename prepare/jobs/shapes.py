"""Reduces the shapes of a job's batches by padding, if that leaves the loss and the gradient unchanged.

Batches with more than six shapes are padded on the right to at most six. If that padding changes the loss or the
gradient by more than 0.1 % (10 % with bf16 weights), the batches keep their shapes, of which a job can have 256.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from torch import nn

from ...executor.data.columns import Columns
from ...executor.data.plan import BatchPlan, BatchShape
from ...executor.data.tensors import Array
from ...executor.limits import SHAPES_MAX
from ...protocol.errors import LocalError
from ..capture.equivalence import train_alike
from ..capture.placeholders import is_shapes_only
from ..readers.padding import PADDED_SHAPES, enclosing_shape, fill_padding, padded_shapes, size_of
from .class_loss import Step
from .fitting import tensors_of
from .recipe import warn


def with_few_shapes(model: nn.Module, step: Step, columns: Columns, plan: BatchPlan) -> tuple[BatchPlan, list[str]]:
    """Return the plan to train with, and notes for the user. Raises LocalError if too many shapes remain."""
    count = len(plan.shapes)
    if count <= PADDED_SHAPES:
        return plan, []
    shapes = padded_shapes(plan)
    if len(set(shapes)) == count:
        obstacle = "they differ in their numbers of examples"
    else:
        fill_padding(columns, plan)
        obstacle = _obstacle_to_padding(model, step, columns, plan, shapes)
    if obstacle:
        note = f"batches keep their {count} shapes, each of which is traced, since {obstacle}"
    else:
        padded_plan = plan.with_shapes(shapes)
        growth = _total_size(padded_plan) / _total_size(plan) - 1
        plan = padded_plan
        note = f"batches of {count} shapes are padded to {len(plan.shapes)}, which adds {growth:.0%} to their size"
    if len(plan.shapes) > SHAPES_MAX:
        fix = "let collate_fn pad to a multiple of 16 or more (pad_to_multiple_of), and give drop_last=True"
        raise LocalError(f"{note}; a training job can have at most {SHAPES_MAX}", field="data", fix=fix)
    return plan, [note]


def check_padded_validation(model: nn.Module, step: Step, columns: Columns, plan: BatchPlan, *, decides: bool) -> None:
    """Raise LocalError if the loss of the planned validation batches changes when nodes pad all of them to one shape.

    Without the model's weights that is unknown, and only a warning unless the loss `decides` which ones are returned.
    """
    widest = enclosing_shape(plan.shapes)
    shapes = tuple(tuple((shape[0][0], *column[1:]) for column in widest) for shape in plan.shapes)
    if shapes != plan.shapes and (obstacle := _obstacle_to_padding(model, step, columns, plan, shapes)):
        problem = f"validation examples are padded to the longest one, although {obstacle}"
        if decides or not is_shapes_only(model):
            raise LocalError(problem, field="eval_dataset", fix="let the collator pad all examples to one length")
        warn(problem)


def _obstacle_to_padding(
    model: nn.Module, step: Step, columns: Columns, plan: BatchPlan, shapes: Sequence[BatchShape]
) -> str:
    """Return why the batches cannot be padded to `shapes`, or "". Batches are tried until each column has grown."""
    if is_shapes_only(model):
        is_checked = getattr(step, "ignores_padding", False)  # A Trainer's loss is checked on a reduced copy.
        return "" if is_checked else "padding cannot be checked without the model's weights"
    padded_plan = replace(plan, shapes=tuple(shapes))
    growth = _column_sizes(shapes) - _column_sizes(plan.shapes)
    unchecked = growth.any(0)
    entries = plan.first_of_each_shape()
    while unchecked.any():
        number = growth[:, unchecked].sum(1).argmax()
        unchecked &= growth[number] == 0
        batch = tensors_of(plan.batch(columns, entries[number]), slice(None))
        padded_batch = tensors_of(padded_plan.batch(columns, entries[number]), slice(None))
        try:
            if not train_alike(model, (step, batch), (step, padded_batch)):
                return "padding changes the loss or its gradient"
        except Exception:  # If the step also fails without padding, capture reports the error with its line.
            return "the step fails on a padded batch"
    return ""


def _column_sizes(shapes: Sequence[BatchShape]) -> Array:
    return np.array([[math.prod(column) for column in shape] for shape in shapes])


def _total_size(plan: BatchPlan) -> int:
    return int(np.array([size_of(shape) for shape in plan.shapes])[plan.entries[..., 0]].sum())
