"""Checks on the buyer's machine, before payment, that jurors will be able to verify a bf16 order.

Workers make the same check in their trial, which also covers models that the buyer cannot run, and large steps.
"""

from __future__ import annotations

from collections.abc import Generator

import torch

from ...executor.judging.outputs import batch_can_be_judged
from ...executor.judging.rule import can_be_judged
from ...executor.steps.computation import Computation
from ...executor.steps.order import CheckedOrder
from ...executor.steps.predictions import BatchPredictor, CheckedPredictions
from ...protocol.errors import LocalError, OrderAtFault
from ..limits import LOCAL_STEP_MAX_FLOP

_CHECK_COST_STEPS = 10  # The cost of the check, in ordinary steps.
_CPU = torch.device("cpu")
_UNVERIFIABLE = "the job cannot be verified in bf16: jurors could not tell half of a batch from the whole batch"
_FIX = 'use precision="float32", with neither torch.autocast nor bf16 weights'


def check_training(checked_order: CheckedOrder) -> None:
    """Raise LocalError if a first step computed on half the batch would pass verification."""
    batch_flop = 3 * max(graph.operations for graph in checked_order.program.passes)
    if _CHECK_COST_STEPS * batch_flop * checked_order.order.accumulation > LOCAL_STEP_MAX_FLOP:
        return
    compute = Computation(checked_order, _CPU)
    if not _run_to_end(can_be_judged(compute, checked_order.order.first_step, compute.first, 0)):
        raise LocalError(_UNVERIFIABLE, field="precision", fix=_FIX)


def check_outputs(checked_order: CheckedPredictions) -> None:
    """Raise LocalError if jurors could not verify the first batch of predictions."""
    if _CHECK_COST_STEPS * checked_order.used.operations > LOCAL_STEP_MAX_FLOP:
        return
    compute = BatchPredictor(checked_order, _CPU)
    batch = checked_order.order.first_batch
    try:
        outputs = compute.outputs(batch)
    except OrderAtFault as fault:
        raise LocalError(str(fault), field="precision", fix=_FIX) from None
    if not _run_to_end(batch_can_be_judged(compute, batch, outputs, 0)):
        raise LocalError(_UNVERIFIABLE, field="precision", fix=_FIX)


def _run_to_end(check: Generator[None, None, bool]) -> bool:
    try:
        while True:
            next(check)
    except StopIteration as stop:
        return bool(stop.value)
