"""Tight limits for some jobs of a world with faults or cheaters: that is where a job needs a second contract."""

from __future__ import annotations

from random import Random
from statistics import median_low

from ...protocol.units import MicroCyx
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.service import BuyerService
from ..plan import Plan

LIMITED_SHARE = 0.25  # of the jobs have a budget, and independently a max_cost
SLACK = (1.05, 1.6)  # times what one contract needs at the median live price: never enough for two


async def limited_request(plan: Plan, number: int, service: BuyerService, request: JobRequest) -> JobRequest:
    """Job `number` with the limits that follow from the seed and the live prices."""
    rng = Random(f"{plan.seed}/limits/{number}")
    budget, max_cost = (rng.uniform(*SLACK) if rng.random() < LIMITED_SHARE else 0.0 for _ in range(2))
    if not (budget or max_cost) or (plan.faults == "none" and not plan.cheaters):
        return request
    quoted = await service.priced(request)
    price = quoted.going_price
    cost = median_low(service.costs(request) or [0])
    return request.with_terms(budget=MicroCyx(round(budget * price)), max_cost=round(max_cost * cost))
