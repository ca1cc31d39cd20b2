"""Derives what was verified of a job from its contracts, as they were last read from the chain."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence, Set

from ....protocol.contract.accounts import Contract
from ....protocol.evidence.verification import Basis, FailedClaim, PaidUnits
from ....protocol.units import base58


def failed_claims(contracts: Iterable[Contract]) -> Iterator[FailedClaim]:
    for contract in contracts:
        if contract.unpaid_claim:
            yield FailedClaim(base58(contract.job), base58(contract.worker), contract.claims)


def payments(
    contract: Contract, fetched: Sequence[PaidUnits], accepted: Set[int], unsigned: Basis
) -> Iterator[PaidUnits]:
    """Yield a contract's downloaded work, and without unit counts what the chain shows beyond it.

    `accepted` is what the buyer has signed for, and `unsigned` the basis of any other payment that names no jurors.
    """
    yield from fetched
    if not contract.paid_units or any(units.basis != "jurors" for units in fetched):
        return
    if not (contract.terms.min_jury and contract.terms.instalment):
        yield PaidUnits("no jury")
    elif accepted and (min(accepted) < contract.paid_units or not contract.signers):
        yield PaidUnits("buyer")
    elif not contract.signers:
        yield PaidUnits(unsigned)
    elif not fetched:
        yield PaidUnits("jurors")
