"""The fields of a job's stage, from which each view words its detail.

Job logs and run records store these facts, and each view writes its own text from them.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.causes import ID_SHOWN_CHARS
from ...protocol.problems import Problem

RESULT_ARRIVED = "the whole result has arrived"


@dataclass(frozen=True, slots=True, kw_only=True)
class StageFacts:
    """What a stage's detail says, as fields. Those that do not apply to the stage keep their defaults."""

    worker: str = ""
    done_units: int | None = None
    total_units: int = 0
    last_unit: int | None = None  # The unit after which the worker of a cancelled job stops.
    is_at_last_unit: bool = False  # That worker has got there, so a report of an earlier unit is outdated.
    is_total_a_limit: bool = False  # Inference may end before its last unit.
    approvals: int = 0  # The jurors who have signed a paid claim.
    is_accepted: bool = False  # The whole result has arrived and is paid.
    reason: str = ""  # Why the job has paused or ended early.
    fix: str = ""
    cause_codes: tuple[str, ...] = ()  # see `CauseCode`
    checkpoint_uri: str = ""  # The last paid checkpoint before a failover.
    blocker: str = ""  # The `BlockerCause` that begins with this stage.
    ended_by: str = ""  # Who can end that blocker.


def problem_facts(problem: Problem, done_units: int | None = None, total_units: int = 0) -> StageFacts:
    """Return the facts of a job that pauses or ends early."""
    return StageFacts(
        done_units=done_units,
        total_units=total_units,
        reason=problem.text,
        fix=problem.fix,
        cause_codes=problem.cause_codes,
    )


def stage_detail(stage: str, facts: StageFacts, unit_name: str = "units", *, shows_prices: bool = True) -> str:
    """Return the stage's detail for a view, or an empty string if the one that it was logged with applies."""
    if facts.is_accepted:
        return RESULT_ARRIVED
    if facts.worker and not shows_prices:
        worker = facts.worker[:ID_SHOWN_CHARS]
        return f"to {worker}" if stage == "awarded" else f"on {worker}"
    if facts.done_units is None:
        return facts.reason
    total = f"at most {facts.total_units}" if facts.is_total_a_limit else facts.total_units
    count = f"{facts.done_units} of {total} {unit_name}"
    match stage:
        case "claimed" | "checkpoint":
            return count
        case "carried" if facts.approvals:
            return f"{facts.approvals} juror{'s' * (facts.approvals > 1)} approved the claim: {count}"
        case "carried":
            return f"the claim was paid unverified: {count}" if shows_prices else count
        case "going on" if facts.checkpoint_uri:
            return f"{facts.done_units} {unit_name} are done and paid; the last checkpoint is {facts.checkpoint_uri}"
        case "going on":
            return f"{facts.done_units} {unit_name} are done and paid"
        case "paused":
            return f"{count} are done and paid: {facts.reason}"
    return f"{count} are done: {facts.reason}"
