"""Prices jobs by the owner's rule, and keeps the history that the rule is shown.

The rule is asked once per job and kind of slot. Its answer holds for RULE_PRICE_HOLDS_S, and for good once the job has
been awarded, so that a rule that follows demand does not make the node decline its own bid. A bid does not name the
announce that it answers. So an answer holds only for the same terms, or a buyer could award a larger job at its price.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import structlog
from msgspec import structs

from ....protocol.bounded_dict import BoundedDict
from ....protocol.envelope.envelope import Signed
from ....protocol.errors import RemoteError
from ....protocol.limits import trade as limits
from ....protocol.limits.job import QUEUE_BIDS_WINDOW_S
from ....protocol.limits.shared import AMOUNT_MAX, MICRO
from ....protocol.messages.trade import Announce, Award, Bid, Decline, Reason
from ....protocol.ports.price_rule import PricedJob, PriceRule, PriceRuleFailed, PricingNode, SeenMarket, SeenSale
from ....protocol.units import JobId, NodeId, base58
from ...wire.wire import Wire
from .quoting import Offer, fixed_price, lease_ms

HISTORY_MS = 600_000
SALES_KEPT = 64
SLOW_RULE_FIX = "do slow work when the file loads, or in a thread whose result price() only reads"
_Question = tuple[JobId, Announce, str, int]  # With the device, and the time for which the job would hold it.
log = structlog.get_logger()


def rule_time_limit_s(providers: int, *, has_queue: bool) -> float:
    """Return the duration of a call from which its bid loses to a node that answers immediately, at any price."""
    if has_queue:
        return QUEUE_BIDS_WINDOW_S[0]
    return limits.COUNTERBID_ARRIVES_S if providers > limits.FIRST_ASKED else limits.BIDS_WINDOW_S


@dataclass(frozen=True, slots=True)
class _HeardAward:
    at_ms: int
    announce: Announce
    worker: NodeId
    price: int
    bid_count: int


@dataclass(slots=True)
class _RuleAnswer:
    expires_at_ms: float
    price: int = 0
    decline: Decline | None = None


@dataclass(slots=True)
class RulePricer:
    """Asks `rule` for prices. `count_slots` returns the number of the node's slots, and how many of them are busy."""

    rule: PriceRule
    wire: Wire
    cost_micro_per_s: int
    count_slots: Callable[[], tuple[int, int]]
    _began_at_ms: int = field(init=False)
    _answers: BoundedDict[_Question, _RuleAnswer] = field(default_factory=lambda: BoundedDict(limits.JOBS_HEARD_MAX))
    _announces: BoundedDict[JobId, tuple[int, bytes]] = field(
        default_factory=lambda: BoundedDict(limits.JOBS_HEARD_MAX)
    )
    _awards: BoundedDict[JobId, _HeardAward] = field(default_factory=lambda: BoundedDict(SALES_KEPT))
    _own_work: BoundedDict[JobId, tuple[int, int, int]] = field(
        default_factory=lambda: BoundedDict(limits.JOBS_HEARD_MAX)
    )

    def __post_init__(self) -> None:
        self._began_at_ms = self._now_ms()

    def _now_ms(self) -> int:
        return self.wire.clock.monotonic_ms()

    def on_announce(self, job: JobId, announce: Announce) -> None:
        self._announces.setdefault(job, (self._now_ms(), announce.pool))

    def on_award(self, signed: Signed[Award], heard_bid_count: int = 0) -> None:
        """Record the price of an award, at the cost of two signature checks. A job's next award replaces it."""
        award = signed.message
        raw_bid = next((raw for raw in award.bids if bytes(award.worker) in raw), b"")
        try:
            announce = self.wire.opener(award.announce, self.wire.genesis)
            bid = self.wire.opener(raw_bid, self.wire.genesis)
        except RemoteError:
            return
        if not isinstance(announce.message, Announce) or not isinstance(bid.message, Bid):
            return
        if (announce.sender, bid.sender, bid.message.job) == (signed.sender, award.worker, award.job):
            self._awards[JobId(award.job)] = _HeardAward(
                self._now_ms(), announce.message, bid.sender, bid.message.price, max(len(award.bids), heard_bid_count)
            )

    def on_start(self, job: JobId, work_ms: int, slot_count: int) -> None:
        """Record that a job has started on this node."""
        self._own_work[job] = self._now_ms(), self._now_ms() + work_ms, slot_count

    async def priced(
        self, job: JobId, announce: Announce, buyer: NodeId, offer: Offer, *, providers: int, is_awarded: bool
    ) -> Offer:
        """Return `offer` with the rule's price, or with the reason why there is none."""
        terms = structs.replace(announce, repetition=0, sent_at_ms=0, addresses=(), cost_limit=0)
        key = job, terms, offer.device, lease_ms(announce, offer)
        answer = self._valid_answer(key)
        if answer is None and is_awarded:  # The measured throughput may have changed since the bid.
            earlier_answers = (self._valid_answer(other) for other in [*self._answers][::-1] if other[:3] == key[:3])
            answer = next((earlier for earlier in earlier_answers if earlier is not None and earlier.price), None)
        if answer is None:
            new_answer = await self._ask(job, announce, buyer, offer, providers)
            # Another task may have asked meanwhile, and sent its bid.
            answer = self._answers[key] = self._valid_answer(key) or new_answer
        if is_awarded:
            answer.expires_at_ms = math.inf
        return replace(offer, rule_price=answer.price, rule_decline=answer.decline)

    def _valid_answer(self, key: _Question) -> _RuleAnswer | None:
        answer = self._answers.get(key)
        return answer if answer is not None and self._now_ms() <= answer.expires_at_ms else None

    async def _ask(self, job: JobId, announce: Announce, buyer: NodeId, offer: Offer, providers: int) -> _RuleAnswer:
        priced_job = PricedJob(
            kind=announce.kind,
            buyer=base58(buyer),
            seconds=_slot_seconds(announce, offer),
            memory_mb=announce.memory_mb,
            data_mb=announce.data_mb,
            fixed_price=fixed_price(announce, offer) / MICRO,
            max_price=announce.price_limit / MICRO,
        )
        expires_at_ms = self._now_ms() + 1_000 * limits.RULE_PRICE_HOLDS_S
        try:
            price = await self.rule(priced_job, self._node(offer), self._market(announce.pool, offer, providers))
        except PriceRuleFailed as error:
            fix = "correct the file; the node loads it again when it changes"
            log.warning("the price rule failed, so the job is declined", job=base58(job), cause=str(error), fix=fix)
            return _RuleAnswer(expires_at_ms, decline=Decline(Reason.RULE_FAILED, "its price rule has failed"))
        if price is None:
            return _RuleAnswer(expires_at_ms, decline=Decline(Reason.RULE_DECLINED, "its price rule declines this job"))
        return _RuleAnswer(expires_at_ms, max(1, round(min(price * MICRO, AMOUNT_MAX))))

    def _node(self, offer: Offer) -> PricingNode:
        now_ms = self._now_ms()
        since_ms = max(self._began_at_ms, now_ms - HISTORY_MS)
        sold_ms = sum(
            count * max(0, min(end_ms, now_ms) - max(start_ms, since_ms))
            for start_ms, end_ms, count in self._own_work.values()
        )
        slots, busy_slots = self.count_slots()
        return PricingNode(
            device=offer.device,
            rate=offer.rate_micro_per_s / MICRO,
            cost=self.cost_micro_per_s / MICRO,
            slots=slots,
            busy_slots=busy_slots,
            utilization=min(1.0, sold_ms / max(1, slots * (now_ms - since_ms))),
        )

    def _market(self, pool: bytes, offer: Offer, providers: int) -> SeenMarket:
        now_ms = self._now_ms()
        sales = tuple(
            SeenSale(
                age_s=(now_ms - award.at_ms) / 1_000,
                rate=award.price / MICRO / _slot_seconds(award.announce, offer),
                bids=award.bid_count,
                is_own=award.worker == self.wire.me,
            )
            for award in self._awards.values()
            if award.announce.pool == pool
        )
        job_count = sum(at_ms > now_ms - HISTORY_MS and other == pool for at_ms, other in self._announces.values())
        minutes = min(HISTORY_MS, max(60_000, now_ms - self._began_at_ms)) / 60_000
        return SeenMarket(sales=sales, jobs_per_minute=job_count / minutes, providers=max(1, providers))


def _slot_seconds(announce: Announce, offer: Offer) -> float:
    return lease_ms(announce, offer) * announce.ranks / 1_000
