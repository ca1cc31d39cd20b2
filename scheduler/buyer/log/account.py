"""Adds up a job's costs over all its contracts, and computes what its limits leave for the next one.

Amounts are in micro-CYX. Every view of a job displays `Money`, so costs are summed only here.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, fields, replace
from typing import Any

from ....protocol.contract.draw import SIGNERS_MAX
from ....protocol.contract.money import PriceSplit, earned
from ....protocol.evidence.bill import Bill
from ....protocol.units import base58, format_cyx, format_sol
from .costs import ContractRecord
from .settlement import paid_split

FORMER_FEES_LOCKED = 5
"""The number of juror fees that a contract locked on top of its price before release 0.4.0."""


@dataclass(frozen=True, slots=True)
class ContractMoney:
    """The cost of one contract of a job.

    `status` is `open`, `unknown`, `paid` or `refunded`, and before release 0.4.0 also `condemned` or `inconclusive`. An
    open contract's cost is what it has paid so far, or the signed total of a finished conversation.
    """

    job_id: str
    worker: str
    status: str
    cost_micro_cyx: int | None
    locked_micro_cyx: int
    at_most_micro_cyx: int | None


@dataclass(frozen=True, slots=True)
class Money:
    """The cost of a job to its buyer.

    An unknown amount is None, never 0. `cost` is the amount spent for good, and equals `work + verification +
    bonds_lost`: see `split_price`. `locked` is held in open contracts, and will be paid or refunded. The final cost
    will be between `at_least` and `at_most`. `lamports` is the SOL spent on transactions.

    `prices` and `juror_fees` split the same cost by recipient: workers and the treasury, and jurors. Both are unknown
    if several claims were paid while the buyer was away, until it fetches the result. `bids` is the part of the cost
    that counts against the job's `budget`, which is the work. `minimum_claims` counts the claims that billed more units
    than were computed.
    """

    cost_micro_cyx: int | None = 0
    prices_micro_cyx: int | None = 0
    juror_fees_micro_cyx: int | None = 0
    bonds_lost_micro_cyx: int | None = 0
    returned_micro_cyx: int | None = 0
    locked_micro_cyx: int = 0
    at_least_micro_cyx: int = 0
    at_most_micro_cyx: int | None = 0
    lamports: int | None = 0
    contracts: tuple[ContractMoney, ...] = ()
    bids_micro_cyx: int | None = 0
    work_micro_cyx: int | None = 0
    verification_micro_cyx: int | None = 0
    minimum_claims: int = 0

    @classmethod
    def of_sum(cls, cost: int, *contracts: ContractMoney) -> Money:
        """Return a Money whose total cost is known but whose breakdown is not."""
        return cls(cost, None, None, None, None, 0, cost, cost, None, contracts, None, None, None)

    def __add__(self, other: Money) -> Money:
        names = (spec.name for spec in fields(self) if spec.name != "contracts")
        amounts: dict[str, Any] = {name: _total((getattr(self, name), getattr(other, name))) for name in names}
        return Money(**amounts, contracts=self.contracts + other.contracts)

    @property
    def cost_text(self) -> str:
        """The cost formatted with its unit, or its bounds if it is unknown."""
        if self.cost_micro_cyx is not None:
            return f"{format_cyx(self.cost_micro_cyx)} CYX"
        if self.at_most_micro_cyx is None:
            return "an unknown amount"
        return f"an unknown amount, {format_cyx(self.at_least_micro_cyx)} to {format_cyx(self.at_most_micro_cyx)} CYX"

    @property
    def parts_text(self) -> str:
        """The formatted breakdown of the cost, or an empty string if it is unknown."""
        bill = Bill(PriceSplit(self.work_micro_cyx or 0, self.verification_micro_cyx or 0), self.minimum_claims)
        bonds = f"lost bonds {format_cyx(self.bonds_lost_micro_cyx)}" if self.bonds_lost_micro_cyx else ""
        return ", ".join(filter(None, (str(bill), bonds)))

    def __str__(self) -> str:
        locked = f", and {format_cyx(self.locked_micro_cyx)} CYX still locked" if self.locked_micro_cyx else ""
        return self.cost_text + locked

    @property
    def rows(self) -> list[tuple[str, str]]:
        """The (label, text) rows that display the cost and any refunds, locked funds and fees."""
        ended_contracts = [contract for contract in self.contracts if contract.status != "open"]
        suffix = f", over {len(ended_contracts)} contracts" if len(ended_contracts) > 1 else ""
        rows = [("cost", self.cost_text), ("paid for", self.parts_text and self.parts_text + suffix)]
        if self.returned_micro_cyx:
            rows.append(("returned", f"{format_cyx(self.returned_micro_cyx)} CYX"))
        if self.locked_micro_cyx:
            rows.append(("locked", f"{format_cyx(self.locked_micro_cyx)} CYX; the unspent part is refunded"))
        if unknown := sum(contract.status == "unknown" for contract in self.contracts):
            rows.append(
                (
                    "unknown",
                    f"the outcome of {unknown} of its contracts: use an RPC endpoint with transaction history (--rpc)",
                )
            )
        if self.returned_micro_cyx is not None:
            rows.append(("SOL fees", self.sol_text))
        return [(name, text) for name, text in rows if text]

    @property
    def sol_text(self) -> str:
        """The formatted transaction fees, or an empty string if the buyer paid none."""
        if self.lamports is None:
            return "unknown"
        return f"{format_sol(self.lamports)} SOL" if self.lamports else ""


UNKNOWN = Money(None, None, None, None, None, 0, 0, None, None, (), None, None, None)


@dataclass(frozen=True, slots=True)
class Limits:
    """A job's spending limits. `budget` bounds the prices, and `max_cost` also includes fees. 0 means no limit."""

    budget: int = 0
    max_cost: int = 0


