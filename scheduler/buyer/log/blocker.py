"""Says what keeps a job from advancing, and who can end that.

A job has at most one blocker. The loop that waits logs it as a stage, and every view reads it back with
`blocker_after`. For example, a job whose worker's owner takes the GPU for a game logs the stage "worker paused". Its
blocker is then PAUSED, which an owner ends, until the stage "running" follows.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Literal, cast

from ....protocol.errors import LocalError
from ....protocol.network_policy import NetworkPolicy
from ...contract.events import Reached, clipped
from ...contract.stage_facts import StageFacts

Actor = Literal["time", "buyer", "owner", "founder"]

RUNNING = "running"  # The stage that ends a worker's delay.
WAIT_OVER = "continuing"  # The stage that ends any other blocker.
_UNBLOCKING_STAGES = (RUNNING, WAIT_OVER, "submitted", "awarded", "started", "paid", "left", "going on")


class JobPaused(LocalError):
    """No node currently accepts the rest of a job, or its claims have failed. The job stays open for its buyer."""


class JobStopped(JobPaused):
    """A job is paused after a failed claim or for lack of a jury."""


class BlockerCause(StrEnum):
    """What a job waits for. Each member equals its value as a string."""

    CHAIN = "chain"
    FAUCET = "faucet"
    NO_PROVIDER = "no provider"
    BUSY = "busy"  # The providers are busy or paused, and cannot queue the job.
    ABSENT_JURORS = "absent jurors"  # Jurors that do not answer could still be drawn.
    AWAITING_JURY = "awaiting jury"  # No node can bid, because too few jurors are online.
    QUEUED = "queued"
    DOWNLOADING = "downloading"
    PAUSED = "paused"
    WORKER_FUNDS = "worker funds"  # It lacks the money or the disk space for a claim.
    WORKER_SILENT = "worker silent"  # It does not answer, and may be off or still computing.
    NO_JURORS = "no jurors"  # Computed work cannot be verified.
    REFUSED = "refused"
    STOPPED = "stopped"  # Claims have failed, and no further contract is bought until the buyer says so.
    UNSOLD = "unsold"  # No node has taken the rest of a partly paid job.
    DETACHED = "detached"  # The job has no worker, and no process that would look for one.


@dataclass(frozen=True, slots=True)
class _Declaration:
    stage: str  # Programs know a blocker by this name in a job's events.
    ended_by: Actor  # unless a blocker names another
    headline: str = ""
    choices: tuple[str, ...] = ()  # The decisions that are open to the buyer.


_CANCEL = "end it and keep what is paid: cyxnode job cancel {job}"
_DECLARATIONS = {
    BlockerCause.CHAIN: _Declaration("waiting", "time"),
    BlockerCause.FAUCET: _Declaration("waiting", "founder"),
    BlockerCause.NO_PROVIDER: _Declaration("awaiting provider", "owner"),
    BlockerCause.BUSY: _Declaration("awaiting provider", "time"),
    BlockerCause.ABSENT_JURORS: _Declaration("waiting", "time"),
    BlockerCause.AWAITING_JURY: _Declaration(
        "awaiting jury",
        "owner",
        "no node can take the job until jurors are online",
        ("go on unverified once it has stopped: cyxnode job retry {job} --no-jury", _CANCEL),
    ),
    BlockerCause.QUEUED: _Declaration("queued", "time"),
    BlockerCause.DOWNLOADING: _Declaration("downloading", "time"),
    BlockerCause.PAUSED: _Declaration("worker paused", "owner"),
    BlockerCause.WORKER_FUNDS: _Declaration("waiting", "owner", "its worker cannot make a claim"),
    BlockerCause.WORKER_SILENT: _Declaration("worker silent", "owner"),
    BlockerCause.NO_JURORS: _Declaration(
        "no jurors", "owner", "jurors are missing", ("pay for the computed work unverified: cyxnode job accept {job}",)
    ),
    BlockerCause.REFUSED: _Declaration(
        "refused",
        "buyer",
        "the jury refused a claim",
        (
            "pay for the refused work and take it unverified: cyxnode job accept {job}",
            "give the rest to another provider: cyxnode job retry {job}",
        ),
    ),
    BlockerCause.STOPPED: _Declaration(
        "stopped",
        "buyer",
        "the job has stopped",
        ("go on: cyxnode job retry {job} (--same-workers admits those whose claims failed)", _CANCEL),
    ),
    BlockerCause.UNSOLD: _Declaration("paused", "buyer"),
    BlockerCause.DETACHED: _Declaration("detached", "buyer"),
}
_STAGE_CAUSES = {entry.stage: cause for cause, entry in reversed(_DECLARATIONS.items()) if entry.stage != "waiting"}
"""The cause of a stage that names none, as in the logs of release 0.6.0."""
DELAY_CAUSES = (BlockerCause.QUEUED, BlockerCause.DOWNLOADING, BlockerCause.PAUSED)
"""The causes for which a worker reports figures, which are a `Delay`."""
PAYMENT_CAUSES = (BlockerCause.NO_JURORS, BlockerCause.REFUSED)
"""The causes that hold up computed work, which its buyer can accept unverified."""


@dataclass(frozen=True, slots=True)
class Blocker:
    """What keeps a job from advancing."""

    cause: BlockerCause
    detail: str
    ended_by: Actor
    """Who can end it: "time", the job's "buyer", a provider's "owner", or the network's "founder"."""

    @staticmethod
    def of(cause: BlockerCause, detail: str, ended_by: Actor | None = None) -> Blocker:
        """Return a blocker that, by default, is ended by whoever usually ends its cause."""
        return Blocker(cause, clipped(detail), ended_by or _DECLARATIONS[cause].ended_by)

    def __str__(self) -> str:
        return ": ".join(filter(None, [_DECLARATIONS[self.cause].headline, self.detail]))

    def choices(self, job: str) -> tuple[str, ...]:
        """Return the decisions that are open to the buyer of the job with this id."""
        return tuple(choice.format(job=job) for choice in _DECLARATIONS[self.cause].choices)

    def with_choices(self, job: str) -> str:
        """Return the cause and the buyer's choices as one line, or an empty string if there is nothing to decide."""
        choices = self.choices(job)
        return f"{self}; you can {', or '.join(choices)}" if choices else ""


def stage_of_cause(cause: BlockerCause) -> str:
    return _DECLARATIONS[cause].stage


def chain_blocker(policy: NetworkPolicy) -> Blocker:
    has_founder = policy.has_faucet and policy.members.founder
    return Blocker.of(BlockerCause.CHAIN, policy.chain_outage, "founder" if has_founder else "time")


def blocker_event(blocker: Blocker | None, previous: Blocker | None = None) -> Reached:
    """Return the event that begins a blocker or, without one, the event that ends `previous`."""
    if blocker is not None:
        facts = StageFacts(blocker=blocker.cause, ended_by=blocker.ended_by)
        return Reached(stage_of_cause(blocker.cause), blocker.detail, facts=facts)
    if previous is not None and previous.cause in DELAY_CAUSES:
        return Reached(RUNNING, "the worker computes the job")
    return Reached(WAIT_OVER, "the job no longer waits")


def blocker_after(blocker: Blocker | None, stage: str, detail: str, facts: StageFacts) -> Blocker | None:
    """Return a job's blocker after it has reached a stage."""
    cause = next((cause for cause in BlockerCause if cause == facts.blocker), _STAGE_CAUSES.get(stage))
    if cause is not None:
        return Blocker.of(cause, detail, cast(Actor, facts.ended_by) or None)
    return None if stage in _UNBLOCKING_STAGES else blocker
