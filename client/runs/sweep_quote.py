"""Gives the runs of a sweep one quote, and divides its spending limits among them.

Each run gets a fixed share of `max_cost`, in proportion to its lowest cost. With a limit of 12 CYX and runs of 1, 1 and
2 CYX, the shares are 3, 3 and 6. A share is stored with its job, so the sum holds whichever process resumes a run.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ...protocol.errors import CauseCode, LocalError
from ...protocol.problems import Problem
from ...protocol.units import format_cyx
from ...scheduler.buyer.quote import Quote
from ...scheduler.buyer.request import JobRequest
from ..requester.estimate import Estimate, estimate_of
from ..requester.session import JobSession


async def run_estimates(session: JobSession, requests: Sequence[JobRequest]) -> list[Estimate]:
    """Estimate each run on the same offers, and the start of the first. Raises LocalError if no node can take a run."""
    service = session.service
    first = await session.estimate(requests[0])
    _check_sellable([first], len(requests))
    quotes = [await service.with_jury(Quote.of(await service.resolved(request))) for request in requests]
    # Nothing is awaited between two prices. A node's new offer would otherwise distort the runs' shares of a limit.
    estimates = [estimate_of(service, quote) for quote in quotes]
    _check_sellable(estimates, len(requests))
    estimates[0] = replace(
        estimates[0], starts_in_s=first.starts_in_s, is_paused=first.is_paused, is_start_unknown=first.is_start_unknown
    )
    return estimates


def _check_sellable(estimates: Sequence[Estimate], run_count: int) -> None:
    for number, estimate in enumerate(estimates, 1):
        if estimate.reason:
            raise Problem(f"run {number} of {run_count}: {estimate.reason}", estimate.fix).as_error(LocalError)


async def total_estimate(session: JobSession, request: JobRequest, estimates: Sequence[Estimate]) -> Estimate:
    """Add up the runs' prices. Their times are spread over the live nodes that can take `request`."""
    node_count = max(1, len(session.service.providers.online(await session.service.resolved(request))))
    totals = {}
    for name in Estimate.__slots__:
        if name.endswith("_micro_cyx"):
            totals[name] = sum(getattr(estimate, name) for estimate in estimates)
        elif name.startswith("duration_"):
            busy_s = [0] * node_count
            for estimate in estimates:
                busy_s[busy_s.index(min(busy_s))] += getattr(estimate, name) or 0
            totals[name] = max(busy_s)
    totals["budget_micro_cyx"] = request.terms.budget or totals["budget_micro_cyx"]
    return replace(estimates[0], jobs=len(estimates), **totals)


def with_shares(requests: Sequence[JobRequest], estimates: Sequence[Estimate]) -> list[JobRequest]:
    """Replace the limits of the whole sweep, which each request has, by that run's share. Raises LocalError."""
    terms = requests[0].terms
    costs = shares("max_cost", terms.max_cost, [estimate.cost_low_micro_cyx for estimate in estimates])
    budgets = shares("budget", terms.budget, [estimate.price_low_micro_cyx for estimate in estimates])
    return [
        request.with_terms(max_cost=cost, budget=budget)
        for request, cost, budget in zip(requests, costs, budgets, strict=True)
    ]


def shares(name: str, limit: int, lowest_costs: Sequence[int]) -> list[int]:
    """Divide a limit so that each share covers its run's lowest cost, or raise LocalError. 0 means no limit."""
    needed = sum(lowest_costs)
    if 0 < limit < needed:
        raise LocalError(
            f"{format_cyx(limit)} CYX is too little: it covers all {len(lowest_costs)} runs, which need at least "
            f"{format_cyx(needed)} CYX",
            field=name,
            fix=f"allow at least {format_cyx(needed)} CYX, or give fewer values",
        ).caused_by(CauseCode.SPENDING_LIMIT)
    return [limit * cost // needed for cost in lowest_costs]
