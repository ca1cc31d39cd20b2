"""Parses budgets and prints price estimates."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import TYPE_CHECKING

from ...protocol.errors import LocalError
from ...protocol.units import MicroCyx, format_cyx, parse_cyx

if TYPE_CHECKING:
    from rich.console import Console

    from ...client.requester.estimate import Estimate
    from ...scheduler.buyer.terms import JobTerms


def parse_budget(text: str | None, *, field: str = "budget") -> MicroCyx:
    """Convert a budget from CYX to micro-CYX. Returns 0 if none was given, and refuses an explicit 0."""
    if text is None:
        return MicroCyx(0)
    budget = parse_cyx(text, field=field)
    if not budget:
        raise LocalError("is zero", field=field, fix="give an amount above 0")
    return budget


def show_estimate(console: Console, estimate: Estimate, terms: JobTerms, *, limits: bool) -> None:
    """Print a job's estimate and, with `limits`, its budget and the `max_cost` that it needs.

    Without `limits`, the job is about to be submitted and will itself report why it cannot be sold, so that reason is
    omitted. The exception is a job with a budget and no provider, which first waits for one.
    """
    from ...client.requester.estimate import NoProviderEstimate

    lines = [str(estimate)]
    if estimate.reason and not limits:
        if not isinstance(estimate, NoProviderEstimate) or not terms.budget:
            return
        lines = [f"warning: {estimate.reason}; the job waits for one"]
    if limits and estimate.shows_prices and not estimate.reason:
        default = "" if terms.budget else " (the default, which leaves room for higher prices after a failover)"
        costs = dict.fromkeys(map(format_cyx, (estimate.cost_low_micro_cyx, estimate.cost_high_micro_cyx)))
        cost_range = f"{' to '.join(costs)} CYX"
        lines.append(
            f"budget: {format_cyx(estimate.budget_micro_cyx)} CYX{default}; a max_cost has to cover {cost_range}"
        )
    if 0 < terms.budget < estimate.price_low_micro_cyx:
        lines.append(f"the budget of {format_cyx(terms.budget)} CYX is below the lowest price")
    console.print("\n".join(lines), highlight=False, markup=False, soft_wrap=True)


def estimate_json(estimate: Estimate) -> str:
    min_cost = estimate.cost_low_micro_cyx or None
    return json.dumps({**asdict(estimate), "required_max_cost_micro_cyx": min_cost})
