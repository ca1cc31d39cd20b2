"""What was verified of a job. Python, the command line, HTTP and `receipt verify` all report this one type."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal

from ..job_kinds import unit_word

UNDECIDED: Final = "undecided"
PENDING: Final = "pending"
VERIFIED: Final = "approved by jurors"
NOT_VERIFIED: Final = "not verified"
NOTHING_PAID: Final = "nothing paid"
Verdict = Literal["undecided", "pending", "approved by jurors", "not verified", "nothing paid"]

Basis = Literal["jurors", "buyer", "no jury", "unknown", "worker's home", "own home"]
_REASONS = {
    "buyer": "accepted by the buyer",
    "no jury": "sold without a jury",
    "unknown": "not on record",
    "worker's home": "checked only by the worker's own home",
}
_RANGES_SHOWN = 4


@dataclass(frozen=True, slots=True)
class PaidUnits:
    """Consecutive units of a job that were paid on the same basis."""

    basis: Basis
    """What released the payment: the approvals of `jurors`, the signature of the `buyer`, or terms with `no jury`.
    In a group, the jurors may all be of the `worker's home`, which counts only if it is the buyer's `own home`."""
    first_unit: int = 0
    """The number of the job's units before these."""
    units: int = 0
    """The number of units, or 0 if it was not recorded."""


@dataclass(frozen=True, slots=True)
class FailedClaim:
    """A claim that was still unpaid when its contract closed."""

    job_id: str
    """The id of its contract."""
    worker: str
    number: int
    """Its number in the contract. A repeated claim has the number of its last repetition."""


@dataclass(frozen=True, slots=True)
class Verification:
    """What was verified of a whole job, over all its contracts."""

    verdict: Verdict = UNDECIDED
    """`undecided` before the first award, and `pending` while a job with a jury runs. It ends as `approved by jurors`
    or `nothing paid`. A job is `not verified` as soon as it has no jury, or any of its work is paid without one."""
    detail: str = "no worker has the job yet"
    """The reason for the verdict, in words."""
    jury: bool | None = None
    """Whether the job has a jury, or None before its first award."""
    unverified: tuple[PaidUnits, ...] = ()
    """The work that was paid without the jurors' approval."""
    failed_claims: tuple[FailedClaim, ...] = ()

    def __str__(self) -> str:
        return f"{self.verdict}: {self.detail}"


def verification_of(
    *, kind: str, jury: bool | None, ended: bool, paid: Iterable[PaidUnits], failed_claims: Iterable[FailedClaim] = ()
) -> Verification:
    """Decide the verdict on a job of this `kind` from its payments, which are given oldest first."""
    ranges = _merged(paid)
    unverified = tuple(entry for entry in ranges if entry.basis not in ("jurors", "own home"))
    failures = tuple(failed_claims)
    verdict: Verdict
    if jury is False and len(unverified) == len(ranges):
        verdict = NOT_VERIFIED
        detail = "the job was sold without a jury" if ranges else "the job has no jury"  # It may still be unsold.
    elif unverified:
        verdict = NOT_VERIFIED
        detail = _ranges_text(kind, unverified)
    elif ended and ranges:
        verdict = VERIFIED
        detail = "jurors checked a sample of every paid claim"
        if all(entry.basis == "own home" for entry in ranges):
            detail += "; the worker and its jurors are your own nodes"
    elif ended:
        verdict = NOTHING_PAID
        detail = "the job ended without a paid claim"
    elif jury or ranges:
        verdict = PENDING
        detail = "jurors check each claim before it is paid"
    else:
        verdict = UNDECIDED
        detail = Verification().detail
    if failures:
        detail += f"; {len(failures)} claim{'s' * (len(failures) > 1)} failed"
    return Verification(verdict, detail, jury, unverified, failures)


def combined_verification(jobs: Sequence[Verification], *, ended: bool) -> Verification:
    """Return the verdict on a run of several jobs. Each job counts its own units, so no ranges are given."""
    paid = [PaidUnits(basis) for basis in sorted({units.basis for job in jobs for units in job.unverified})]
    if any(job.verdict == VERIFIED for job in jobs):
        paid.append(PaidUnits("jurors"))
    jury = next((job.jury for job in jobs if job.jury is not None), None)
    failed_claims = [claim for job in jobs for claim in job.failed_claims]
    return verification_of(kind="train", jury=jury, ended=ended, paid=paid, failed_claims=failed_claims)


def _merged(paid: Iterable[PaidUnits]) -> list[PaidUnits]:
    """Join adjacent ranges of the same basis, so that the verdict does not depend on how payments were grouped."""
    ranges: list[PaidUnits] = []
    for entry in paid:
        last = ranges[-1] if ranges else None
        if last is not None and last.basis == entry.basis and last.first_unit + last.units == entry.first_unit:
            ranges[-1] = replace(last, units=last.units + entry.units)
        else:
            ranges.append(entry)
    return ranges


def _ranges_text(kind: str, ranges: tuple[PaidUnits, ...]) -> str:
    singular = unit_word(kind, plural=False)
    plural = unit_word(kind)
    parts = []
    for entry in ranges[:_RANGES_SHOWN]:
        if entry.units > 1:
            subject = f"{plural} {entry.first_unit + 1} to {entry.first_unit + entry.units} were"
        else:
            subject = f"{singular} {entry.first_unit + 1} was" if entry.units else "some of the work was"
        parts.append(f"{subject} {_REASONS[entry.basis]}")
    if len(ranges) > _RANGES_SHOWN:
        parts.append(f"and {len(ranges) - _RANGES_SHOWN} more")
    return ", ".join(parts)
