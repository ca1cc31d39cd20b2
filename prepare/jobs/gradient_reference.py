"""Chooses the reference for dead steps (`protocol/dead_steps.py`), so that no ordinary batch ends a job.

The first step alone is a poor reference where batches differ: a long text uses more rows of an embedding table than a
short one, and a batch of easy triplets has no gradient at all.
"""

from __future__ import annotations

import numpy as np
import torch
from msgspec import UNSET, UnsetType

from ...executor.device.gradients import active_mask, gradients_of
from ...executor.program.document import ProgramDocument
from ...executor.program.operations import references
from ...executor.steps.computation import Computation
from ...executor.steps.order import CheckedOrder
from ...protocol.errors import CyxError

_STEPS_SAMPLED = 8
_SAMPLE_MAX_FLOP = 10**10  # about a fifth of a second. Dense layers, which every batch uses, dominate larger steps.
_MODEL_MAX_BYTES = 256 * 1024**2
_HINGES = frozenset([
    "clamp", "clamp_min", "relu", "threshold", "maximum", "triplet_margin_loss", "margin_ranking_loss",
    "multi_margin_loss", "multilabel_margin_loss",
])  # fmt: skip
_KEEPING_ZERO = frozenset([
    "mean", "sum", "max", "amax", "add", "mul", "div", "pow", "square", "view", "reshape", "squeeze", "unsqueeze",
    "stack", "cat", "to", "_to_copy", "clone", "getitem",
])  # fmt: skip
"""Operators that combine hinges into a loss."""


def gradient_reference(checked: CheckedOrder) -> int | UnsetType:
    """Return the number of weights that every batch trains, or UNSET if the job's first step has to set it."""
    program = checked.program
    if has_margin_loss(program.document):
        return 0
    step_flop = 3 * max(graph.operations for graph in program.passes) * checked.order.accumulation
    is_small = program.bytes_of("trained", "written", "fixed") <= _MODEL_MAX_BYTES
    if checked.order.hub_files or not is_small or _STEPS_SAMPLED * step_flop > _SAMPLE_MAX_FLOP:
        return UNSET
    try:
        return _commonly_active(Computation(checked, torch.device("cpu")))
    except CyxError:  # The worker reports a failing step.
        return UNSET


def has_margin_loss(document: ProgramDocument) -> bool:
    """Return whether the trained weights reach the loss only through hinges, which are flat for an easy batch."""
    graph = document.training
    assert graph is not None
    # For each value: whether it has a gradient that no hinge switches off.
    is_open = [tensor.kind == "trained" for tensor in document.tensors] + [False] * len(graph.inputs)
    is_trained = list(is_open)
    for node in graph.nodes:
        operands = references([*node.args, *node.named.values()])
        operator = node.operation.partition(".")[0].rstrip("_")
        has_gradient = node.result is None or "float" in node.result.dtype
        is_trained.append(has_gradient and any(is_trained[operand] for operand in operands))
        if operator in _KEEPING_ZERO:
            is_open.append(has_gradient and any(is_open[operand] for operand in operands))
        else:
            is_open.append(is_trained[-1] and operator not in _HINGES)
    loss = graph.outputs["loss"]
    return is_trained[loss] and not is_open[loss]


def _commonly_active(computation: Computation) -> int | UnsetType:
    """Count the gradient entries that are active in each of some steps of the first epoch, at the first weights."""
    last_step = min(computation.order.steps, computation.batches.steps_per_epoch) - 1
    common = list[torch.Tensor]()
    for step in np.unique(np.linspace(0, last_step, _STEPS_SAMPLED, dtype=int)).tolist():
        result = computation.attempt(computation.first, step)
        if result.items is None or result.items:
            masks = map(active_mask, gradients_of(result.tensors))
            common = list(map(torch.logical_and, common, masks)) if common else list(masks)
    return sum(int(mask.sum()) for mask in common) if common else UNSET
