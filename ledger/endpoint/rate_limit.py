"""The rate limit of Solana's public endpoints: a sliding window of calls per address, and per address and method."""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Mapping, Sequence

from ...protocol.bounded_dict import count_down

WINDOW_S = 10
METHOD_SHARE_PERCENT = 40
COSTLY_SHARE_PERCENT = 10
COSTLY_METHODS = ("getSignaturesForAddress", "getTransaction", "getProgramAccounts")


class CallWindow:
    """The calls of one address in the last WINDOW_S seconds. Calls that were refused do not count."""

    def __init__(self, limit: int, method_limit: int, lower_limits: Mapping[str, int] | None = None) -> None:
        self._limit = limit
        self._method_limit = method_limit
        self._lower_limits = lower_limits or {}
        self._calls: deque[tuple[float, str]] = deque()
        self._by_method: Counter[str] = Counter()

    @staticmethod
    def public(limit: int) -> CallWindow:
        """Return a window that divides `limit` among the methods as Solana's public endpoints do."""
        costly_limits = dict.fromkeys(COSTLY_METHODS, math.ceil(limit * COSTLY_SHARE_PERCENT / 100))
        return CallWindow(limit, math.ceil(limit * METHOD_SHARE_PERCENT / 100), costly_limits)

    def _limit_of(self, method: str) -> int:
        return self._lower_limits.get(method, self._method_limit)

    def __len__(self) -> int:
        return len(self._calls)

    def admit(self, methods: Sequence[str], now_s: float) -> str | None:
        """Count the calls of one request and return None, or return the message of its refusal."""
        while self._calls and self._calls[0][0] <= now_s - WINDOW_S:
            method = self._calls.popleft()[1]
            count_down(self._by_method, method)
        if any(self._by_method[method] + methods.count(method) > self._limit_of(method) for method in methods):
            return "Too many requests for a specific RPC call"
        if len(self._calls) + len(methods) > self._limit:
            return "Too many requests from your IP"
        self._calls.extend((now_s, method) for method in methods)
        self._by_method.update(methods)
        return None

    def headers(self, method: str) -> dict[str, str]:
        """Return the HTTP headers that state the limits and the remaining calls."""
        return {
            "x-ratelimit-rps-limit": str(self._limit),
            "x-ratelimit-rps-remaining": str(self._limit - len(self._calls)),
            "x-ratelimit-method-limit": str(self._limit_of(method)),
            "x-ratelimit-method-remaining": str(self._limit_of(method) - self._by_method[method]),
        }
