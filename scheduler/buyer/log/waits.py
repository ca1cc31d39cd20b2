"""Describes a job that cannot continue by itself, and the commands with which its buyer can move it on."""

from __future__ import annotations

from dataclasses import dataclass

from ....protocol.errors import LocalError

NO_JURORS = "no jurors"  # Computed work cannot be verified, because too few jurors are online.
REFUSED = "refused"  # The jury has refused the open claim.
STOPPED = "stopped"  # Claims have failed, and no further contract is bought until the buyer says so.
NO_JURY_TO_SELL = "awaiting jury"  # No node can bid, because too few jurors are online.
WAIT_OVER = "continuing"
WAIT_STAGES = (NO_JURORS, REFUSED, STOPPED, NO_JURY_TO_SELL)
WAIT_ENDING_STAGES = (WAIT_OVER, "awarded", "paid", "going on")

_HEADLINES = {
    NO_JURORS: "jurors are missing",
    REFUSED: "the jury refused a claim",
    STOPPED: "the job has stopped",
    NO_JURY_TO_SELL: "no node can take the job until jurors are online",
}
_CANCEL = "end it and keep what is paid: cyxnode job cancel {job}"
_CHOICES = {
    NO_JURORS: ("pay for the computed work unverified: cyxnode job accept {job}",),
    REFUSED: (
        "pay for the refused work and take it unverified: cyxnode job accept {job}",
        "give the rest to another provider: cyxnode job retry {job}",
    ),
    STOPPED: ("go on: cyxnode job retry {job} (--same-workers admits those whose claims failed)", _CANCEL),
    NO_JURY_TO_SELL: ("go on unverified once it has stopped: cyxnode job retry {job} --no-jury", _CANCEL),
}


class JobPaused(LocalError):
    """No node currently accepts the rest of a job, or its claims have failed. The job stays open for its buyer."""


@dataclass(frozen=True, slots=True)
class Wait:
    """The reason why a job is not progressing. `stage` is one of WAIT_STAGES."""

    stage: str
    detail: str

    @property
    def cause(self) -> str:
        return f"{_HEADLINES[self.stage]}: {self.detail}"

    def choices(self, job: str) -> tuple[str, ...]:
        """Return what the buyer of the job with this id can do."""
        return tuple(choice.format(job=job) for choice in _CHOICES[self.stage])

    def text(self, job: str) -> str:
        """Return the cause and the buyer's choices as one line."""
        return f"{self.cause}; you can {', or '.join(self.choices(job))}"
