"""Gives some jobs tight spending limits in runs with faults or cheaters, where a job may need a second contract.

On a private network money is free, so nobody sets a limit.
"""

from __future__ import annotations

from random import Random
from statistics import median_low

from ...protocol.units import MicroCyx
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.service import BuyerService
from ..plan import Plan

LIMITED_SHARE = 0.25
"""The probability that a job has a budget and, independently, that it has a `max_cost`."""
SLACK = (1.05, 1.6)
"""The range of a limit, as a multiple of one contract at the median live price. It never covers two contracts."""


async def limited_request(plan: Plan, number: int, service: BuyerService, request: JobRequest) -> JobRequest:
    """Return `request` with spending limits derived from the seed, the job's number and the live prices."""
    rng = Random(f"{plan.seed}/limits/{number}")
    budget, max_cost = (rng.uniform(*SLACK) if rng.random() < LIMITED_SHARE else 0.0 for _ in range(2))
    if not (budget or max_cost) or plan.private or (plan.faults == "none" and not plan.cheaters):
        return request
    quote = await service.priced(request)
    price = quote.going_price
    cost = median_low(service.costs(request) or [0])
    return request.with_terms(budget=MicroCyx(round(budget * price)), max_cost=round(max_cost * cost))
