"""Verifies a prediction claim by recomputing the selected batches.

The delivered file holds all outputs and is checked against the claim's Merkle root, so the juror needs nothing else
from the worker.
"""

from __future__ import annotations

from dataclasses import replace

import torch

from ...protocol.envelope.cid import cid_of
from ...protocol.errors import RemoteError
from ...protocol.order import OUTPUTS, PredictOrder, decode_order
from ...protocol.ports.compute import ClaimStatus, Finding, Order
from ..data.examples import FetchChunks
from ..data.tensors import Array, write_tensors
from ..device.description import CPU
from ..steps.predictions import BatchPredictor
from ..training.case import ClaimUnderReview
from ..training.judge import Judging
from .juror import BatchJuror
from .work import load


def judge(
    order: Order, claim: ClaimUnderReview, fetch_chunks: FetchChunks | None = None, device: torch.device = CPU
) -> Judging:
    """Verify a claim and return the finding. `fetch_chunks` fetches data on demand; see `Examples`."""
    predictor = load(order, device, judging=True, fetch_chunks=fetch_chunks)
    predict_order = decode_order(order.encoded)
    assert isinstance(predict_order, PredictOrder)
    try:
        outputs = _read_claimed_outputs(predictor, predict_order, claim)
    except RemoteError as error:
        return Finding(ClaimStatus.INVALID, str(error))
    juror = BatchJuror(predictor, outputs)
    finding = yield from juror.judge(claim.drawn)
    if finding.status is not ClaimStatus.INVALID and claim.fault and not (yield from juror.fails(claim.units + 1)):
        return Finding(ClaimStatus.INVALID, "the next batch does not fail, and the order is not at fault")
    if finding.status is ClaimStatus.VALID and claim.drawn:
        return replace(
            finding, probe=predictor.probes(predict_order.first_batch + claim.drawn[0] - 1, [claim.probe_key])[0]
        )
    return finding


def _read_claimed_outputs(predictor: BatchPredictor, predict_order: PredictOrder, claim: ClaimUnderReview) -> Array:
    """Return the delivered outputs. Raises RemoteError if they do not match the claim."""
    checked = predictor.checked
    if not 1 <= claim.units <= predict_order.units - claim.fault:
        raise RemoteError(f"the order has fewer than {claim.units + claim.fault} units")
    outputs = checked.read(claim.delivered, predict_order.first_batch + claim.units)
    if checked.tree(outputs).root != claim.root:
        raise RemoteError("the delivered outputs do not match the claim")
    earlier_outputs = outputs[: predict_order.first_batch * checked.used.rows]
    if len(earlier_outputs) and cid_of(write_tensors({OUTPUTS: earlier_outputs})) != predict_order.first_outputs:
        raise RemoteError("the result does not start with the outputs of the earlier batches")
    return outputs
