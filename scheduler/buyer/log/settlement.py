"""Computes what a contract has cost its buyer."""

from __future__ import annotations

from ....protocol.contract.accounts import Contract
from ....protocol.contract.money import PriceSplit, split_price
from ....protocol.limits.job import FORMER_WORKER_LAMPORTS
from ...contract.events import ending
from .costs import JurorFees, Settlement


def paid_split(contract: Contract) -> PriceSplit:
    """Return what a contract has paid so far, for work and for verification."""
    return split_price(contract.spent, contract.terms.work_price, contract.paid_units, contract.terms.units)


def count_juror_fees(fees: JurorFees | None, contract: Contract) -> JurorFees | None:
    """Return `fees` with the jurors' fees of the contract's last paid claim added.

    The contract names only that claim's signers. If the buyer has missed an earlier claim, its fees are unknown, and
    `fees` is returned unchanged.
    """
    if fees is None or contract.paid_units < fees.units:
        return fees
    is_last_claim_unpaid = contract.claim is not None or bool(contract.unpaid_claim)
    ended_claims = contract.claims - 1 if is_last_claim_unpaid else contract.claims
    if contract.paid_units == fees.units or not contract.terms.fee:
        return JurorFees(fees.amount, contract.paid_units, max(fees.claims, ended_claims))
    if ended_claims != fees.claims + 1:
        return fees
    return JurorFees(fees.amount + contract.terms.fee * len(contract.signers), contract.paid_units, ended_claims)


def settlement(contract: Contract) -> Settlement:
    """Return the cost breakdown of a closed contract."""
    split = paid_split(contract)
    return Settlement(
        ending=ending(contract).ending,
        cost=contract.spent,
        price=split.work,
        fees=split.verification,
        returned=contract.terms.price - contract.spent,
        lamports=FORMER_WORKER_LAMPORTS if contract.paid_units and _is_former(contract) else 0,
    )


def _is_former(contract: Contract) -> bool:
    """Return whether a contract is from before release 0.4.0, whose terms did not state the jurors' work."""
    terms = contract.terms
    return terms.instalment > 0 and terms.min_jury > 0 and terms.judged_mflop == terms.fetch_mb == 0
