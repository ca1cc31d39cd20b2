"""The program's arithmetic and deadlines, for bids, receipts and explanations (docs/internals/contracts.md)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace

from ..job_kinds import traits
from ..units import MicroCyx, NodeId, format_cyx
from .accounts import Config, Contract, Terms, Waits
from .draw import SIGNERS_MAX


@dataclass(frozen=True, slots=True)
class PriceSplit:
    """What a buyer pays, split as every quote, bill and receipt shows it. The two parts add up to the cost."""

    work: int = 0
    verification: int = 0

    def __add__(self, other: PriceSplit) -> PriceSplit:
        return PriceSplit(self.work + other.work, self.verification + other.verification)

    def __str__(self) -> str:
        parts = {"work": self.work, "verification": self.verification}
        return ", ".join(f"{name} {format_cyx(amount)}" for name, amount in parts.items() if amount)


def split_price(cost: int, bid: int, paid_units: int = 1, units: int = 1) -> PriceSplit:
    """Split the `cost` of `paid_units`. Work is their share of the `bid` for all `units`, and verification is the rest.

    The split ignores who gets the money. A price covers four jurors for each claim, and the worker keeps the fees of
    those who do not sign.
    """
    work = min(cost, bid * paid_units // units)
    return PriceSplit(work, cost - work)


def earned(terms: Terms, units: int) -> MicroCyx:
    """Return the price of a contract's first `units`."""
    return MicroCyx(terms.price * units // terms.units)


def claim_price(terms: Terms, paid_units: int, units: int) -> MicroCyx:
    """Return the price of `units` that follow those that are paid."""
    return MicroCyx(earned(terms, paid_units + units) - earned(terms, paid_units))


def deposit(terms: Terms, price: int, config: Config) -> MicroCyx:
    """Return the stake that a claim of this price locks, and loses unless it is paid."""
    return MicroCyx(SIGNERS_MAX * terms.fee + price // config.deposit_divisor if terms.min_jury else 0)


def largest_deposit(terms: Terms, config: Config) -> MicroCyx:
    """Return the stake that a worker needs for any claim of a contract."""
    return deposit(terms, earned(terms, terms.instalment) + 1, config) if terms.instalment else MicroCyx(0)


def min_deposit(kind: str, terms: Terms, config: Config) -> MicroCyx:
    """Return the minimum stake needed to start a contract. An inference job cannot begin with a shorter claim."""
    units = _shortest_first_claim(terms) if traits(kind).has_instalments else terms.instalment
    return largest_deposit(replace(terms, instalment=units), config)


def first_claim_units(terms: Terms, free_stake: int, config: Config) -> int:
    """Return the units of the first claim: a whole instalment, or as much of one as the stake covers."""
    if free_stake >= largest_deposit(terms, config):
        return terms.instalment
    price = (free_stake - SIGNERS_MAX * terms.fee) * config.deposit_divisor
    return max(_shortest_first_claim(terms), min(terms.instalment, price * terms.units // max(1, terms.price)))


def next_claim_units(terms: Terms, previous_units: int, config: Config) -> int:
    """Return the units of the next claim, which grow until they reach a whole instalment.

    The deposit grows by at most a third of the previous claim's price, so the pay for that claim covers the increase.
    """
    return min(terms.instalment, previous_units + previous_units * min(3, config.deposit_divisor) // 3)


def _shortest_first_claim(terms: Terms) -> int:
    """Return the units of the smallest first claim, for which jurors get at most half of the price."""
    return min(terms.instalment, 2 * break_even_units(terms))


def worker_pay(price: int, fees: int) -> int:
    """Return 90 % of a claim's price, less any `fees` above 9 % of the price. The result can be negative."""
    tenth = price // 10
    return price - tenth - max(0, fees - (tenth - price // 100))


def payments(price: int, fee: int, worker: NodeId, signers: Sequence[NodeId], treasury: NodeId) -> Counter[NodeId]:
    """Split a paid claim's price among the worker, the signing jurors and the treasury, which gets the remainder."""
    amounts = Counter(dict.fromkeys(signers, fee))
    amounts[worker] += worker_pay(price, fee * len(signers))
    amounts[treasury] += price - sum(amounts.values())
    return amounts


def break_even_units(terms: Terms) -> int:
    """Return the fewest units whose price pays a full majority of jurors. A smaller claim costs its worker money."""
    fees = SIGNERS_MAX * terms.fee
    price = -(-100 * fees // 99) + 2 if fees else 0  # the shares are rounded down
    return max(1, min(terms.instalment, -(-price * terms.units // max(1, terms.price))))


def closing_charge(terms: Terms, paid_units: int, units: int) -> int:
    """Return the units charged for a claim of `units` that ends its order early.

    An order ends early if its next unit fails, or if its responses are shorter than allowed. The price spreads the
    jurors' fees over all units, so the shorter claim is charged extra to cover them.
    """
    max_units = min(terms.instalment, terms.units - paid_units)
    unpaid_fees = -(-max(0, max_units - units) * (terms.price - terms.work_price) // max(1, terms.price))
    return min(max_units, max(units + unpaid_fees, break_even_units(terms)))


def may_claim(contract: Contract) -> bool:
    """Return whether the program accepts another claim.

    An open claim can only be repeated, and only once it has a jury. A notice leaves one claim and one repeat.
    """
    if contract.claim is not None and not contract.claim.jury:
        return False
    max_late_claims = 1 if contract.claim is None else 2
    has_units = contract.terms.instalment > 0 and contract.paid_units < contract.terms.units
    return not contract.closed and has_units and contract.late_claims < max_late_claims


def closable_from(contract: Contract, waits: Waits) -> int | None:
    """Return the first slot in which the buyer may close the contract as it stands; None before its notice."""
    if not contract.notice_slot:
        return None
    if contract.claim is not None:
        return contract.claim.slot + contract.terms.judging_slots
    return max(contract.notice_slot, contract.paid_slot) + waits.notice


def instalment_slots(terms: Terms) -> int:
    """Return the time that was bid for one instalment, or for a whole conversation."""
    return -(-terms.work_slots * (terms.instalment or terms.units) // terms.units)
