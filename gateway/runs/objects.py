"""The responses of the routes under `/v1/runs`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType

from ...client.record.activity import JobActivity
from ...client.record.states import JobState
from ...protocol.evidence.verification import Verification
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.contract.start_comparison import StartComparison

Status = Literal["preparing", "queued", "running", "succeeded", "failed", "cancelled"]
WAITING_STATES = (JobState.SUBMITTED, JobState.DOWNLOADING, JobState.QUEUED)


def run_status(state: JobState, outcome: Outcome | None) -> Status:
    """Return the word of `/v1/runs`, which follows OpenAI's fine-tuning API."""
    if outcome is Outcome.CANCELLED or state is JobState.CANCELLING:
        return "cancelled"
    if outcome is not None and state is JobState.ENDED:  # A job that is only ready has no result file yet.
        return "succeeded" if outcome.is_success else "failed"
    return "preparing" if state is JobState.PREPARING else "queued" if state in WAITING_STATES else "running"


class RunCheckpoint(Struct, kw_only=True):
    step: int
    result_file: str


class Run(Struct, kw_only=True):
    """A run that was ordered by its settings. Only the route of a single run adds its warnings, as `notes`."""

    id: str
    object: Literal["run"] = "run"
    kind: str
    name: str
    job_state: JobState
    outcome: Outcome | None
    reason: str  # why it has ended before its last step
    fix: str
    status: Status
    created_at: int
    finished_at: int | None
    error: dict[str, Any] | None
    settings: dict[str, Any] | None
    given: dict[str, Any]
    data_hashes: dict[str, str]
    rerun_of: str | None
    parent: str | None  # the run whose adapter it continues
    steps: int | None
    jobs: list[str]
    result_files: list[str]
    checkpoints: list[RunCheckpoint]
    best_step: int | None
    start_comparison: StartComparison | None
    worse_than_start: bool | None
    verification: Verification | None
    waiting: str
    activity: JobActivity | None
    notes: list[str] | UnsetType = UNSET


class CurvePoints(Struct, kw_only=True):
    """The values of a metric by step. A value that is not finite is null."""

    steps: Sequence[int]
    values: Sequence[float | None]
