"""`JobActivity`, which says what a job is doing. Every view of a job or a queue takes its words from here."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ...common.text import clock_text, duration_text, plain, size_text
from ...protocol.job_kinds import traits
from ...protocol.limits.shared import MICRO
from ...protocol.messages.queue import QueueEntry, QueueState
from ...scheduler.buyer.log.blocker import Blocker
from ...scheduler.buyer.log.delays import Delay
from .states import JobState

FORECAST_MAX_MS = 300 * 86_400_000  # A later estimate counts as unknown.
SOON_MS = 60_000
_ORDINALS = ("next", "second", "third", "fourth", "fifth", "sixth", "seventh", "eighth", "ninth", "tenth")
_ENTRY_STATES: dict[QueueState, tuple[JobState, str]] = {
    "uploading": (JobState.SUBMITTED, "its data is being uploaded"),
    "downloading": (JobState.DOWNLOADING, ""),
    "queued": (JobState.QUEUED, ""),
    "running": (JobState.RUNNING, ""),
    "paused": (JobState.PAUSED, ""),
    "verifying": (JobState.RUNNING, "its claim is being settled"),
    "no jurors": (JobState.WAITING_FOR_JUROR, "too few jurors are online"),
    "no funds": (JobState.PAUSED, "its worker lacks the funds for a claim"),
    "refused": (JobState.STOPPED, "the jury refused a claim"),
    "closed": (JobState.STOPPED, "its worker closed the contract"),
}
"""The state that users see for each state of a worker's queue, and the reason if the worker gives none."""


@dataclass(frozen=True, slots=True)
class JobActivity:
    """What a job is doing now. Times are the worker's estimates in Unix milliseconds, or None if they are unknown."""

    state: JobState = JobState.UNKNOWN
    detail: str = ""
    """The other fields as text, in local time."""
    next_command: str = ""
    """The command that moves the job on, or that shows more."""
    position: int | None = None
    """The place in its worker's queue. The next job to start has position 1."""
    starts_at_ms: int | None = None
    ends_at_ms: int | None = None
    progress: float | None = None
    """The completed fraction of the work, from 0 to 1."""
    downloaded_bytes: int = 0
    download_bytes: int = 0
    download_bytes_per_s: int = 0
    reason: str = ""
    """Why the job is not being computed, or what its worker does between two steps, as the worker reports it."""
    blocker: Blocker | None = None
    """What keeps your job from advancing, and who can end that."""

    def __str__(self) -> str:
        return f"{self.state.label}, {self.detail}" if self.detail else self.state.label


def entry_activity(entry: QueueEntry, sent_at_ms: int, now_ms: int) -> JobActivity:
    """Describe an entry of a queue that has just arrived. `sent_at_ms` corrects for the worker's clock."""
    state, default_reason = _ENTRY_STATES[entry.state]
    activity = JobActivity(
        state,
        position=entry.position or None,
        starts_at_ms=local_forecast(entry.starts_at_ms, sent_at_ms, now_ms),
        ends_at_ms=local_forecast(entry.ends_at_ms, sent_at_ms, now_ms),
        progress=None if traits(entry.kind).counts_seconds else entry.progress_ppm / MICRO,
        downloaded_bytes=entry.downloaded_bytes,
        download_bytes=entry.download_bytes,
        download_bytes_per_s=entry.bytes_per_s,
        reason=plain(entry.reason) or default_reason,
    )
    return with_detail(activity, now_ms)


def delay_activity(delay: Delay, now_ms: int) -> JobActivity:
    """Describe the delay that a buyer has recorded."""
    activity = JobActivity(
        JobState(delay.state),
        position=delay.position or None,
        starts_at_ms=local_forecast(delay.starts_at_ms, now_ms, now_ms),
        downloaded_bytes=delay.done_bytes,
        download_bytes=delay.total_bytes,
        download_bytes_per_s=delay.bytes_per_s,
        reason=plain(delay.reason),
    )
    return with_detail(activity, now_ms)


def local_forecast(at_ms: int | None, sent_at_ms: int, now_ms: int) -> int | None:
    """Convert a time from a peer's clock to ours. Returns None if it is unknown or implausible."""
    if at_ms is None or abs(at_ms - sent_at_ms) > FORECAST_MAX_MS:
        return None
    return at_ms - sent_at_ms + now_ms


def with_detail(activity: JobActivity, now_ms: int) -> JobActivity:
    """Return the activity with a `detail` that is made from its other fields."""
    progress = f"{int(100 * activity.progress)} % done" if activity.progress else ""
    start = forecast_text("starts", activity.starts_at_ms, now_ms) or "start time unknown"
    match activity.state:
        case JobState.QUEUED:
            parts = [_position_text(activity.position), f"{start} ({activity.reason})" if activity.reason else start]
        case JobState.DOWNLOADING:
            parts = [*_download_parts(activity), activity.reason]
            if activity.position is not None:
                parts += [f"then {_position_text(activity.position)} in the queue", start]
        case JobState.PAUSED:
            resumption = forecast_text("continues", activity.starts_at_ms, now_ms) or "continues after the pause"
            parts = [activity.reason, progress, resumption]
        case JobState.RUNNING:
            parts = [progress, activity.reason, forecast_text("ends", activity.ends_at_ms, now_ms)]
        case _:
            parts = [activity.reason, progress]
    return replace(activity, detail=", ".join(filter(None, parts)))


def forecast_text(verb: str, at_ms: int | None, now_ms: int) -> str:
    """Return a text such as 'starts about 21:40'. It is empty if the time is unknown or has clearly passed."""
    if at_ms is None or at_ms < now_ms - SOON_MS:
        return ""
    return f"{verb} soon" if at_ms < now_ms + SOON_MS else f"{verb} about {clock_text(at_ms, now_ms)}"


def _position_text(position: int | None) -> str:
    if position is None:
        return ""
    return _ORDINALS[position - 1] if position <= len(_ORDINALS) else f"number {position}"


def _download_parts(activity: JobActivity) -> list[str]:
    sizes = f"{size_text(activity.downloaded_bytes)} of {size_text(activity.download_bytes)}"
    remaining_bytes = activity.download_bytes - activity.downloaded_bytes
    rate = activity.download_bytes_per_s
    if not rate or remaining_bytes <= 0:
        return [sizes]
    return [f"{sizes} at {size_text(rate)}/s", f"{duration_text(remaining_bytes / rate)} left"]
