"""A juror at predictions: the delivered file against the claim, and the drawn batches computed once more.

All outputs are in the delivered file, which is held against the claim's root as a whole, so nothing has to be shown.
"""

from __future__ import annotations

from dataclasses import replace

import torch

from ...protocol.envelope.cid import cid_of
from ...protocol.errors import RemoteError
from ...protocol.order import PredictOrder, decode_order
from ...protocol.ports.compute import ClaimStatus, Finding, Order
from ..data.examples import Bring
from ..data.tensors import Array, write_tensors
from ..device.description import CPU
from ..steps.predictions import OUTPUTS, BatchPredictor
from ..training.case import ClaimUnderReview
from ..training.judge import Judging
from .juror import BatchJuror
from .work import load


def judge(order: Order, case: ClaimUnderReview, bring: Bring | None = None, device: torch.device = CPU) -> Judging:
    """Look at a claim until there is something to say. `bring`: see `Examples`."""
    predictions = load(order, device, judging=True, bring=bring)
    asked = decode_order(order.encoded)
    assert isinstance(asked, PredictOrder)
    try:
        outputs = _delivered(predictions, asked, case)
    except RemoteError as error:
        return Finding(ClaimStatus.INVALID, str(error))
    juror = BatchJuror(predictions, outputs)
    finding = yield from juror.judge(case.drawn)
    if finding.status is not ClaimStatus.INVALID and case.fault and not (yield from juror.fails(case.units + 1)):
        return Finding(ClaimStatus.INVALID, "the next batch does not fail, and the order is not at fault")
    if finding.status is ClaimStatus.VALID and case.drawn:
        return replace(finding, probe=predictions.probes(asked.first_batch + case.drawn[0] - 1, [case.probe_key])[0])
    return finding


def _delivered(predictions: BatchPredictor, asked: PredictOrder, case: ClaimUnderReview) -> Array:
    """All outputs, if they are what was claimed. Raises RemoteError."""
    checked = predictions.checked
    if not 1 <= case.units <= asked.units - case.fault:
        raise RemoteError(f"the order has fewer than {case.units + case.fault} units")
    outputs = checked.read(case.delivered, asked.first_batch + case.units)
    if checked.tree(outputs).root != case.root:
        raise RemoteError("the delivered outputs do not match the claim")
    before = outputs[: asked.first_batch * checked.used.rows]
    if len(before) and cid_of(write_tensors({OUTPUTS: before})) != asked.first_outputs:
        raise RemoteError("the result does not start with the outputs of the earlier batches")
    return outputs
