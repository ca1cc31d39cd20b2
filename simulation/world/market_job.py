"""The record of a simulated job: what its buyer ordered, decided and received."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.evidence.verification import VERIFIED
from ...protocol.units import JobId
from ...scheduler.buyer.log.account import Limits
from ...scheduler.buyer.request import JobResult


@dataclass(slots=True)
class UnattendedContract:
    """What happened to a contract while its buyer was away."""

    job: JobId
    has_ended: bool = False
    is_evicted: bool = False


@dataclass(slots=True)
class MarketJob:
    """The record of one simulated job. Times are virtual seconds, and `contracts` lists every contract offered."""

    number: int
    requester: str
    at_s: float
    stages: dict[str, float] = field(default_factory=dict)
    contracts: tuple[JobId, ...] = ()
    result: JobResult | None = None
    error: str = ""
    units: int = 0  # Training steps, or 0 for an inference job.
    limits: Limits = Limits()  # noqa: RUF009  # Frozen. The limits that the user set.
    order: bytes = b""  # The encoded order, from which the true weights follow.
    accepted_units: int = 0  # The units that the user signed for with `job accept`.
    abandoned_wait: str = ""  # What the job waited for when its user lost patience and cancelled it.
    second_command: str = ""  # Why its user had to resume or retry it.
    last_stage: str = ""
    unattended: UnattendedContract | None = None
    error_codes: tuple[str, ...] = ()
    buyer_queue_s: float | None = None  # The time that it waited for its buyer's earlier jobs to end.
    mflop_per_unit: float = 0.0  # The declared work per unit of its contracts: a step, or a billable token.

    @property
    def cause_codes(self) -> tuple[str, ...]:
        """The causes that its error or its result names: see `CauseCode`."""
        return self.error_codes if self.result is None else self.result.cause_codes

    @property
    def phase(self) -> str:
        """The phase in which it ended, or "refused" if it has no result."""
        return "refused" if self.result is None else self.result.phase.value

    @property
    def reason(self) -> str:
        """The explanation with which the job ended for its user."""
        return self.abandoned_wait or self.error or ("" if self.result is None else self.result.reason)

    @property
    def is_called_verified(self) -> bool:
        """Whether the job's result or its receipt says that jurors approved it."""
        if self.result is None or self.result.result is None:
            return False
        return VERIFIED in (self.result.verification.verdict, (self.result.receipt or {}).get("verification"))

    def between_ms(self, start: str, end: str) -> float | None:
        """Return the milliseconds between two stages, or None unless the job reached both."""
        if start not in self.stages or end not in self.stages:
            return None
        return 1000 * (self.stages[end] - self.stages[start])
