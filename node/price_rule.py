"""Calls the price rule of a real node without blocking the event loop, and watches for failures and slow calls."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TypeVar

import structlog
import trio

from ..executor.price_rule import RuleFile
from ..protocol.ports.price_rule import PricedJob, PriceRuleFailed, PricingNode, SeenMarket
from ..scheduler.wire.supervision import plain_nursery
from ..scheduler.worker.bidding.rule_pricing import SLOW_RULE_FIX, rule_time_limit_s
from .status.diagnosis import RuleCall, RuleHealth

T = TypeVar("T")
CALLS_KEPT = 10
FILE_POLL_S = 1.0
WARNING_INTERVAL_S = 60.0
log = structlog.get_logger()


@dataclass(slots=True)
class WatchedRule:
    """A `PriceRule` that remembers its latest calls. It forgets them when the owner changes the file."""

    rule_file: RuleFile
    notify: Callable[[str], None]
    has_queue: bool = False  # Whether jobs queue at this node, in which case buyers wait longer for its bid.
    _load_problem: str = ""
    _loaded_version: int | None = None
    _calls: deque[RuleCall] = field(default_factory=lambda: deque(maxlen=CALLS_KEPT))
    _warned_at_s: float = -math.inf
    _loading: trio.Lock = field(default_factory=trio.Lock)
    _one_at_a_time: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))

    def health(self) -> RuleHealth:
        return RuleHealth(self._load_problem, tuple(self._calls))

    async def __call__(self, job: PricedJob, node: PricingNode, market: SeenMarket) -> float | None:
        """Return the rule's price. The measured time includes the wait behind other calls, which delays a bid too."""
        await self.load_if_changed()
        limit_s = rule_time_limit_s(market.providers, has_queue=self.has_queue)
        began_s = trio.current_time()
        try:
            price = await self._in_thread(partial(self.rule_file.price, job, node, market))
        except PriceRuleFailed as error:
            self._calls.append(RuleCall(trio.current_time() - began_s, limit_s, problem=str(error)))
            raise
        self._load_problem = ""  # A file may load at the second attempt, for example if it reads from the network.
        call = RuleCall(trio.current_time() - began_s, limit_s, has_price=price is not None)
        self._calls.append(call)
        if call.is_slow and began_s >= self._warned_at_s + WARNING_INTERVAL_S:
            self._warned_at_s = began_s
            cause = f"a call took {call.seconds:.2f} s, and bidding can close {limit_s:g} s after another node's bid"
            log.warning("the price rule is too slow to win", cause=cause, fix=SLOW_RULE_FIX)
        return price

    async def load_if_changed(self) -> None:
        """Load a new version of the file, and tell the owner if it is broken."""
        async with self._loading:
            if (version := self.rule_file.version) == self._loaded_version:
                return
            self._load_problem = await self._in_thread(self.rule_file.check)
            self._loaded_version = version
            self._calls.clear()
            self._warned_at_s = -math.inf
            if self._load_problem:
                self.notify(f"This node declines jobs until you correct its price rule: {self._load_problem}")

    async def follow_file(self) -> None:
        """Load each change before a job needs it, so that no bid waits for the file's imports."""
        while True:
            await trio.sleep(FILE_POLL_S)
            await self.load_if_changed()

    async def _in_thread(self, call: Callable[[], T]) -> T:
        # An abandoned thread keeps the limiter until it returns, so two calls never overlap.
        return await trio.to_thread.run_sync(call, limiter=self._one_at_a_time, abandon_on_cancel=True)  # type: ignore[call-arg]


@asynccontextmanager
async def open_price_rule(path: Path | None, notify: Callable[[str], None]) -> AsyncIterator[WatchedRule | None]:
    """Yield the rule in `path`, or None without one. Raises LocalError only if there is no such file."""
    if path is None:
        yield None
        return
    with RuleFile(path) as rule_file:
        rule = WatchedRule(rule_file, notify)
        await rule.load_if_changed()
        async with plain_nursery() as nursery:
            nursery.start_soon(rule.follow_file)
            yield rule
            nursery.cancel_scope.cancel()
