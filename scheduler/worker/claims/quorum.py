"""A pure state machine that decides which jurors a worker summons and whose approvals it submits.

The worker first summons a majority, in jury order. It adds another juror for each one that rejects the claim, is silent
or slow, or returns a wrong probe. A juror that gave no verdict is retried later.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Literal

from ....protocol.contract.draw import approvals_needed
from ....protocol.limits.data import RECONNECT_S
from ....protocol.limits.deal import JUROR_BACKOFF_S, JUROR_SILENT_S
from ....protocol.units import NodeId

SLOW_FACTOR = 3  # A juror is slow if it takes this many times as long as the fastest.
Answer = Literal["approved", "wrong probe", "refused"]


@dataclass(slots=True)
class _JurorRequest:
    """The state of the latest request to one juror."""

    since_s: float
    seen_s: float
    attempts: int
    is_over: bool = False  # The juror has responded or is unreachable.
    answer: Answer | None = None


@dataclass(slots=True)
class QuorumTracker:
    """Tracks the responses of one claim's jury.

    The first approval may take `slow_s`. Within `paid_s`, no juror is replaced merely because another was faster: a GPU
    responds many times sooner than a CPU, and the slower jurors would have worked unpaid.
    """

    jury: tuple[NodeId, ...]
    slow_s: float
    paid_s: float = 0.0
    asks_all: bool = False  # An audit summons every juror.
    quorum: int = 0  # The quorum in the contract's terms.
    _requests: dict[NodeId, _JurorRequest] = field(default_factory=dict)
    _activity: dict[NodeId, tuple[float, float]] = field(default_factory=dict)
    """The time of each juror's last keepalive, and how long it has worked over all requests."""

    @property
    def needed(self) -> int:
        return approvals_needed(len(self.jury), self.quorum)

    def answered(self, answer: Answer) -> tuple[NodeId, ...]:
        return tuple(juror for juror in self.jury if juror in self._requests and self._requests[juror].answer == answer)

    def signers(self, now_s: float) -> tuple[NodeId, ...]:
        """Return the jurors whose approvals to submit, or an empty tuple if there are too few so far.

        Approvals with a wrong probe are used only when no other response is expected.
        """
        approved = self.answered("approved")
        needed = self.needed
        if len(approved) < needed and not self.awaited(now_s):
            approved += self.answered("wrong probe")
        return approved[:needed] if len(approved) >= needed else ()

    def is_refused(self) -> bool:
        """Return whether so many jurors have rejected the claim that it can no longer be approved."""
        return len(self.jury) - len(self.answered("refused")) < self.needed

    def awaited(self, now_s: float) -> tuple[NodeId, ...]:
        """Return the jurors that may still respond soon: those that are verifying or have not been summoned yet."""
        return tuple(juror for juror in self.jury if juror not in self._requests or self._is_at_work(juror, now_s))

    def still_working(self, now_s: float, max_work_s: float) -> set[NodeId]:
        """Return the jurors that send keepalives or may be restarting, even if late, unless they have refused."""
        return {
            juror
            for juror, (seen_s, work_s) in self._activity.items()
            if now_s - seen_s < RECONNECT_S and work_s + now_s - seen_s < max_work_s
        }.difference(self.answered("refused"))

    def is_anybody_verifying(self) -> bool:
        """Return whether any request is still open, including those to slow jurors."""
        return any(not request.is_over for request in self._requests.values())

    def record_keepalive(self, juror: NodeId, now_s: float) -> None:
        """Record a keepalive from a juror."""
        self._requests[juror].seen_s = now_s
        seen_s, work_s = self._activity.get(juror, (now_s, 0.0))
        self._activity[juror] = now_s, work_s + min(now_s - seen_s, RECONNECT_S)

    def record_answer(self, juror: NodeId, answer: Answer | None, now_s: float) -> None:
        """Record a juror's response. `answer` is None if it gave no verdict or was unreachable."""
        request = self._requests[juror]
        request.is_over = True
        request.seen_s = now_s
        request.answer = answer

    def forget_absences(self) -> None:
        """Allow all jurors that gave no verdict to be summoned again immediately."""
        self._requests = {
            juror: request for juror, request in self._requests.items() if request.answer or not request.is_over
        }

    def summon(self, now_s: float) -> tuple[NodeId, ...]:
        """Return the jurors to summon now, and mark them as summoned."""
        active_count = sum(self._is_at_work(juror, now_s) for juror in self._requests)
        vacancies = self.needed - len(self.answered("approved")) - active_count
        new_jurors = [juror for juror in self.jury if juror not in self._requests]
        retries = [juror for juror, request in self._requests.items() if now_s >= _retry_at_s(request)]
        summoned = tuple(new_jurors if self.asks_all else [*new_jurors, *retries][: max(0, vacancies)])
        for juror in summoned:
            self._requests[juror] = _JurorRequest(
                now_s, now_s, 1 + (self._requests[juror].attempts if juror in self._requests else 0)
            )
        return summoned

    def _is_at_work(self, juror: NodeId, now_s: float) -> bool:
        """Return whether a juror is verifying and on time.

        Keepalives alone are not enough, so that a very slow juror cannot prevent others from being summoned.
        """
        request = self._requests[juror]
        durations = [other.seen_s - other.since_s for other in self._requests.values() if other.answer == "approved"]
        timeout_s = max(JUROR_SILENT_S, self.paid_s, SLOW_FACTOR * min(durations)) if durations else self.slow_s
        return not request.is_over and now_s - request.seen_s < JUROR_SILENT_S and now_s - request.since_s < timeout_s


def _retry_at_s(request: _JurorRequest) -> float:
    if not request.is_over or request.answer is not None:
        return math.inf
    return request.seen_s + min(JUROR_BACKOFF_S[1], JUROR_BACKOFF_S[0] * 2.0 ** min(request.attempts - 1, 16))
