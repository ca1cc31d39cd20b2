"""A job's limits applied to its orders, and what the user is told when they are in the way."""

from __future__ import annotations

from dataclasses import replace

from ...protocol.errors import LocalError
from ...protocol.limits.job import DEFAULT_BUDGET_PRICES
from ...protocol.limits.shared import AMOUNT_MAX
from ...protocol.units import MicroCyx, format_cyx
from .log.account import Allowance, JobAccount, Limits, highest_price
from .quote import Quote


def within_limits(quote: Quote) -> Quote:
    """With the budget of the whole job, and a first price limit that keeps to `max_cost`."""
    times = DEFAULT_BUDGET_PRICES if quote.default_budget and quote.request.kind != "converse" else 1
    budget = quote.job_budget or min(AMOUNT_MAX, times * quote.price_limit)
    max_cost = quote.request.terms.max_cost
    highest = min(quote.price_limit, highest_price(max_cost, quote.fee)) if max_cost else quote.price_limit
    return replace(quote, job_budget=budget, price_limit=MicroCyx(highest), cost_left=max_cost)


def check_max_cost(max_cost: int, cheapest: int, needed: int) -> None:
    """LocalError if `max_cost` does not cover the cheapest contract, whose price is `needed` with the fees."""
    if 0 < max_cost < needed:
        raise LocalError(
            f"{format_cyx(max_cost)} CYX is too little: the job costs at least {format_cyx(needed)} CYX, which is "
            f"{format_cyx(cheapest)} for the lowest price and {format_cyx(needed - cheapest)} for jurors' fees",
            field="max_cost",
            fix=f"allow at least {format_cyx(needed)} CYX, or submit a smaller job",
        )


def likely_price(rest: Quote, account: JobAccount) -> int:
    """What the rest of a job should sell for: the median live price, or what the last worker asked for as much."""
    last = next((one.contract.terms for one in reversed(account.started) if one.contract is not None), None)
    return max(1, rest.going_price, last.work_price * rest.request.units // last.units if last is not None else 0)


def exhausted(account: JobAccount, limits: Limits, allowance: Allowance, likely: int) -> LocalError:
    """Why the limits leave less than the rest should cost."""
    limit = limits.budget if allowance.limit == "budget" else limits.max_cost
    text = (
        f"the rest costs about {format_cyx(likely)} CYX, and a {allowance.limit} of {format_cyx(limit)} leaves "
        f"{format_cyx(allowance.price)}: paid so far {account.money}"
    )
    return LocalError(text, field=allowance.limit, fix=f"submit it again with a higher {allowance.limit}")
