"""What a contract has cost its buyer."""

from __future__ import annotations

from ....protocol.contract.accounts import Contract
from ....protocol.limits.job import WORKER_LAMPORTS
from ...contract.events import ending
from .costs import Settlement


def work_paid(contract: Contract) -> int:
    """The part of what is spent that pays for the work. The rest is what jurors' fees have added."""
    return min(contract.spent, contract.terms.work_price * contract.paid_units // contract.terms.units)


def settlement(closed: Contract) -> Settlement:
    """Of a closed contract."""
    price = work_paid(closed)
    return Settlement(
        ending=ending(closed).ending, cost=closed.spent, price=price, fees=closed.spent - price,
        returned=closed.terms.price - closed.spent, lamports=WORKER_LAMPORTS if closed.paid_units else 0,
    )  # fmt: skip
