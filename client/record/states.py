"""The states of a job, as commands, Python, the gateway and the studio show them."""

from __future__ import annotations

from enum import StrEnum


#   preparing ─▶ submitted ─▶ downloading ─▶ queued ─▶ running ─▶ ready ─▶ saving ─▶ ended
#                    ▲                                   │ ▲
#                    │                                   ▼ │
#                    ├─── another worker ───  paused, worker offline, waiting for a juror
#                    │                                   │
#                    └─── its buyer retries ───────── stopped
#
# A job skips the states that it does not need. From any open state, it can end through `cancelling`, and a detached
# job is `unknown` while its worker cannot be asked. A job that has ended has an `Outcome`.
class JobState(StrEnum):
    """What a job is doing. Each member equals its value as a string."""

    PREPARING = "preparing"
    """The gateway reads the model and the data, and has ordered nothing yet."""
    SUBMITTED = "submitted"
    """The job has no worker yet, or its data is being uploaded. Keep the command running."""
    DOWNLOADING = "downloading"
    """The worker fetches the model."""
    QUEUED = "queued"
    """The job waits for its turn."""
    RUNNING = "running"
    """The job is being computed or verified."""
    PAUSED = "paused"
    """The worker has interrupted the job, or the chain is off."""
    WORKER_OFFLINE = "worker offline"
    """Its worker is off or does not answer, and is shown as "worker unreachable". `job result` may move the job."""
    WAITING_FOR_JUROR = "waiting for a juror"
    """Too few other providers are online to verify the work."""
    STOPPED = "stopped"
    """The job does not continue without you, as after an eviction or a refused claim."""
    CANCELLING = "cancelling"
    """You have cancelled the job, but it has not ended yet. If it is detached, `job result` ends it."""
    READY = "ready"
    """A detached job has ended, but is not fetched. If its worker has reported the outcome, that is shown instead."""
    SAVING = "saving"
    """The gateway stores the result, or combines the weights of a round."""
    UNKNOWN = "unknown"
    """The worker could not be asked."""
    ENDED = "ended"
    """The job is over, and is shown by its outcome."""

    @property
    def label(self) -> str:
        """The words that people see. A worker that does not answer may well be on."""
        return "worker unreachable" if self is JobState.WORKER_OFFLINE else self.value


DELAYS = {
    JobState.DOWNLOADING: ("its worker is fetching the model's weights from the hub", "the download"),
    JobState.QUEUED: ("its worker has the job, and members take turns", "a free slot"),
    JobState.PAUSED: ("its worker has interrupted the job, and keeps its checkpoint", "the worker to resume"),
}
"""The states in which a worker holds a job back, each with its explanation and with what ends it."""
