"""A provider's price rule, and what it gets to see.

A rule is a function `price(job, node, market)` that returns the job's price in CYX, or None to decline. People write
these functions, so amounts here are floats in CYX. The bidder rounds the result to micro-CYX.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec import Struct

from ..errors import CyxError


class PricedJob(Struct, frozen=True, kw_only=True):
    """An announced job that the node could take."""

    kind: str  # train, predict or script
    buyer: str  # The buyer's id.
    seconds: float  # How long the job would hold this node's slots, times their number.
    memory_mb: int
    data_mb: int
    fixed_price: float  # The price by the default rule.
    max_price: float  # The most that the buyer pays.


class PricingNode(Struct, frozen=True, kw_only=True):
    """The node's costs and load. `rate` and `cost` are CYX per second and slot."""

    device: str  # cpu or cuda
    rate: float
    cost: float
    slots: int
    busy_slots: int
    utilization: float  # The share of the last ten minutes for which its slots were sold.


class SeenSale(Struct, frozen=True, kw_only=True):
    """An award that the node has heard. Nobody has checked that it was paid."""

    age_s: float
    rate: float  # The winning price, divided by the `seconds` that this node would have needed.
    bids: int
    is_own: bool  # Whether this node won.


class SeenMarket(Struct, frozen=True, kw_only=True):
    """What the node has heard in the job's pool."""

    sales: tuple[SeenSale, ...]  # The latest ones, oldest first.
    jobs_per_minute: float  # Announced jobs over the last ten minutes, whether sold or not.
    providers: int  # The registered nodes, with this one.


class PriceRuleFailed(CyxError):
    """A price rule raised an error, took too long, or returned something other than a price or None."""


PriceRule = Callable[[PricedJob, PricingNode, SeenMarket], Awaitable[float | None]]
"""Returns a price that is finite and not negative, or None. Raises PriceRuleFailed."""