@dataclass(frozen=True, slots=True)
class Allowance:
    """The amounts that a job's limits leave for its next contract.

    `price` bounds the work, and `cost` the work plus fees (0 for no bound). `limit` names the tighter limit.
    """

    price: int
    cost: int
    limit: str


def highest_price(max_cost: int, fee: int, instalments: int = 1) -> int:
    """Return the highest price whose `price_with_fees` stays within `max_cost`, or 0 if there is none."""
    return max(0, min(max_cost, (99 * max_cost - 100 * instalments * SIGNERS_MAX * fee) // 90))


@dataclass(frozen=True, slots=True)
class JobAccount:
    """A job's contracts in order, and the fees of the buyer's own transactions.

    `damaged` means that a record is unreadable and may have been a payment.
    """

    contracts: tuple[ContractRecord, ...] = ()
    fees: tuple[int | None, ...] = ()
    damaged: bool = False

    @property
    def started(self) -> tuple[ContractRecord, ...]:
        return tuple(record for record in self.contracts if record.status not in ("offered", "unsold"))

    @property
    def is_final(self) -> bool:
        """Whether the outcome of every contract is known."""
        return all(record.status in ("ended", "unsold") for record in self.contracts)

    @property
    def money(self) -> Money:
        total = sum(map(_money, self.started), Money(lamports=_total(self.fees)))
        return total + UNKNOWN if self.damaged else total

    def allowance(self, limits: Limits, fee: int, instalments: int = 1) -> Allowance:
        """Return what `limits` leave for a contract with this juror fee. Unsettled contracts count at their maximum."""
        bounds = [_bounds(record) for record in self.started]
        price_limits = [(max(0, limits.budget - sum(price for price, _ in bounds)), "budget")]
        cost = max(0, limits.max_cost - sum(cost for _, cost in bounds))
        if limits.max_cost:
            price_limits.append((highest_price(cost, fee, instalments), "max_cost"))
        price, limit = min(price_limits)
        return Allowance(0 if self.damaged else price, cost, limit)


def _total(amounts: Iterable[int | None]) -> int | None:
    total = 0
    for amount in amounts:
        if amount is None:
            return None
        total += amount
    return total


def _bounds(record: ContractRecord) -> tuple[int, int]:
    """Return the upper bounds on a contract's price for work and on its total cost."""
    contract = record.contract
    settlement = record.settlement
    if settlement is not None:
        return settlement.cost if settlement.price is None else settlement.price, settlement.cost
    if contract is None:
        return record.price, record.price + FORMER_FEES_LOCKED * record.fee
    if record.signed_units is not None:
        return (earned(contract.terms, record.signed_units),) * 2
    return contract.terms.work_price, contract.terms.price


def _money(record: ContractRecord) -> Money:
    """Return a contract's cost, split by purpose and by recipient. Fewer than four jurors leave the worker more."""
    money = _money_as_priced(record)
    money = replace(
        money,
        bids_micro_cyx=money.prices_micro_cyx,
        work_micro_cyx=money.prices_micro_cyx,
        verification_micro_cyx=money.juror_fees_micro_cyx,
        minimum_claims=int(record.has_minimum_claim),
    )
    fees = record.juror_fees
    if fees is None or record.contract is None or money.cost_micro_cyx is None:
        return money
    if fees.units != record.contract.paid_units:
        return replace(money, prices_micro_cyx=None, juror_fees_micro_cyx=None)
    amount = min(fees.amount, money.cost_micro_cyx)  # The worker pays any fees beyond the price.
    return replace(money, prices_micro_cyx=money.cost_micro_cyx - amount, juror_fees_micro_cyx=amount)


def _money_as_priced(record: ContractRecord) -> Money:
    """Return a contract's cost as if its jurors had got all that it charged for verification."""
    contract = record.contract
    settlement = record.settlement
    name = base58(record.job)
    worker = base58(record.worker) if record.worker else ""
    if settlement is not None:
        contract_money = ContractMoney(name, worker, settlement.ending, settlement.cost, 0, settlement.cost)
        cost = settlement.cost
        if settlement.price is None:
            return Money.of_sum(cost, contract_money)
        parts = settlement.price, settlement.fees, settlement.bond, settlement.returned
        return Money(cost, *parts, 0, cost, cost, settlement.lamports, (contract_money,))
    max_cost = _bounds(record)[1] if contract is not None or record.fee else None  # an earlier release recorded no fee
    spent, price = (0, 0) if contract is None else (contract.spent, paid_split(contract).work)
    if record.status == "unknown":
        contract_money = ContractMoney(name, worker, "unknown", None, 0, max_cost)
        return Money(None, None, None, None, None, 0, spent, max_cost, None, (contract_money,))
    cost = spent
    if contract is not None and record.signed_units is not None:  # the worker can collect it at any time
        cost = price = max(spent, earned(contract.terms, record.signed_units))
    locked = _bounds(record)[1] if contract is None else contract.terms.price - cost
    contract_money = ContractMoney(name, worker, "open", cost, locked, max_cost)
    return Money(cost, price, cost - price, 0, 0, locked, spent, max_cost, 0, (contract_money,))
