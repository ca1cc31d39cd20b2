"""Words each `BlockerCause` for people: the job's state, what it waits for, what follows, and the next command."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ...common.text import plain
from ...scheduler.buyer.log.blocker import DELAY_CAUSES, Blocker, BlockerCause
from .activity import JobActivity
from .states import DELAYS, JobState

FETCH = "cyxnode job result {job}"
EXPLAIN = "cyxnode job explain {job}"
QUEUE = "cyxnode queue"
_STATUS = "cyxnode network status"
_SOLD = "the job is offered again"
_CONTINUES = "it runs without you"
# A silent worker may have closed the contract or been removed, which a buyer that is cut off cannot learn.
_MAY_CONTINUE = "if the worker can continue the job, it does so without you"
_JURORS = "jurors to come online, or your decision"


@dataclass(frozen=True, slots=True)
class Wording:
    state: JobState
    waits_for: str
    then: str
    next_command: str = EXPLAIN


WORDINGS = {
    BlockerCause.CHAIN: Wording(JobState.PAUSED, "the chain to answer", "the job goes on", _STATUS),
    BlockerCause.FAUCET: Wording(JobState.SUBMITTED, "the faucet to refill, or a grant from the founder", _SOLD),
    BlockerCause.NO_PROVIDER: Wording(JobState.SUBMITTED, "a provider that can take the job", _SOLD),
    BlockerCause.BUSY: Wording(JobState.SUBMITTED, "a provider to become free", _SOLD),
    BlockerCause.ABSENT_JURORS: Wording(
        JobState.SUBMITTED, "the jurors to return, or to stay away", "the job is offered"
    ),
    BlockerCause.AWAITING_JURY: Wording(JobState.WAITING_FOR_JUROR, _JURORS, "the remaining work is sold"),
    **{
        cause: Wording(JobState(cause), DELAYS[JobState(cause)][1], _CONTINUES, QUEUE)  # Their values are equal.
        for cause in DELAY_CAUSES
    },
    BlockerCause.WORKER_FUNDS: Wording(JobState.PAUSED, "the worker's owner to mend that", _CONTINUES, QUEUE),
    BlockerCause.WORKER_SILENT: Wording(JobState.WORKER_OFFLINE, "the worker to answer", _MAY_CONTINUE, QUEUE),
    BlockerCause.NO_JURORS: Wording(JobState.WAITING_FOR_JUROR, _JURORS, "the computed work is claimed and paid"),
    BlockerCause.REFUSED: Wording(
        JobState.STOPPED,
        "your decision",
        "without one, the contract closes within a day, and the claim costs you nothing",
    ),
    BlockerCause.STOPPED: Wording(
        JobState.STOPPED, "your decision", "nothing more is bought without it", "cyxnode job retry {job}"
    ),
    BlockerCause.UNSOLD: Wording(JobState.STOPPED, "you to resume it", _SOLD, FETCH),
    BlockerCause.DETACHED: Wording(JobState.STOPPED, "you to resume it", "any remaining work is offered again", FETCH),
}


def with_blocker(activity: JobActivity, blocker: Blocker) -> JobActivity:
    """Return the activity of a blocked job. That of a delay keeps its figures."""
    wording = WORDINGS[blocker.cause]
    blocker = replace(blocker, detail=plain(blocker.detail))
    activity = replace(activity, state=wording.state, next_command=wording.next_command, blocker=blocker)
    if blocker.cause in DELAY_CAUSES and activity.detail:
        return activity
    is_said_by_state = wording.state is JobState.WAITING_FOR_JUROR or blocker.cause is BlockerCause.STOPPED
    return replace(activity, detail=blocker.detail if is_said_by_state else str(blocker), ends_at_ms=None)
