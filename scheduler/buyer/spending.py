"""Applies a job's spending limits to its quotes, and builds the errors for limits that are too low."""

from __future__ import annotations

from dataclasses import replace

from ...protocol.errors import CauseCode, LocalError
from ...protocol.job_kinds import traits
from ...protocol.limits.job import DEFAULT_BUDGET_PRICES
from ...protocol.limits.shared import AMOUNT_MAX
from ...protocol.units import MicroCyx, format_cyx
from .log.account import Allowance, JobAccount, Limits, highest_price
from .quote import Quote


def within_limits(quote: Quote) -> Quote:
    """Return `quote` with the whole job's budget set, and its first price limit reduced to fit `max_cost`."""
    multiplier = DEFAULT_BUDGET_PRICES if quote.default_budget and not traits(quote.request.kind).is_interactive else 1
    budget = quote.job_budget or min(AMOUNT_MAX, multiplier * quote.price_limit)
    max_cost = quote.request.terms.max_cost
    price_limit = min(quote.price_limit, highest_price(max_cost, quote.fee)) if max_cost else quote.price_limit
    return replace(quote, job_budget=budget, price_limit=MicroCyx(price_limit), cost_left=max_cost)


def check_max_cost(max_cost: int, cheapest: int, needed: int) -> None:
    """Raise LocalError if `max_cost` is below `needed`, which is the `cheapest` price plus jurors' fees."""
    if 0 < max_cost < needed:
        raise LocalError(
            f"{format_cyx(max_cost)} CYX is too little: the job costs at least {format_cyx(needed)} CYX, which is "
            f"{format_cyx(cheapest)} for work at the lowest price and {format_cyx(needed - cheapest)} for verification",
            field="max_cost",
            fix=f"allow at least {format_cyx(needed)} CYX, or submit a smaller job",
        ).caused_by(CauseCode.SPENDING_LIMIT)


def likely_price(rest: Quote, account: JobAccount) -> int:
    """Estimate the price of a job's remaining work: the higher of the median live price and the last worker's."""
    last_terms = next(
        (record.contract.terms for record in reversed(account.started) if record.contract is not None), None
    )
    return max(
        1,
        rest.going_price,
        last_terms.work_price * rest.request.units // last_terms.units if last_terms is not None else 0,
    )


def exhausted(account: JobAccount, limits: Limits, allowance: Allowance, expected_price: int) -> LocalError:
    """Return the error for limits that leave less than the expected price of the remaining work."""
    limit = limits.budget if allowance.limit == "budget" else limits.max_cost
    text = (
        f"the rest costs about {format_cyx(expected_price)} CYX, and a {allowance.limit} of {format_cyx(limit)} leaves "
        f"{format_cyx(allowance.price)}: paid so far {account.money}"
    )
    fix = f"submit it again with a higher {allowance.limit}"
    return LocalError(text, field=allowance.limit, fix=fix).caused_by(CauseCode.SPENDING_LIMIT)
