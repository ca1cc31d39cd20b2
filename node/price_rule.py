"""Opens the price rule of a real node, whose calls must not block the event loop."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from ..executor.price_rule import RuleFile
from ..protocol.ports.price_rule import PricedJob, PriceRule, PricingNode, SeenMarket

T = TypeVar("T")


@asynccontextmanager
async def open_price_rule(path: Path | None, notify: Callable[[str], None]) -> AsyncIterator[PriceRule | None]:
    """Yield the rule in `path`, or None without one. Raises LocalError only if there is no such file."""
    if path is None:
        yield None
        return
    one_at_a_time = trio.CapacityLimiter(1)

    async def in_thread(call: Callable[[], T]) -> T:
        # An abandoned thread keeps the limiter until it returns, so two calls never overlap.
        return await trio.to_thread.run_sync(call, limiter=one_at_a_time, abandon_on_cancel=True)  # type: ignore[call-arg]

    with RuleFile(path) as rule_file:
        if problem := await in_thread(rule_file.check):
            notify(f"This node declines jobs until you correct its price rule: {problem}")

        async def rule(job: PricedJob, node: PricingNode, market: SeenMarket) -> float | None:
            return await in_thread(partial(rule_file.price, job, node, market))

        yield rule
