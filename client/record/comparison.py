"""Finds out how the result of a job, or of a run on several nodes, compares with step 0.

A run on several nodes is compared with its start only if the buyer evaluates its rounds. Without a validation set, a
run is worse than its start only if the training loss has clearly risen.
"""

from __future__ import annotations

from ...protocol.limits.shared import MICRO
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.contract.start_comparison import StartComparison
from .curve_reader import CurveReader
from .entries import RunLink
from .store import RunRecord


def comparison_of(job_log: JobLog, record: RunRecord | None = None) -> StartComparison | None:
    """Return the comparison for a job that has ended.

    A job that is one round of one node says nothing about its run, whose comparison only `record` has.
    """
    if not job_log.ended or job_log.worked is None:
        return None
    link = "" if job_log.placed is None else job_log.placed.run
    if not link or RunLink.decode(link).round_index is None:
        return job_log.worked[1].metrics.start_comparison()
    losses = _validation_losses(record)
    if 0 not in losses or len(losses) < 2:
        return None
    return StartComparison.of_validation(losses[0], losses[max(losses)])


def validation_loss_of(job_log: JobLog, record: RunRecord | None = None) -> float | None:
    """Return the validation loss of a job's result, or its latest one. For a round, it is that of the whole run."""
    link = "" if job_log.placed is None else job_log.placed.run
    if link and RunLink.decode(link).round_index is not None:
        losses = _validation_losses(record)
        return losses[max(losses)] if losses else None
    if (end := job_log.reported_end) is not None:
        return None if end.validation_micro is None else end.validation_micro / MICRO
    if job_log.worked is None:
        return None
    metrics = job_log.worked[1].metrics
    loss_micro = metrics.validation_micro.get("loss")
    if job_log.ended and (paid_micro := metrics.result_micro.get("loss", metrics.paid_validation_micro)) is not None:
        loss_micro = paid_micro
    return None if loss_micro is None else loss_micro / MICRO


def _validation_losses(record: RunRecord | None) -> dict[int, float]:
    validations = {} if record is None else CurveReader(record).validations()
    return {step: metrics["loss"] for step, metrics in validations.items()}
