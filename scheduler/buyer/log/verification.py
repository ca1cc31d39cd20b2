"""Derives what was verified of a job from its log, and from its contracts as they were last read from the chain."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ....protocol.contract.accounts import Contract
from ....protocol.evidence.verification import FailedClaim, PaidUnits, Verification, verification_of
from ....protocol.units import base58
from .phases import JobPhase

if TYPE_CHECKING:
    from .job_log import JobLog


def job_verification(job_log: JobLog) -> Verification:
    kind = job_log.placed.kind if job_log.placed is not None else ""
    contracts = [record.contract for record in job_log.account.contracts if record.contract is not None]
    jury = False if kind == "converse" else _has_jury(job_log, contracts)
    paid = [units for contract in contracts for units in _payments(job_log, contract)]
    if not paid and (job_log.phase is JobPhase.SETTLED or "carried" in job_log.stages):
        was_judged = job_log.opinions or job_log.archived is not None or "carried" in job_log.stages
        paid = [PaidUnits("jurors" if was_judged and not job_log.unverified else "unknown")]
    failed_claims = [
        FailedClaim(base58(contract.job), base58(contract.worker), contract.claims)
        for contract in contracts
        if contract.unpaid_claim
    ]
    return verification_of(kind=kind, jury=jury, ended=job_log.ended, paid=paid, failed_claims=failed_claims)


def _has_jury(job_log: JobLog, contracts: list[Contract]) -> bool | None:
    """Return whether the job has a jury. The lack of one is reported from the announcement on."""
    if not job_log.was_awarded and job_log.archived is None:
        return False if job_log.min_jury == 0 and not job_log.ended else None
    if job_log.min_jury is not None:
        return bool(job_log.min_jury)
    return bool(contracts[0].terms.min_jury) if contracts else "not verified" not in job_log.stages


def _payments(job_log: JobLog, contract: Contract) -> Iterator[PaidUnits]:
    """Yield a contract's downloaded work, and without unit counts what the chain shows beyond it."""
    fetched = job_log.fetched.get(contract.job, ())
    yield from fetched
    if not contract.paid_units or any(units.basis != "jurors" for units in fetched):
        return
    accepted = job_log.accepted if contract.job == job_log.job else ()
    is_accepted_earlier = any(units < contract.paid_units for units in accepted)
    if not (contract.terms.min_jury and contract.terms.instalment):
        yield PaidUnits("no jury")
    elif is_accepted_earlier or (not contract.signers and (accepted or job_log.min_jury)):
        yield PaidUnits("buyer")
    elif not fetched:
        yield PaidUnits("jurors" if contract.signers or job_log.opinions else "unknown")
