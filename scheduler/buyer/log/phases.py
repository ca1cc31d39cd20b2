"""The phases of a job in its buyer's log, the stages that cause transitions between them, and a job's outcomes."""

from __future__ import annotations

from enum import Enum, StrEnum


class JobPhase(Enum):
    DRAFT = "draft"
    ANNOUNCED = "queued"  # It waits for a bid. A job in a provider's queue is RUNNING, since it has a contract.
    AWARDED = "awarded"
    RUNNING = "running"
    CLAIMED = "claimed"
    CARRIED = "carried"  # a claim is approved and paid
    OBJECTED = "objected"  # only in the logs of releases before 0.4.0
    SETTLED = "settled"
    UNSOLD = "unsold"
    FAILED = "failed"
    CANCELLED = "cancelled"


#   no provider starts it ─▶ unsold
#   a worker computes it  ─┬▶ completed       all that was ordered
#                          ├▶ stopped early   by `patience`, as ordered
#                          ├▶ cancelled       by its buyer
#                          └▶ failed          The work until then may have been delivered.
class Outcome(StrEnum):
    """How a job has ended. Each member equals its value as a string."""

    COMPLETED = "completed"
    STOPPED_EARLY = "stopped early"
    CANCELLED = "cancelled"
    FAILED = "failed"
    UNSOLD = "unsold"

    @property
    def is_success(self) -> bool:
        """Whether the job has delivered what was ordered."""
        return self in (Outcome.COMPLETED, Outcome.STOPPED_EARLY)


EARLY_STOP = "stopped early"  # Up to release 0.8.0, the stage at which the buyer saw `patience` run out.
CANCELLING = "cancelling"  # The stage at which a cancellation is delivered. It says what is still computed.
PHASE_OUTCOMES = {
    JobPhase.SETTLED: Outcome.COMPLETED,
    JobPhase.UNSOLD: Outcome.UNSOLD,
    JobPhase.FAILED: Outcome.FAILED,
    JobPhase.CANCELLED: Outcome.CANCELLED,
}
"""The outcome that a final phase implies, unless the job's last stage names another."""
_IN_AUCTION = {JobPhase.ANNOUNCED, JobPhase.AWARDED}
_UNDER_CONTRACT = {JobPhase.RUNNING, JobPhase.CLAIMED, JobPhase.CARRIED, JobPhase.OBJECTED}
_OPEN = {JobPhase.DRAFT} | _IN_AUCTION | _UNDER_CONTRACT
FINAL = frozenset(JobPhase) - _OPEN
STAGES: dict[str, tuple[JobPhase, set[JobPhase]]] = {
    "announced": (JobPhase.ANNOUNCED, {JobPhase.DRAFT}),
    "awarded": (JobPhase.AWARDED, _IN_AUCTION),
    "started": (JobPhase.RUNNING, _IN_AUCTION),
    "claimed": (JobPhase.CLAIMED, {JobPhase.RUNNING, JobPhase.CARRIED}),
    "carried": (JobPhase.CARRIED, {JobPhase.RUNNING, JobPhase.CLAIMED}),
    "objected": (JobPhase.OBJECTED, {JobPhase.CARRIED}),
    "checkpoint": (JobPhase.RUNNING, {JobPhase.CARRIED}),
    "left": (JobPhase.ANNOUNCED, _UNDER_CONTRACT),
    "completed": (JobPhase.SETTLED, _UNDER_CONTRACT),
    "unsold": (JobPhase.UNSOLD, _IN_AUCTION),
    "failed": (JobPhase.FAILED, _OPEN),
    "cancelled": (JobPhase.CANCELLED, _OPEN),
}
"""Maps each stage to the phase that it leads to, and the phases from which that transition is allowed."""
_LABELS = {
    "named": "job id",
    "seated": "jury selected",
    "carried": "approved",
    "left": "unfinished",  # A failover may follow, but not after a cancellation.
    "paid": "refund",
    "fetched": "downloaded",
    "trouble": "problem",
    "going on": "resuming",
}
"""Display names for the stages whose stored names are not standard terms."""


def stage_label(stage: str, *, unverified: bool) -> str:
    """Return the display name of a stage."""
    return "computed" if unverified else _LABELS.get(stage, stage)


def phase_after(phase: JobPhase, stage: str) -> JobPhase | None:
    """Return the phase that `stage` leads to from `phase`, or None if it causes no transition."""
    target, sources = STAGES.get(stage, (phase, ()))
    return target if phase in sources else None
