"""Decides which jurors a worker asks, and whose approvals it submits. Pure.

It asks a majority, in the order of the draw, and another juror for each one that refuses, is silent or slow, or gives
a wrong probe. A juror without a verdict is asked again later.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Literal

from ...protocol.contract.draw import approvals_needed
from ...protocol.limits.deal import JUROR_AGAIN_S, JUROR_SILENT_S
from ...protocol.units import NodeId

SLOW_TIMES = 3  # that a juror may take longer than the fastest one
Answer = Literal["approved", "wrong probe", "refused"]


@dataclass(slots=True)
class _Asked:
    since_s: float
    seen_s: float
    times: int
    is_over: bool = False  # it has answered, or cannot be reached
    answer: Answer | None = None


@dataclass(slots=True)
class QuorumTracker:
    """The jury of one claim. The first answer may take `slow_s`. No juror is replaced within `paid_s` because another
    one was faster: a GPU answers many times sooner than the others, and those would have worked for nothing."""

    jury: tuple[NodeId, ...]
    slow_s: float
    paid_s: float = 0.0
    asks_all: bool = False  # for an audit
    quorum: int = 0  # of the contract's terms
    _asked: dict[NodeId, _Asked] = field(default_factory=dict)

    @property
    def needed(self) -> int:
        return approvals_needed(len(self.jury), self.quorum)

    def answered(self, answer: Answer) -> tuple[NodeId, ...]:
        return tuple(juror for juror in self.jury if juror in self._asked and self._asked[juror].answer == answer)

    def signers(self, now_s: float) -> tuple[NodeId, ...]:
        """The approvals to submit, or nobody yet. Wrong probes count only when no other juror can be expected."""
        approved = self.answered("approved")
        needed = self.needed
        if len(approved) < needed and not self.awaited(now_s):
            approved += self.answered("wrong probe")
        return approved[:needed] if len(approved) >= needed else ()

    def is_refused(self) -> bool:
        """Whether too many have refused, whatever the others will say."""
        return len(self.jury) - len(self.answered("refused")) < self.needed

    def awaited(self, now_s: float) -> tuple[NodeId, ...]:
        """Who may still answer soon: jurors at work, and those who were not asked yet."""
        return tuple(juror for juror in self.jury if juror not in self._asked or self._is_at_work(juror, now_s))

    def is_anybody_verifying(self) -> bool:
        """Slow jurors too."""
        return any(not one.is_over for one in self._asked.values())

    def seen(self, juror: NodeId, now_s: float) -> None:
        """It has given a sign of life."""
        self._asked[juror].seen_s = now_s

    def hear(self, juror: NodeId, answer: Answer | None, now_s: float) -> None:
        """None: it has no verdict, or cannot be reached."""
        asked = self._asked[juror]
        asked.is_over = True
        asked.seen_s = now_s
        asked.answer = answer

    def forget_absences(self) -> None:
        """Ask all jurors without a verdict again now."""
        self._asked = {juror: one for juror, one in self._asked.items() if one.answer or not one.is_over}

    def summon(self, now_s: float) -> tuple[NodeId, ...]:
        """Whom to ask now."""
        at_work = sum(self._is_at_work(juror, now_s) for juror in self._asked)
        places = self.needed - len(self.answered("approved")) - at_work
        fresh = [juror for juror in self.jury if juror not in self._asked]
        again = [juror for juror, one in self._asked.items() if now_s >= _asked_again_s(one)]
        summoned = tuple(fresh if self.asks_all else [*fresh, *again][: max(0, places)])
        for juror in summoned:
            self._asked[juror] = _Asked(now_s, now_s, 1 + (self._asked[juror].times if juror in self._asked else 0))
        return summoned

    def _is_at_work(self, juror: NodeId, now_s: float) -> bool:
        """Signs of life alone are not enough: who takes much longer than the fastest keeps nobody from being asked."""
        asked = self._asked[juror]
        took = [one.seen_s - one.since_s for one in self._asked.values() if one.answer == "approved"]
        patience_s = max(JUROR_SILENT_S, self.paid_s, SLOW_TIMES * min(took)) if took else self.slow_s
        return not asked.is_over and now_s - asked.seen_s < JUROR_SILENT_S and now_s - asked.since_s < patience_s


def _asked_again_s(asked: _Asked) -> float:
    if not asked.is_over or asked.answer is not None:
        return math.inf
    return asked.seen_s + min(JUROR_AGAIN_S[1], JUROR_AGAIN_S[0] * 2.0 ** min(asked.times - 1, 16))
