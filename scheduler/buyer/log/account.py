"""The account of a job: its money over all of its contracts, and how much its limits leave for the next one.

Amounts are micro-CYX. Every view of a job shows `Money`; nothing else adds up costs.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ....protocol.contract.draw import SIGNERS_MAX
from ....protocol.contract.money import earned
from ....protocol.units import base58, format_cyx, format_sol
from .costs import ContractRecord
from .settlement import work_paid

FORMER_FEES_LOCKED = 5  # beside the price, by a contract from before release 0.4.0


@dataclass(frozen=True, slots=True)
class ContractMoney:
    """One contract of a job. `status` is `open`, `unknown`, or how it ended: `paid`, `refunded`, or before
    release 0.4.0 also `condemned` and `inconclusive`. The cost of an open contract is what it has paid so far, or what
    the buyer of a finished conversation has signed for."""

    job_id: str
    worker: str
    status: str
    cost_micro_cyx: int | None
    locked_micro_cyx: int
    at_most_micro_cyx: int | None


@dataclass(frozen=True, slots=True)
class Money:
    """What a job has cost its buyer. An amount that cannot be known is None, never 0.

    `cost` has left the wallet for good, and is `prices + juror_fees + bonds_lost`. `locked` lies in open
    contracts, and will be paid or returned. Once those have ended, the cost lies between `at_least` and `at_most`.
    `lamports` are the SOL that the buyer spent on transactions.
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

    @classmethod
    def of_sum(cls, cost: int, *contracts: ContractMoney) -> Money:
        """Where only the cost is known, and not its parts."""
        return cls(cost, None, None, None, None, 0, cost, cost, None, contracts)

    def __add__(self, other: Money) -> Money:
        def both(name: str) -> int | None:
            return _total((getattr(self, name), getattr(other, name)))

        return Money(
            cost_micro_cyx=both("cost_micro_cyx"),
            prices_micro_cyx=both("prices_micro_cyx"),
            juror_fees_micro_cyx=both("juror_fees_micro_cyx"),
            bonds_lost_micro_cyx=both("bonds_lost_micro_cyx"),
            returned_micro_cyx=both("returned_micro_cyx"),
            locked_micro_cyx=self.locked_micro_cyx + other.locked_micro_cyx,
            at_least_micro_cyx=self.at_least_micro_cyx + other.at_least_micro_cyx,
            at_most_micro_cyx=both("at_most_micro_cyx"),
            lamports=both("lamports"),
            contracts=self.contracts + other.contracts,
        )

    @property
    def cost_text(self) -> str:
        """The cost alone, with its unit."""
        if self.cost_micro_cyx is not None:
            return f"{format_cyx(self.cost_micro_cyx)} CYX"
        if self.at_most_micro_cyx is None:
            return "an unknown amount"
        return f"an unknown amount, {format_cyx(self.at_least_micro_cyx)} to {format_cyx(self.at_most_micro_cyx)} CYX"

    @property
    def parts_text(self) -> str:
        """What the cost consists of; empty where that is not known."""
        parts = {
            "work": self.prices_micro_cyx, "verification": self.juror_fees_micro_cyx,
            "lost bonds": self.bonds_lost_micro_cyx,
        }  # fmt: skip
        return ", ".join(f"{name} {format_cyx(amount)}" for name, amount in parts.items() if amount)

    def __str__(self) -> str:
        locked = f", and {format_cyx(self.locked_micro_cyx)} CYX still locked" if self.locked_micro_cyx else ""
        return self.cost_text + locked

    @property
    def rows(self) -> list[tuple[str, str]]:
        """For a person: the cost, and whatever else there is to say."""
        ended = [one for one in self.contracts if one.status != "open"]
        over = f", over {len(ended)} contracts" if len(ended) > 1 else ""
        rows = [("cost", self.cost_text), ("paid for", self.parts_text and self.parts_text + over)]
        if self.returned_micro_cyx:
            rows.append(("returned", f"{format_cyx(self.returned_micro_cyx)} CYX"))
        if self.locked_micro_cyx:
            rows.append(("locked", f"{format_cyx(self.locked_micro_cyx)} CYX; the unspent part is refunded"))
        if unknown := sum(one.status == "unknown" for one in self.contracts):
            rows.append(
                (
                    "unknown",
                    f"the outcome of {unknown} of its contracts: use an RPC endpoint with transaction history (--rpc)",
                )
            )
        if self.prices_micro_cyx is not None:
            rows.append(("SOL fees", self.sol_text))
        return [(name, text) for name, text in rows if text]

    @property
    def sol_text(self) -> str:
        """Empty where the buyer paid no SOL."""
        if self.lamports is None:
            return "unknown"
        return f"{format_sol(self.lamports)} SOL" if self.lamports else ""


