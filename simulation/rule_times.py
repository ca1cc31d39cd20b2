"""Counts the calls of a simulated price rule that took too long to win an auction."""

from __future__ import annotations

from dataclasses import dataclass

import trio

from ..protocol.ports.price_rule import PricedJob, PriceRule, PricingNode, SeenMarket
from ..scheduler.worker.bidding.rule_pricing import rule_time_limit_s


@dataclass(slots=True)
class RuleTimes:
    """The number of slow calls over all nodes of a run, judged as a real node judges them."""

    is_group: bool
    slow_calls: int = 0

    def timed(self, rule: PriceRule) -> PriceRule:
        async def timed_rule(job: PricedJob, node: PricingNode, market: SeenMarket) -> float | None:
            began_s = trio.current_time()
            price = await rule(job, node, market)
            seconds = round(trio.current_time() - began_s, 3)
            self.slow_calls += price is not None and seconds >= rule_time_limit_s(
                market.providers, has_queue=self.is_group
            )
            return price

        return timed_rule
