"""Pure checks of the contract's three promises (docs/internals/contracts.md), applied to every transaction.

The amounts are recomputed independently here, so that a mistake in `protocol/contract/money.py` is detected.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from ..protocol.contract.accounts import Config, Contract
from ..protocol.contract.money import closable_from
from ..protocol.units import NodeId

# The numbers of the promises in `invariants.INVARIANTS`.
WORKER_PROMISE = 2
PAYMENT_PROMISE = 4
NOTICE_PROMISE = 10
JUROR_PROMISE = 11
Breach = tuple[int, str]


@dataclass(frozen=True, slots=True)
class ContractChange:
    """The effect of one transaction on one contract."""

    config: Config
    slot: int
    old: Contract
    new: Contract
    gains: Mapping[NodeId, int]
    """Each key's change in balance plus stake. The buyer's figure includes the funds locked in the contract."""
    is_signed: bool = False  # the transaction carries the buyer's acceptance
    computed_units: int = 0  # The worker's progress, if it is honest and its work is bounded.

    @property
    def paid_units(self) -> int:
        return self.new.paid_units - self.old.paid_units

    @property
    def price(self) -> int:
        """The price of the units that the transaction paid."""
        return self._price_of(self.paid_units)

    @property
    def failed_price(self) -> int | None:
        """The price of the claim that the transaction replaced or closed unpaid, or None if no claim failed."""
        claim = self.old.claim
        new_claim = self.new.claim
        if claim is None or self.paid_units or (new_claim is not None and new_claim.number == claim.number):
            return None
        return self._price_of(claim.units)

    @property
    def lost_deposit(self) -> int:
        price = self.failed_price
        return 0 if price is None else 4 * self.old.terms.fee + price // self.config.deposit_divisor

    def _price_of(self, units: int) -> int:
        terms = self.old.terms
        before = self.old.paid_units
        return terms.price * (before + units) // terms.units - terms.price * before // terms.units


def breaches(change: ContractChange) -> Iterator[Breach]:
    """Yield the promises that a single transaction broke. NoticeWatch checks the one that spans transactions."""
    yield from ((WORKER_PROMISE, text) for text in _worker_breaches(change))
    yield from ((PAYMENT_PROMISE, text) for text in _buyer_breaches(change))
    yield from ((JUROR_PROMISE, text) for text in _third_party_breaches(change))


def _worker_breaches(change: ContractChange) -> Iterator[str]:
    terms = change.old.terms
    gain = change.gains.get(change.old.worker, 0)
    fees = 4 * terms.fee if change.paid_units else 0
    min_gain = change.price * 9 // 10 - fees - change.lost_deposit
    if gain < min_gain:
        yield f"its worker gained {gain} micro-CYX where {min_gain} are the least"
    if terms.instalment and (unpaid := change.computed_units - change.old.paid_units) > 2 * terms.instalment:
        yield f"its worker has computed {unpaid} unpaid units, and an instalment has {terms.instalment}"


def _buyer_breaches(change: ContractChange) -> Iterator[str]:
    old = change.old
    new = change.new
    cost = -change.gains.get(change.old.requester, 0)
    if not old.paid_units <= new.paid_units <= old.terms.units or (old.closed and new != old):
        yield f"its paid units went from {old.paid_units} to {new.paid_units}, or it changed after it was closed"
    if cost > change.price:
        yield f"its buyer paid {cost} micro-CYX for units that are worth {change.price}"
    if change.paid_units > 0 and not (change.is_signed or _is_approved(change)):
        yield f"{change.paid_units} units were paid that were neither approved nor signed"


def _is_approved(change: ContractChange) -> bool:
    old = change.old
    claim = change.old.claim
    signers = set(change.new.signers)
    if not old.terms.min_jury:
        return change.paid_units <= old.terms.instalment
    if claim is None or (claim.units, claim.digest) != (change.paid_units, change.new.result):
        return False
    jury = set(claim.jury) - {old.requester, old.worker}
    is_majority = 2 * len(signers) > len(claim.jury)
    return signers <= jury and is_majority and len(claim.jury) >= old.terms.min_jury


def _third_party_breaches(change: ContractChange) -> Iterator[str]:
    old = change.old
    treasury = change.config.treasury
    signers = change.new.signers if change.paid_units else ()
    for key, gain in change.gains.items():
        if key not in (old.requester, old.worker, treasury) and not 0 <= gain <= old.terms.fee * (key in signers):
            yield f"a juror's tokens changed by {gain} micro-CYX, and the fee is {old.terms.fee}"
    if change.gains.get(treasury, 0) < change.lost_deposit or change.gains.get(old.requester, 0) > 0:
        yield f"a deposit of {change.lost_deposit} micro-CYX was lost, and not only the treasury has gained"


@dataclass(slots=True)
class NoticeWatch:
    """Checks that after giving notice a buyer pays at most two instalments and can close the contract in time."""

    unsigned_units: int = 0  # Units paid since the notice without the buyer's signature.
    could_close: bool = False

    def breaches(self, change: ContractChange) -> Iterator[Breach]:
        old = change.old
        new = change.new
        waits = change.config.waits
        if (closable_slot := closable_from(old, waits)) is None:
            return
        self.unsigned_units += 0 if change.is_signed else change.paid_units
        if change.paid_units and self.unsigned_units > 2 * old.terms.instalment:
            yield NOTICE_PROMISE, f"{self.unsigned_units} units were paid after the notice"
        self.could_close |= change.slot >= closable_slot or new.closed
        deadline_slot = old.notice_slot + 3 * old.terms.judging_slots + 2 * waits.notice
        if not self.could_close and (closable_from(new, waits) or 0) > deadline_slot:
            yield NOTICE_PROMISE, f"its buyer cannot close it by slot {deadline_slot}"
