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

    PREPARING = "preparing"  # The gateway reads model and data, and has ordered nothing yet.
    SUBMITTED = "submitted"
    DOWNLOADING = "downloading"
    QUEUED = "queued"
    RUNNING = "running"
    PAUSED = "paused"
    WORKER_OFFLINE = "worker offline"
    WAITING_FOR_JUROR = "waiting for a juror"
    STOPPED = "stopped"
    CANCELLING = "cancelling"
    READY = "ready"  # A detached job is finished, and its worker keeps the result.
    SAVING = "saving"  # The gateway stores the result, or combines the weights of a round.
    UNKNOWN = "unknown"
    ENDED = "ended"


DELAYS = {
    JobState.DOWNLOADING: ("its worker is fetching the model's weights from the hub", "the download"),
    JobState.QUEUED: ("its worker has the job, and members take turns", "a free slot"),
    JobState.PAUSED: ("its worker has interrupted the job, and keeps its checkpoint", "the worker to resume"),
}
"""The states in which a worker holds a job back, each with its explanation and with what ends it."""
