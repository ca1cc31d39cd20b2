"""Computes what a contract has cost its buyer."""

from __future__ import annotations

from ....protocol.contract.accounts import Contract
from ...contract.events import ending
from .costs import Settlement


def work_paid(contract: Contract) -> int:
    """Return the part of a contract's spending that paid for work. The remainder went to jurors' fees."""
    return min(contract.spent, contract.terms.work_price * contract.paid_units // contract.terms.units)


def settlement(contract: Contract) -> Settlement:
    """Return the cost breakdown of a closed contract."""
    price = work_paid(contract)
    return Settlement(
        ending=ending(contract).ending,
        cost=contract.spent,
        price=price,
        fees=contract.spent - price,
        returned=contract.terms.price - contract.spent,
    )
