"""Keeps the calls to one endpoint within its rate limit.

Two rules work together. Pacing spreads calls evenly, so that polling slows down under load and nobody waits for a whole
window. The sliding window is the guarantee: a call counts until RATE_WINDOW_S after its *response*, which is later than
the endpoint can have counted it, however long the request was on its way.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

import trio

from ..limits import (
    ADVERTISED_LIMIT_TTL_S,
    BUDGET_LOCK_RETRY_S,
    BUDGET_LOCK_TRIES,
    CHAIN_REQUEST_TIMEOUT_S,
    INFERRED_LIMIT_TTL_S,
    RATE_BURST_SHARE,
    RATE_PACED_SHARE,
    RATE_USED_SHARE,
    RATE_WINDOW_S,
)
from .budget_store import Budget, BudgetStore
from .policy import PUBLIC_RATE_LIMIT, RateLimit, RateSetting

T = TypeVar("T")
ALL = ""  # the key for the limit across all methods
CALLS_HEADER = "x-ratelimit-rps-limit"
METHOD_CALLS_HEADER = "x-ratelimit-method-limit"


class RateLimiter:
    """Delays calls so that they stay within the limit that `setting` selects.

    With `auto`, the limit comes from the endpoint's response headers. Without such headers, Solana's public limit
    applies if `assume_public` is set or after a 429. While there is no limit, nothing is counted and no file is
    written.
    """

    def __init__(
        self, setting: RateSetting = "auto", store: BudgetStore | None = None, *, assume_public: bool = False
    ) -> None:
        self._setting = setting
        self._store = store or BudgetStore()
        self._assume_public = assume_public

    @property
    def limited(self) -> bool:
        """Whether a rate limit currently applies."""
        return self._limit(ALL) is not None

    @property
    def queued_s(self) -> float:
        """The time until the calls admitted so far have been paced out."""
        return max(0.0, self._store.budget.paced_until.get(ALL, 0.0) - self._store.now())

    def least_busy(self, *methods: str) -> str:
        """Return which of several equivalent methods has the shortest wait, preferring the first."""
        now = self._store.now()
        return min(methods, key=lambda method: max(now, self._store.budget.paced_until.get(method, now)))

    async def wait_turn(self, *, urgent: bool = False) -> None:
        """Queue behind the other calls. An urgent call goes at once, and the others wait longer for it."""
        wait_s = await self._update_budget(lambda budget, now: self._pace(budget, now, ALL)) if self.limited else 0
        await trio.sleep(0 if urgent else wait_s)

    @asynccontextmanager
    async def counted(self, method: str) -> AsyncIterator[None]:
        """Count one request, waiting on entry until the sliding window allows it. Call `wait_turn` first."""
        if not self.limited:
            if (paused_s := self._store.budget.paused_until - self._store.now()) > 0:
                await trio.sleep(paused_s)
            yield
            return
        await trio.sleep(await self._update_budget(lambda budget, now: self._pace(budget, now, method)))
        while True:
            entry = await self._update_budget(lambda budget, now: self._admit(budget, now, method))
            if isinstance(entry, tuple):
                break
            await trio.sleep(entry)
        try:
            yield
        finally:
            with trio.CancelScope(shield=True):
                await self._update_budget(lambda budget, now: _record_response(budget, now, entry))

    async def observe(self, method: str, headers: Mapping[str, str]) -> None:
        """Learn the limits from the headers of a response, as Solana's public endpoints send them."""
        header_values = {ALL: headers.get(CALLS_HEADER, ""), method: headers.get(METHOD_CALLS_HEADER, "")}
        limits = {
            key: int(text) for key, text in header_values.items() if text.isdecimal() and len(text) < 9 and int(text)
        }
        if not limits or self._setting != "auto":
            return
        was_unlimited = not self.limited
        current_budget = self._store.budget
        if (
            limits.items() <= current_budget.limits.items()
            and current_budget.limits_until > self._store.now() + RATE_WINDOW_S
        ):
            return

        def learn(budget: Budget, now: float) -> None:
            budget.limits = (budget.limits if budget.limits_until > now else {}) | limits
            budget.limits_until = max(budget.limits_until, now + ADVERTISED_LIMIT_TTL_S)
            if was_unlimited:
                budget.calls.append((now + RATE_WINDOW_S, method))

        await self._update_budget(learn)

    async def back_off(self, seconds: float) -> None:
        """Handle a 429: pause all clients of this budget for `seconds`, and treat the endpoint as limited."""

        def pause(budget: Budget, now: float) -> None:
            budget.paused_until = max(budget.paused_until, now + seconds)
            budget.limits_until = max(budget.limits_until, now + INFERRED_LIMIT_TTL_S)

        self._assume_public = True
        await self._update_budget(pause)

    def _limit(self, method: str) -> int | None:
        if self._setting == "off":
            return None
        if isinstance(self._setting, RateLimit):
            return self._setting.method_calls if method else self._setting.calls
        budget = self._store.budget
        public = PUBLIC_RATE_LIMIT.method_calls if method else PUBLIC_RATE_LIMIT.calls
        if budget.limits_until > self._store.now():
            return budget.limits.get(method, public)
        return public if self._assume_public else None

    def _pace(self, budget: Budget, now: float, method: str) -> float:
        """Take the next place in the queue; returns the seconds until then (the generic cell rate algorithm)."""
        limit = self._limit(method)
        if limit is None:
            return 0.0
        interval_s = RATE_WINDOW_S / (RATE_PACED_SHARE * limit)
        due = max(now, budget.paced_until.get(method, now))
        budget.paced_until[method] = due + interval_s
        return max(0.0, due - now - RATE_BURST_SHARE * limit * interval_s)

    def _admit(self, budget: Budget, now: float, method: str) -> tuple[float, str] | float:
        """Count a call and return its entry, or the seconds after which to ask again."""
        budget.calls = [call for call in budget.calls if call[0] > now]
        free_at = budget.paused_until
        for key in (ALL, method):
            limit = self._limit(key)
            ends = sorted(until for until, name in budget.calls if key in (ALL, name))
            if limit is not None and len(ends) >= (calls_max := max(1, int(RATE_USED_SHARE * limit))):
                free_at = max(free_at, min(ends[-calls_max], now + RATE_WINDOW_S))
        if free_at > now:
            return free_at - now + BUDGET_LOCK_RETRY_S
        budget.calls.append((now + CHAIN_REQUEST_TIMEOUT_S + RATE_WINDOW_S, method))
        return budget.calls[-1]

    async def _update_budget(self, change: Callable[[Budget, float], T]) -> T:
        for _ in range(BUDGET_LOCK_TRIES):
            with self._store.locked() as is_locked:
                if is_locked:
                    return change(self._store.budget, self._store.now())
            await trio.sleep(BUDGET_LOCK_RETRY_S)
        return change(self._store.budget, self._store.now())  # the lock's holder is stuck, so use the last state


def _record_response(budget: Budget, now: float, entry: tuple[float, str]) -> None:
    with suppress(ValueError):
        budget.calls.remove(entry)
    budget.calls.append((now + RATE_WINDOW_S, entry[1]))
