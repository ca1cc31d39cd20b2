"""Reads from a receipt's evidence what its buyer has paid for work and for verification."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from ..contract.money import PriceSplit, split_price
from ..job_kinds import traits
from .frozen import protocol3, receipt5
from .frozen.receipt2 import Settled
from .receipt import contract_receipts, is_version_1, open_receipt

MINIMUM_CLAIM = "a minimum claim billed more than was computed"


@dataclass(frozen=True, slots=True)
class Bill:
    """The cost of all contracts in a receipt."""

    split: PriceSplit
    minimum_claims: int

    def __str__(self) -> str:
        return f"{self.split}; {MINIMUM_CLAIM}" if self.minimum_claims else str(self.split)


def receipt_bill(receipt: dict[str, Any]) -> Bill | None:
    """Return the bill of a verified receipt. One of release 0.1.0 has no contracts, and gives None."""
    if is_version_1(receipt):
        return None
    split = PriceSplit()
    minimum_claims = 0
    for part in contract_receipts(receipt):
        settled = open_receipt(part)
        terms = settled.contract.terms
        # Before protocol 3, the price was the bid, and the jurors' fees came on top.
        bid = terms.work_price if isinstance(terms, protocol3.Terms) else terms.price
        cost = sum(part["paid"][recipient] for recipient in ("worker", "jurors", "treasury"))
        split += split_price(cost, bid, part["units"]["paid"], terms.units)
        minimum_claims += has_minimum_claim(settled)
    return Bill(split, minimum_claims)


def has_minimum_claim(settled: Settled) -> bool:
    """Return whether a contract has ended early with a claim that bills more units than it has, to pay its jurors.

    An inference job's claim counts prompts and bills tokens, so the two cannot be compared.
    """
    if not isinstance(settled, receipt5.Settled) or traits(settled.award.announce.kind).may_end_early:
        return False
    return any(instalment.claim.charged > instalment.claim.units for instalment in settled.instalments)
