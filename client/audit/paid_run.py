"""Reads what a finished training has ordered and delivered, from its receipt, its files and its run record."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from ...common.files import read_or_map
from ...executor.data.tensors import BadTensors, read_tensors
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError
from ...protocol.evidence.frozen import receipt5
from ...protocol.evidence.receipt import contract_receipts, open_receipt, verify_receipt
from ...protocol.limits.shared import MICRO
from ...protocol.loss_curve import sampled_losses
from ...protocol.messages.deal import ClaimFile
from ...protocol.order import TrainOrder, decode_order
from ...protocol.units import NodeId, parse_id
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.contract.instalments import read_claim
from ..record.entries import RunLink
from ..record.store import RunRecord
from ..requester.attaching import as_delivered
from ..requester.job_index import JobIndex
from ..requester.result import Result, read_result
from ..requester.saved_checkpoints import read_index
from .comparison import Points, RunOutput, Tensors

_RESUBMIT = "submit the training again, and audit that job"


@dataclass(frozen=True, slots=True)
class PaidRun:
    """A training that has ended with weights. `order` is that of its first contract, and `claims` are those of all."""

    job_log: JobLog
    record: RunRecord | None
    result: Result
    order: TrainOrder
    claims: tuple[ClaimFile, ...]
    workers: frozenset[NodeId]  # all that have claimed a step, paid or not

    @property
    def name(self) -> str:
        return self.job_log.name

    @property
    def steps(self) -> int:
        """The number of steps that were done, which is below the order's after an early stop."""
        return sum(claim.units for claim in self.claims)

    @property
    def files(self) -> dict[str, str]:
        """The paths of the run's files by kind. Only its record knows an adapter's folder."""
        return {**({} if self.record is None else self.record.files()), **self.result.files}

    def output(self) -> RunOutput:
        """Return the weights and losses. Raises LocalError for a changed file, which is not its worker's fault."""
        result = self.result
        result_path = Path(result.files["weights"])
        paths = {**result.checkpoints, result.best_step or self.steps: result_path}
        fix = f"restore it, or fetch it again with cyxnode job result {self.name}"
        if self.steps not in paths:
            raise LocalError(f"the checkpoint of its last step, {self.steps}, is gone", field="job_id", fix=fix)
        uris = {self.steps: f"ipfs://{self.claims[-1].result}"}
        if result.best_step:
            uris.setdefault(result.best_step, str(read_index(result_path.parent, self.name).best["uri"]))
        blobs = {step: as_delivered(read_or_map(path)) for step, path in paths.items()}
        for step, uri in uris.items():
            if f"ipfs://{cid_of(blobs[step])}" != uri:
                raise LocalError(f"{paths[step]} has changed since it was delivered", field="job_id", fix=fix)
        return RunOutput({step: _tensors(blob) for step, blob in blobs.items()}, self._curves())

    def _curves(self) -> dict[str, Points]:
        """Return both the losses that the buyer was shown and those in the claims, since either may be false."""
        curves: dict[str, list[tuple[int, float]]] = {"loss": [], "validation_loss": []}
        for name, curve in ({} if self.record is None else self.record.curves()).items():
            if name in curves:
                curves[name] += zip(curve.steps, curve.values, strict=True)
        first_step = 0
        for claim in self.claims:
            curves["loss"] += sampled_losses(first_step, claim.units, claim.losses)
            curves["validation_loss"] += [(row[0], row[1] / MICRO) for row in claim.evaluations]
            first_step += claim.units
        return {name: [point for point in points if point[0] <= first_step] for name, points in curves.items()}


def read_paid_run(job_index: JobIndex, job_log: JobLog) -> PaidRun:
    """Read a finished training. Raises LocalError for a job that cannot be rerun."""
    _check_is_one_training(job_log)
    fetch = f"cyxnode job result {job_log.name}"
    if not job_log.ended:
        raise LocalError("has not ended, or its result is not fetched yet", field="job_id", fix=fetch)
    result = read_result(job_log, job_index.results(job_log), exact=False)
    if result.weights is None or result.receipt is None:
        message = f"is {result.view.label}, and this machine lacks its weights or its receipt"
        raise LocalError(message, field="job_id", fix=fetch)
    receipt = dict(result.receipt)
    verify_receipt(receipt)
    contracts = [open_receipt(contract) for contract in contract_receipts(receipt)]
    claims = list[ClaimFile]()
    for contract in contracts:
        if not isinstance(contract, receipt5.Settled):
            raise LocalError("was bought before release 0.4.0", field="job_id", fix=_RESUBMIT)
        claims += [read_claim(instalment.evidence.file) for instalment in contract.instalments]
    order = decode_order(contracts[0].evidence.order)
    if not isinstance(order, TrainOrder) or order.first_step:
        raise LocalError("its receipt does not cover it from the first step", field="job_id", fix=_RESUBMIT)
    workers = [contract.award.worker for contract in contracts]
    workers += [parse_id(claim.worker, field="worker") for claim in result.verification.failed_claims]
    return PaidRun(job_log, job_index.record(job_log), result, order, tuple(claims), frozenset(map(NodeId, workers)))


def _check_is_one_training(job_log: JobLog) -> None:
    submission = job_log.placed
    if submission is None or job_log.archived is not None:
        raise LocalError("the journal does not have its order", field="job_id", fix=_RESUBMIT)
    if submission.kind != "train":
        fix = "submit it again with another --node, and compare the results"
        raise LocalError("is not a training job, so it has no steps to compare", field="job_id", fix=fix)
    if submission.run and RunLink.decode(submission.run).round_index is not None:
        fix = "train without --nodes if you need an audit"
        raise LocalError("is part of a run on several nodes, which cannot be rerun", field="job_id", fix=fix)


def _tensors(blob: bytes | memoryview) -> Tensors:
    """Return a result's tensors. A worker without a jury may have delivered garbage, which matches no rerun."""
    try:
        return read_tensors(blob)
    except BadTensors:
        return {}
