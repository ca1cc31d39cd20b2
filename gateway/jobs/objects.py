"""The responses of the routes under `/v1/jobs`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType

from ...client.record.states import JobState
from ...client.requester.summary import JobSummary
from ...protocol.evidence.verification import Verification
from ...scheduler.buyer.request import Measured

JobStatus = Literal["pending", "running", "completed", "failed"]


class SubmittedJob(Struct, kw_only=True):
    """A new job. Only that of a model graph has `notes` and `run_id`."""

    job_id: str
    status: Literal["pending"] = "pending"
    job_state: JobState
    verification: Verification
    submitted_at: str
    estimated_start: str  # equal to `submitted_at` if it is unknown, as it is behind a script
    notes: list[str] | UnsetType = UNSET
    run_id: str | UnsetType = UNSET


@dataclass(frozen=True, slots=True, kw_only=True)
class Job(JobSummary):
    """A job as the command line prints it, with a `status` that simplifies its state and outcome."""

    status: JobStatus
    completed_at: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class JobDetail(Job):
    """A job with the settings of a training, and once it is settled, with its workers' figures and any responses."""

    result: str | tuple[Mapping[str, Any], ...]  # type: ignore[assignment]
    metrics: Measured | None
    started_at: str | None
    settings: dict[str, Any] | UnsetType | None = UNSET
    data_hashes: dict[str, str] | UnsetType = UNSET
    receipt_id: str | UnsetType | None = UNSET
    compute_time_ms: int | UnsetType = UNSET
    tokens_generated: int | UnsetType = UNSET
    final_metrics: dict[str, float] | UnsetType = UNSET
    gpu_utilization: float | UnsetType = UNSET