UNKNOWN = Money(None, None, None, None, None, 0, 0, None, None)


@dataclass(frozen=True, slots=True)
class Limits:
    """Of a whole job. `budget` bounds its prices, `max_cost` all that it can cost; 0 means no such limit."""

    budget: int = 0
    max_cost: int = 0


@dataclass(frozen=True, slots=True)
class Allowance:
    """What a job's limits leave for its next contract: a `price` for the work, and a `cost` with the fees (0: any).
    `limit` names the one that allows less."""

    price: int
    cost: int
    limit: str


def highest_price(max_cost: int, fee: int, instalments: int = 1) -> int:
    """The highest price for work whose `price_with_fees` stays within `max_cost`; 0 if there is none."""
    return max(0, min(max_cost, (99 * max_cost - 100 * instalments * SIGNERS_MAX * fee) // 90))


@dataclass(frozen=True, slots=True)
class JobAccount:
    """The contracts of a job in their order, and the fees of the buyer's own transactions. `damaged`: some record
    cannot be read, and it may have been a payment."""

    contracts: tuple[ContractRecord, ...] = ()
    fees: tuple[int | None, ...] = ()
    damaged: bool = False

    @property
    def started(self) -> tuple[ContractRecord, ...]:
        return tuple(one for one in self.contracts if one.status not in ("offered", "unsold"))

    @property
    def is_final(self) -> bool:
        """Whether the chain can add nothing about its contracts."""
        return all(one.status in ("ended", "unsold") for one in self.contracts)

    @property
    def money(self) -> Money:
        total = sum(map(_money, self.started), Money(lamports=_total(self.fees)))
        return total + UNKNOWN if self.damaged else total

    def allowance(self, limits: Limits, fee: int, instalments: int = 1) -> Allowance:
        """For a contract with this juror's fee. One whose ending is unknown counts with the most that it can cost."""
        bounds = [_bounds(one) for one in self.started]
        within = [(max(0, limits.budget - sum(price for price, _ in bounds)), "budget")]
        cost = max(0, limits.max_cost - sum(cost for _, cost in bounds))
        if limits.max_cost:
            within.append((highest_price(cost, fee, instalments), "max_cost"))
        price, limit = min(within)
        return Allowance(0 if self.damaged else price, cost, limit)


def _total(amounts: Iterable[int | None]) -> int | None:
    total = 0
    for amount in amounts:
        if amount is None:
            return None
        total += amount
    return total


def _bounds(record: ContractRecord) -> tuple[int, int]:
    """The most that a contract pays for its work, and the most that it costs."""
    contract = record.contract
    settled = record.settlement
    if settled is not None:
        return settled.cost if settled.price is None else settled.price, settled.cost
    if contract is None:
        return record.price, record.price + FORMER_FEES_LOCKED * record.fee
    if record.signed_units is not None:
        return (earned(contract.terms, record.signed_units),) * 2
    return contract.terms.work_price, contract.terms.price


def _money(record: ContractRecord) -> Money:
    contract = record.contract
    settled = record.settlement
    name = base58(record.job)
    worker = base58(record.worker) if record.worker else ""
    if settled is not None:
        line = ContractMoney(name, worker, settled.ending, settled.cost, 0, settled.cost)
        cost = settled.cost
        if settled.price is None:
            return Money.of_sum(cost, line)
        parts = settled.price, settled.fees, settled.bond, settled.returned
        return Money(cost, *parts, 0, cost, cost, settled.lamports, (line,))
    most = _bounds(record)[1] if contract is not None or record.fee else None  # an earlier release recorded no fee
    spent, price = (0, 0) if contract is None else (contract.spent, work_paid(contract))
    if record.status == "unknown":
        line = ContractMoney(name, worker, "unknown", None, 0, most)
        return Money(None, None, None, None, None, 0, spent, most, None, (line,))
    cost = spent
    if contract is not None and record.signed_units is not None:  # the worker can collect it at any time
        cost = price = max(spent, earned(contract.terms, record.signed_units))
    locked = _bounds(record)[1] if contract is None else contract.terms.price - cost
    line = ContractMoney(name, worker, "open", cost, locked, most)
    return Money(cost, price, cost - price, 0, 0, locked, spent, most, 0, (line,))
