"""Whether jurors could verify a bf16 order, found out on the buyer's machine before any money moves.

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

_RUNS = 10  # what the check costs, in plain steps
_CPU = torch.device("cpu")
_UNVERIFIABLE = "the job cannot be verified in bf16: jurors could not tell half of a batch from the whole batch"
_FIX = 'use precision="float32", with neither torch.autocast nor bf16 weights'


def check_training(checked: CheckedOrder) -> None:
    """Raises LocalError if half a batch would pass as the first step."""
    batch_flop = 3 * max(graph.operations for graph in checked.program.passes)
    if _RUNS * batch_flop * checked.order.accumulation > LOCAL_STEP_MAX_FLOP:
        return
    compute = Computation(checked, _CPU)
    if not _result(can_be_judged(compute, checked.order.first_step, compute.first, 0)):
        raise LocalError(_UNVERIFIABLE, field="precision", fix=_FIX)


def check_outputs(checked: CheckedPredictions) -> None:
    """The same for the first batch of predictions."""
    if _RUNS * checked.used.operations > LOCAL_STEP_MAX_FLOP:
        return
    compute = BatchPredictor(checked, _CPU)
    batch = checked.order.first_batch
    try:
        own = compute.outputs(batch)
    except OrderAtFault as fault:
        raise LocalError(str(fault), field="precision", fix=_FIX) from None
    if not _result(batch_can_be_judged(compute, batch, own, 0)):
        raise LocalError(_UNVERIFIABLE, field="precision", fix=_FIX)


def _result(check: Generator[None, None, bool]) -> bool:
    try:
        while True:
            next(check)
    except StopIteration as ended:
        return bool(ended.value)
