"""The life of a job as its buyer sees it: the phase to which each stage leads, and from where it may."""

from __future__ import annotations

from enum import Enum


class JobPhase(Enum):
    DRAFT = "draft"
    QUEUED = "queued"  # announced; somebody is looked for
    AWARDED = "awarded"
    RUNNING = "running"
    CLAIMED = "claimed"
    CARRIED = "carried"  # a claim is approved and paid
    OBJECTED = "objected"  # only in the logs of releases before 0.4.0
    SETTLED = "settled"
    UNSOLD = "unsold"
    FAILED = "failed"
    CANCELLED = "cancelled"


_LOOKING = {JobPhase.QUEUED, JobPhase.AWARDED}
_BOUND = {JobPhase.RUNNING, JobPhase.CLAIMED, JobPhase.CARRIED, JobPhase.OBJECTED}
_OPEN = {JobPhase.DRAFT} | _LOOKING | _BOUND
FINAL = frozenset(JobPhase) - _OPEN
STAGES: dict[str, tuple[JobPhase, set[JobPhase]]] = {
    "announced": (JobPhase.QUEUED, {JobPhase.DRAFT}),
    "awarded": (JobPhase.AWARDED, _LOOKING),
    "started": (JobPhase.RUNNING, _LOOKING),
    "claimed": (JobPhase.CLAIMED, {JobPhase.RUNNING, JobPhase.CARRIED}),
    "carried": (JobPhase.CARRIED, {JobPhase.RUNNING, JobPhase.CLAIMED}),
    "objected": (JobPhase.OBJECTED, {JobPhase.CARRIED}),
    "checkpoint": (JobPhase.RUNNING, {JobPhase.CARRIED}),
    "left": (JobPhase.QUEUED, _BOUND),
    "completed": (JobPhase.SETTLED, _BOUND),
    "unsold": (JobPhase.UNSOLD, _LOOKING),
    "failed": (JobPhase.FAILED, _OPEN),
    "cancelled": (JobPhase.CANCELLED, _OPEN),
}
_LABELS = {
    "named": "job id",
    "seated": "jury selected",
    "carried": "approved",
    "left": "failover",
    "paid": "closed",
    "fetched": "downloaded",
    "trouble": "problem",
    "going on": "resuming",
}
"""What is shown for stages whose stored names are not standard terms."""


def stage_label(stage: str, *, unverified: bool) -> str:
    """What a stage is called for a person."""
    return "paid" if unverified else _LABELS.get(stage, stage)


def phase_after(phase: JobPhase, stage: str) -> JobPhase | None:
    """The phase to which a stage leads from this one; None where it leads nowhere."""
    following, sources = STAGES.get(stage, (phase, ()))
    return following if phase in sources else None
