"""What a finished contract cost its buyer, and how it must have ended where the chain no longer tells."""

from __future__ import annotations

from dataclasses import replace

from ...protocol.contract.accounts import Contract, State, Waits
from ...protocol.contract.money import PAYING, SLASHING, buyers_bond, earned, laid, payments
from ...protocol.contract.pools import precision_of
from ...protocol.limits.job import WORKER_LAMPORTS
from ...protocol.units import NodeId
from .costs import ContractRecord, Settlement
from .facts import CONDEMNED, INCONCLUSIVE, PAID, REFUNDED


def settlement(last: Contract, treasury: NodeId) -> Settlement:
    """Of a contract that was finished as it stands in `last`."""
    paid, pays = sum(payments(last, treasury).values()), last.state in PAYING
    price = earned(last.terms, last.units) if pays else 0
    bond = last.bond if last.state is State.UPHELD else 0
    endings = {State.INCONCLUSIVE: INCONCLUSIVE, **dict.fromkeys(SLASHING, CONDEMNED)}
    return Settlement(
        ending=PAID if pays else endings.get(last.state, REFUNDED), cost=paid, price=price, fees=paid - price - bond,
        bond=bond, returned=laid(last.terms) + buyers_bond(last) - paid, lamports=WORKER_LAMPORTS if pays else 0,
    )  # fmt: skip


def certain_ending(record: ContractRecord, gone_slot: int, waits: Waits) -> Contract | None:
    """How a contract ended that was gone by `gone_slot`, where the buyer's own acts leave no doubt. This covers the
    ordinary job, which therefore needs no look at the transaction history."""
    seen = record.seen
    if seen is None:
        return None
    if seen.state > State.OBJECTED or record.finished:
        return seen
    # A later jury needs more signatures, and each one is a fee.
    first_jury = seen.state is State.CLAIMED and seen.draw == 1 and gone_slot < seen.noted_slot + waits.redraw
    if record.accepted and (first_jury or seen.state is State.CARRIED):
        return replace(seen, state=State.PAID)
    return None


def deduced_ending(record: ContractRecord, gone_slot: int, waits: Waits) -> Contract | None:
    """For an endpoint without history: an ending that costs the same as every other one that the program allows.
    None if they differ."""
    seen = record.seen
    if seen is None or record.objected or record.accepted:
        return None
    if seen.state is State.CARRIED:  # only an objection could have kept it from paying
        return seen
    # Without the buyer's signature a worker is paid no sooner than `waits.verdict` after the jurors' verdict. Only
    # mixed precision can end inconclusive, which costs fees at once.
    too_soon = gone_slot < record.seen_slot + waits.verdict
    unsigned = not record.conversation or record.signed_units == 0
    if seen.state <= State.CLAIMED and too_soon and unsigned and precision_of(seen.terms.pool) != "bf16":
        return replace(seen, state=State.GIVEN_UP)
    return None
