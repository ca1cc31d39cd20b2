"""The program's arithmetic and deadlines, for bids, receipts and explanations (docs/contracts.md)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from ..units import MicroCyx, NodeId
from .accounts import Config, Contract, Terms, Waits
from .draw import SIGNERS_MAX


def earned(terms: Terms, units: int) -> MicroCyx:
    """The price of a contract's first `units`."""
    return MicroCyx(terms.price * units // terms.units)


def claim_price(terms: Terms, paid_units: int, units: int) -> MicroCyx:
    """The price of `units` that follow those that are paid."""
    return MicroCyx(earned(terms, paid_units + units) - earned(terms, paid_units))


def deposit(terms: Terms, price: int, config: Config) -> MicroCyx:
    """The stake that a claim of this price locks, and loses unless it is paid."""
    return MicroCyx(SIGNERS_MAX * terms.fee + price // config.deposit_divisor if terms.min_jury else 0)


def largest_deposit(terms: Terms, config: Config) -> MicroCyx:
    """The stake that a worker needs for any claim of a contract."""
    return deposit(terms, earned(terms, terms.instalment) + 1, config) if terms.instalment else MicroCyx(0)


def least_deposit(kind: str, terms: Terms, config: Config) -> MicroCyx:
    """The stake with which a worker can begin a contract. Answers cannot be cut into shorter claims."""
    units = _shortest_first_claim(terms) if kind in ("train", "predict") else terms.instalment
    return largest_deposit(replace(terms, instalment=units), config)


def first_claim_units(terms: Terms, free_stake: int, config: Config) -> int:
    """A whole instalment, or as much of it as the stake covers."""
    if free_stake >= largest_deposit(terms, config):
        return terms.instalment
    price = (free_stake - SIGNERS_MAX * terms.fee) * config.deposit_divisor
    return max(_shortest_first_claim(terms), min(terms.instalment, price * terms.units // max(1, terms.price)))


def next_claim_units(terms: Terms, previous_units: int, config: Config) -> int:
    """Claims grow to a whole instalment. The deposit grows by a third of the last claim's price at most, which that
    claim's pay covers."""
    return min(terms.instalment, previous_units + previous_units * min(3, config.deposit_divisor) // 3)


def _shortest_first_claim(terms: Terms) -> int:
    """Jurors get at most half of its price."""
    return min(terms.instalment, 2 * break_even_units(terms))


def worker_pay(price: int, fees: int) -> int:
    """90 % of a claim's price, less the part of the `fees` that 9 % of it do not cover. It can be negative."""
    tenth = price // 10
    return price - tenth - max(0, fees - (tenth - price // 100))


def payments(price: int, fee: int, worker: NodeId, signers: Sequence[NodeId], treasury: NodeId) -> Counter[NodeId]:
    """Who gets what of a paid claim's price. The treasury gets what worker and signers leave."""
    paid = Counter(dict.fromkeys(signers, fee))
    paid[worker] += worker_pay(price, fee * len(signers))
    paid[treasury] += price - sum(paid.values())
    return paid


def break_even_units(terms: Terms) -> int:
    """The fewest units whose price pays a full majority of jurors. A smaller claim costs its worker money."""
    fees = SIGNERS_MAX * terms.fee
    price = -(-100 * fees // 99) + 2 if fees else 0  # the shares are rounded down
    return max(1, min(terms.instalment, -(-price * terms.units // max(1, terms.price))))


def closing_charge(terms: Terms, paid_units: int, units: int) -> int:
    """The units charged by a claim of `units` after which the order has nothing left to do: its next unit fails, or
    its answers were shorter than allowed. The price spreads the jurors' fees over all units, and this claim has to pay
    them whole."""
    room = min(terms.instalment, terms.units - paid_units)
    unpaid_fees = -(-max(0, room - units) * (terms.price - terms.work_price) // max(1, terms.price))
    return min(room, max(units + unpaid_fees, break_even_units(terms)))


def may_claim(contract: Contract) -> bool:
    """Whether the program takes another claim. A notice leaves one, which may be replaced once."""
    allowed = 1 if contract.claim is None else 2
    has_units = contract.terms.instalment > 0 and contract.paid_units < contract.terms.units
    return not contract.closed and has_units and contract.late_claims < allowed


def closable_from(contract: Contract, waits: Waits) -> int | None:
    """The first slot in which the buyer may close the contract as it stands; None before its notice."""
    if not contract.notice_slot:
        return None
    if contract.claim is not None:
        return contract.claim.slot + contract.terms.judging_slots
    return max(contract.notice_slot, contract.paid_slot) + waits.notice


def instalment_slots(terms: Terms) -> int:
    """The time that was bid for one instalment, or for a whole conversation."""
    return -(-terms.work_slots * (terms.instalment or terms.units) // terms.units)
