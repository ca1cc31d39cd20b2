"""The rate limit of Solana's public endpoints: a sliding window of calls per address, and per address and method."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Sequence

from ...protocol.bounded_dict import count_down

WINDOW_S = 10
METHOD_SHARE_PERCENT = 40


class CallWindow:
    """The calls of one address in the last WINDOW_S seconds. Calls that were refused do not count."""

    def __init__(self, limit: int, method_limit: int) -> None:
        self._limit = limit
        self._method_limit = method_limit
        self._calls: deque[tuple[float, str]] = deque()
        self._by_method: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self._calls)

    def admit(self, methods: Sequence[str], now_s: float) -> str | None:
        """Count the calls of one request and return None, or return the message of its refusal."""
        while self._calls and self._calls[0][0] <= now_s - WINDOW_S:
            method = self._calls.popleft()[1]
            count_down(self._by_method, method)
        if any(self._by_method[method] + methods.count(method) > self._method_limit for method in methods):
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
            "x-ratelimit-method-limit": str(self._method_limit),
            "x-ratelimit-method-remaining": str(self._method_limit - self._by_method[method]),
        }
