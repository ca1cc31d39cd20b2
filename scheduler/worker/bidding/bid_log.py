"""Records the outcome of recent announces, from which the dashboard explains why a node has no work."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Literal

from ....protocol.bounded_dict import BoundedDict
from ....protocol.envelope.envelope import Signed, open_as
from ....protocol.errors import RemoteError
from ....protocol.limits.trade import BID_MAX_BYTES
from ....protocol.messages.trade import Award, Bid, NoBid, Reason
from ....protocol.units import JobId, NodeId

OUTCOMES_KEPT = 64


@dataclass(frozen=True, slots=True)
class BidOutcome:
    """The outcome of one announce. `at_ms` is Unix time. Prices are micro-CYX for the whole job, or 0 if unknown."""

    at_ms: int
    buyer: NodeId
    outcome: Literal["bid", "declined", "outbid", "won"]
    price: int = 0
    winning_price: int = 0
    reason: Reason | None = None
    hint: str = ""


@dataclass(slots=True)
class BidLog:
    """The latest bid outcomes by job, and the `counts` of each outcome since startup."""

    latest: BoundedDict[JobId, BidOutcome] = field(default_factory=lambda: BoundedDict(OUTCOMES_KEPT))
    counts: Counter[str] = field(default_factory=Counter)
    announced: int = 0  # jobs that we have answered

    def answered(self, job: JobId, buyer: NodeId, response: Bid | NoBid, now_ms: int) -> None:
        """Record our response to an announce, or our refusal of an award."""
        previous = self.latest.get(job)
        self.announced += previous is None
        if isinstance(response, NoBid):
            self._put(job, BidOutcome(now_ms, buyer, "declined", reason=Reason(response.reason), hint=response.hint))
        elif previous is None or previous.outcome == "declined":
            self._put(job, BidOutcome(now_ms, buyer, "bid", response.price))

    def awarded(self, signed: Signed[Award], me: NodeId, genesis: bytes) -> None:
        """Record who won a job that we bid for.

        Only its buyer's award counts, and costs at most one signature check.
        """
        award = signed.message
        job = JobId(signed.message.job)
        previous = self.latest.get(job)
        if previous is None or previous.buyer != signed.sender:
            return
        if award.worker == me and previous.outcome in ("bid", "outbid"):
            self._put(job, replace(previous, outcome="won", winning_price=previous.price))
        elif previous.outcome == "bid":
            price = 0
            raw = next((raw for raw in award.bids if bytes(award.worker) in raw), b"")
            with suppress(RemoteError):
                bid = open_as(raw, genesis, Bid, max_bytes=BID_MAX_BYTES)
                price = bid.message.price if (bid.sender, bid.message.job) == (award.worker, job) else 0
            self._put(job, replace(previous, outcome="outbid", winning_price=price))

    def _put(self, job: JobId, outcome: BidOutcome) -> None:
        previous = self.latest.get(job)
        if previous is None or previous.outcome != outcome.outcome:
            self.counts[outcome.outcome] += 1
        self.latest[job] = outcome
