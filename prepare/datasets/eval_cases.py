"""Defines a prompt with its expected answer, and draws a sample of them."""

from __future__ import annotations

import hashlib
import heapq
from dataclasses import dataclass, field

CASES_DEFAULT = 200  # The 95 % confidence interval of an accuracy is then at most 7 points to either side.


@dataclass(frozen=True, slots=True)
class EvalCase:
    """A record's last answer, and the role and text of each message before it."""

    place: str
    messages: tuple[tuple[str, str], ...]
    expected: str

    @property
    def key(self) -> int:
        """A hash that is equal for prompts that differ only in case and spacing."""
        return hash_key("\n".join(" ".join(text.casefold().split()) for _, text in self.messages).encode())


@dataclass(slots=True)
class CaseSample:
    """Keeps the `limit` distinct prompts with the lowest keys: a random sample that the rows' order does not change."""

    limit: int = CASES_DEFAULT
    _cases: dict[int, EvalCase] = field(default_factory=dict)
    _negated_keys: list[int] = field(default_factory=list)  # a heap

    def add(self, case: EvalCase) -> None:
        if (key := case.key) not in self._cases:
            self._cases[key] = case
            heapq.heappush(self._negated_keys, -key)
            if len(self._cases) > self.limit:
                del self._cases[-heapq.heappop(self._negated_keys)]

    def cases(self) -> list[EvalCase]:
        return [self._cases[key] for key in sorted(self._cases)]


def hash_key(content: bytes) -> int:
    return int.from_bytes(hashlib.sha256(content).digest()[:7])
