"""What became of the latest announcements that a node heard. The dashboard explains from this why there is no work."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Literal

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.envelope import Signed, open_as
from ...protocol.errors import RemoteError
from ...protocol.limits.trade import BID_MAX_BYTES
from ...protocol.messages.trade import Award, Bid, NoBid, Reason
from ...protocol.units import JobId, NodeId

OUTCOMES_KEPT = 64


@dataclass(frozen=True, slots=True)
class BidOutcome:
    """One announced job. `at_ms` is Unix time; prices are micro-CYX for the whole job, 0 where there is none."""

    at_ms: int
    buyer: NodeId
    outcome: Literal["bid", "declined", "outbid", "won"]
    price: int = 0
    winning_price: int = 0
    reason: Reason | None = None
    hint: str = ""


@dataclass(slots=True)
class BidLog:
    """`counts` are since the start, by outcome."""

    latest: BoundedDict[JobId, BidOutcome] = field(default_factory=lambda: BoundedDict(OUTCOMES_KEPT))
    counts: Counter[str] = field(default_factory=Counter)
    announced: int = 0  # jobs that we have answered

    def answered(self, job: JobId, buyer: NodeId, said: Bid | NoBid, now_ms: int) -> None:
        """We have answered an announcement, or turned down an award."""
        known = self.latest.get(job)
        self.announced += known is None
        if isinstance(said, NoBid):
            self._put(job, BidOutcome(now_ms, buyer, "declined", reason=Reason(said.reason), hint=said.hint))
        elif known is None or known.outcome == "declined":
            self._put(job, BidOutcome(now_ms, buyer, "bid", said.price))

    def awarded(self, signed: Signed[Award], me: NodeId, genesis: bytes) -> None:
        """Only the buyer of a job that we bid for is believed, and its award costs us one signature check."""
        award = signed.message
        job = JobId(signed.message.job)
        known = self.latest.get(job)
        if known is None or known.buyer != signed.sender:
            return
        if award.worker == me and known.outcome in ("bid", "outbid"):
            self._put(job, replace(known, outcome="won", winning_price=known.price))
        elif known.outcome == "bid":
            price = 0
            raw = next((raw for raw in award.bids if bytes(award.worker) in raw), b"")
            with suppress(RemoteError):
                bid = open_as(raw, genesis, Bid, max_bytes=BID_MAX_BYTES)
                price = bid.message.price if (bid.sender, bid.message.job) == (award.worker, job) else 0
            self._put(job, replace(known, outcome="outbid", winning_price=price))

    def _put(self, job: JobId, outcome: BidOutcome) -> None:
        known = self.latest.get(job)
        if known is None or known.outcome != outcome.outcome:
            self.counts[outcome.outcome] += 1
        self.latest[job] = outcome
