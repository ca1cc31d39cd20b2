"""Presents the jobs of a multi-node run as one training, with one sequence of events and one result."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from ...protocol.evidence.verification import combined_verification
from ...protocol.units import NodeId, parse_id
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.buyer.request import JobRequest, JobUpdate, Measured
from ..record.entries import VALIDATION_PREFIX
from ..requester.result import Result


class RoundEvents:
    """Translates the events of each round's first node into events of the whole run."""

    def __init__(self, rounds: int) -> None:
        self.steps_before = 0
        self._rounds = rounds
        self._round_index = 0
        self._round_steps = 0
        self._ms_before = 0.0
        self._last = Measured(0.0, 0, 0, {}, {}, 0.0, 0.0)

    def begin(self, round_index: int, steps: int) -> None:
        """Begin the next round, in which each node takes `steps` steps."""
        self.steps_before += self._round_steps
        self._round_index = round_index
        self._round_steps = steps
        self._ms_before = self._last.metrics.get("total_time_ms", self._ms_before)
        share = (round_index + 1) / self._rounds
        self._last = Measured(share, self.steps_before + steps, round_index, {}, {}, 0.0, 0.0)

    def translate(self, event: JobUpdate) -> JobUpdate | None:
        """Return the run's event for a job's event. The end of a job has none, because the run continues."""
        if not isinstance(event, Measured):
            return None if event.name in ("completed", "cancelled") else event
        metrics = {name: value for name, value in event.metrics.items() if not name.startswith(("final_", "best_"))}
        if "total_time_ms" in metrics:
            metrics["total_time_ms"] += self._ms_before
        self._last = replace(
            event,
            share=(self._round_index + event.share) / self._rounds,
            step=self.steps_before + event.step,
            epoch=self._round_index,
            metrics=metrics,
        )
        return self._last

    def end(self, validation: Mapping[str, float]) -> Measured:
        """Return the event that reports the validation metrics of the round's combined weights."""
        metrics = {VALIDATION_PREFIX + name: value for name, value in validation.items()}
        return replace(self._last, validation=validation, metrics={**self._last.metrics, **metrics})


def combined_result(jobs: Sequence[Result], weights: bytes, outcome: Outcome, reason: str) -> Result:
    """Return the result of a whole run under its last job's id. `reason` says why it ended early, if it did."""
    money = sum((job.money for job in jobs), Money())
    return Result(
        jobs[-1].job,
        outcome,
        reason,
        money.cost_micro_cyx,
        weights,
        (),
        jobs[-1].receipt,
        money=money,
        verification=combined_verification([job.verification for job in jobs], ended=True),
    )


def with_limits_left(request: JobRequest, lost_job: Result) -> JobRequest | None:
    """Return a share's request with the money that its lost job has left, or None if that has used up a limit."""
    terms = request.terms
    spent = lost_job.money.at_most_micro_cyx
    if spent is None:  # The chain's history no longer shows it.
        spent = max(terms.budget, terms.max_cost)
    if any(0 < limit <= spent for limit in (terms.budget, terms.max_cost)):
        return None
    return request.with_terms(budget=max(0, terms.budget - spent), max_cost=max(0, terms.max_cost - spent))


def without_failed_workers(request: JobRequest, earlier_jobs: Sequence[Result]) -> JobRequest:
    """Return a request that excludes the workers whose claims failed in earlier rounds."""
    claims = (claim for job in earlier_jobs for claim in job.verification.failed_claims)
    workers = frozenset(NodeId(parse_id(claim.worker, field="worker")) for claim in claims)
    return request.with_terms(sellers=replace(request.terms.sellers, failed=workers))
