"""Turns an auction that this provider has won into a running contract.

The winner downloads the job's order and data from the buyer, and any base model's weights from a hub. In a trial, it
computes the first step to check that the job is as announced. `start_contract` sends the buyer's signed award to the
chain, which locks the price. The sequence depends on whether the job waits in this node's queue:

    not queued:  award → data →         weights →        trial → start
    queued:      award → data → start → weights → turn → trial

Only a network with a member list has queues. There the contract starts first, so that its buyer may leave while the job
waits (`queued_contracts.py`). Otherwise it starts last, and the node limits what it spends unpaid (`market_jobs.py`). A
failure before the start declines the award, and one after it closes the contract free of charge.

An award must contain our bid, which requires an escrow balance that covers the job. A buyer whose award fails is
ignored for a while: immediately if it lied, and otherwise after the second failure on a market.

That applies only to the same kind of job, because a gateway buys for many users under one key, and one bad training
must not block all their chats.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec
import structlog
import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.contract.accounts import Contract
from ....protocol.contract.instructions import Start
from ....protocol.contract.pools import precision_of
from ....protocol.envelope.envelope import Signed, open_as
from ....protocol.envelope.gossip import trade_topic
from ....protocol.errors import ChainRejected, CyxError, TransientError
from ....protocol.evidence.ranking import AwardAudit, audit
from ....protocol.job_kinds import pool_traits, traits
from ....protocol.limits.trade import BID_MAX_BYTES, CHAIN_REREAD_S, JOBS_HEARD_MAX, START_RESEND_S, VOID_SLOTS
from ....protocol.messages.deal import Started
from ....protocol.messages.trade import BUSY_REASONS, Announce, Award, Bid, Decline, Reason
from ....protocol.ports.compute import ComputeMode, Order
from ....protocol.units import JobId, base58
from ...contract.market import MarketTopics
from ...wire.party import Party
from ...wire.protocols import STARTED
from ...wire.supervision import plain_nursery, supervised
from ..bidding.bidding import Bidder
from ..bidding.counterbids import Counterbidder
from ..bidding.leaser import SlotLeaser
from ..bidding.quoter import Quoter
from ..bidding.quoting import Unfit
from ..training.faults import Faults
from ..training.limits import ComputeLimits
from ..training.session import SessionHandle
from .awarded_job import AwardedJob
from .market_jobs import MarketJobs
from .order_fetch import check_access
from .queued_contracts import QueuedContracts
from .trial import run_trial

WaitingJobs = MarketJobs | QueuedContracts
log = structlog.get_logger()


@dataclass(slots=True)
class AwardHandler:
    """Listens to market topics, and admits the jobs that are awarded to this node.

    `engage` is called to carry out each started contract. It may close the trial's session, which otherwise stays open
    until it returns. A conversation and a script have no trial, because they are paid at any speed.
    """

    bidder: Bidder
    leaser: SlotLeaser
    quoter: Quoter
    market: MarketTopics
    market_jobs: MarketJobs
    engage: Callable[[Contract, Order, SessionHandle | None], Awaitable[None]]
    queued: QueuedContracts | None = None
    open_jobs: Container[JobId] = ()  # Their awards may be repeated after a restart.
    compute_mode: ComputeMode = ComputeMode.TUNED  # The mode of each job's first trial.
    compute_limits: ComputeLimits = field(default_factory=ComputeLimits)
    _handled_awards: BoundedDict[tuple[JobId, int | None], None] = field(
        default_factory=lambda: BoundedDict(2 * JOBS_HEARD_MAX)
    )
    """The awards already handled, by job and by the bid's revision.

    The key with None blocks all further awards for the job. It is removed if an award was declined because this node
    was busy.
    """
    _counterbidder: Counterbidder = field(init=False)

    def __post_init__(self) -> None:
        self._counterbidder = Counterbidder(self.bidder, self.leaser)

    async def run(self, pool: bytes) -> None:
        """Handle a pool's announces and awards until cancelled."""
        async with self.market.subscribe(pool, partial(self._on_message, pool)):
            await trio.sleep_forever()

    def _on_message(self, pool: bytes, signed: Signed[msgspec.Struct]) -> None:
        self._counterbidder.on_response(signed)
        if isinstance(signed.message, Award):
            party = self.bidder.party
            signed_award = Signed(signed.sender, signed.message, signed.raw)
            self.bidder.bid_log.awarded(signed_award, party.me, party.wire.genesis)
            self.quoter.on_award(signed_award, self._counterbidder.heard_bid_count(JobId(signed.message.job)))
        match signed.message:
            case Announce() as announce if announce.pool == pool and self.bidder.sells_to(signed.sender, announce):
                signed_announce = Signed(signed.sender, announce, signed.raw)
                self.bidder.on_announce(signed_announce)
                self._counterbidder.on_announce(signed_announce)
            case Award() as award if award.worker == self.bidder.party.me:
                self._on_award(Signed(signed.sender, award, signed.raw))

    def _on_award(self, signed: Signed[Award]) -> None:
        """Start handling an award that contains our bid, once per job and once more for each renewed bid."""
        party = self.bidder.party
        award = signed.message
        job = JobId(award.job)
        genesis = party.wire.genesis
        own_bid = next((raw for raw in award.bids if bytes(party.me) in raw), b"")
        bid = open_as(own_bid, genesis, Bid, max_bytes=BID_MAX_BYTES)
        attempt = job, bid.message.revision
        is_tried = attempt in self._handled_awards or (job, None) in self._handled_awards
        if job in self.open_jobs:
            return
        if bid.sender != party.me or bid.message.job != job or is_tried or job in self.leaser.active_leases:
            return
        audited = audit(signed.raw, genesis, party.ledger.program)
        if audited.announce.pool not in self.leaser.pools:
            return
        if not self.bidder.sells_to(audited.requester, audited.announce):  # A bid does not name its pool.
            return
        self._handled_awards[attempt] = self._handled_awards[job, None] = None
        if not traits(audited.announce.kind).is_interactive and precision_of(audited.announce.pool):
            self.leaser.compute.prepare()  # PyTorch loads while the order downloads.
        faults = Faults(job, self.compute_mode, self.compute_limits.retry_delays_s)
        is_queued = audited.bid.queue is not None or pool_traits(audited.announce.pool).needs_queue
        awarded_job = AwardedJob(audited, faults, self.compute_limits, is_queued, self.bidder.now_ms())
        party.nursery.start_soon(supervised, job, self.serve, awarded_job)

    async def serve(self, job: AwardedJob) -> None:
        """Carry out an awarded job, or one that a restart has interrupted in the queue. Return when it has ended."""
        waiting_jobs = self.queued if job.is_queued and self.queued is not None else self.market_jobs
        await supervised(job.award.job, self._admit_and_run, job, waiting_jobs)
        self.leaser.leave(job.award.job)
        await waiting_jobs.remove(job)

    async def _admit_and_run(self, job: AwardedJob, waiting_jobs: WaitingJobs) -> None:
        award = job.award
        party = self.bidder.party
        try:
            if job.contract is None:
                with job.abortable():
                    await waiting_jobs.receive_order(job)
                if job.is_queued:
                    job.contract = await start_contract(party, award)
            async with plain_nursery() as nursery:
                with job.abortable():
                    job.state = "downloading"
                    await waiting_jobs.download_weights(job)
                    await check_access(waiting_jobs.data, award, job.encoded_order)
                    job.state = "ready"
                    order, session = await self._pass_trial(job, waiting_jobs, nursery)
                if job.contract is None:
                    job.contract = await start_contract(party, award)
                    self.market_jobs.record_start(job)
                self.quoter.on_start(award.job, award.announce, award.bid.work_ms)
                self.leaser.begin(award.job, award.announce, award.bid.work_ms)
                await supervised(award.job, self.engage, job.contract, order, session)
                nursery.cancel_scope.cancel()
        except CyxError as error:
            await self._decline_or_close(job, error)

    async def _pass_trial(
        self, job: AwardedJob, waiting_jobs: WaitingJobs, nursery: trio.Nursery
    ) -> tuple[Order, SessionHandle | None]:
        """Run the trial at the job's turn until it passes, or fails for good. `nursery` owns its session."""
        while True:
            with trio.CancelScope() as job.trial_scope:
                try:
                    order = replace(await waiting_jobs.take_turn(job), mode=job.faults.mode)
                    return order, await run_trial(self.leaser, job, order, nursery, waiting_jobs.confirm_trial)
                except CyxError as error:
                    await waiting_jobs.wait_to_retry(job, error)

    async def _decline_or_close(self, job: AwardedJob, error: CyxError) -> None:
        bidder = self.bidder
        award = job.award
        buyer = award.requester
        unfit, ending = job.classify(error)
        if job.contract is not None and self.queued is not None:
            self.queued.close(award.job, ending, str(error))
            return
        if unfit.blamed:
            self.quoter.ignored[award.announce.kind].ignore(buyer, bidder.now_ms())
        elif not job.is_queued:
            self.market_jobs.record_decline(job, unfit.reason)
        log.info("award declined", job=base58(award.job), peer=base58(buyer), cause=str(error), blamed=unfit.blamed)
        decline = bidder.decline_award(award.job, Decline(unfit.reason, unfit.hint, unfit.wait_s))
        bidder.bid_log.answered(award.job, buyer, decline, bidder.party.wire.clock.unix_ms())
        await bidder.party.wire.publish(trade_topic(award.announce.pool), decline)
        if unfit.reason in BUSY_REASONS:
            self._handled_awards.pop((award.job, None), None)


async def start_contract(party: Party, award: AwardAudit) -> Contract:
    """Start the contract on the chain and return it.

    The RPC response may be late or lost, so success is determined by reading the contract.
    """
    job = award.job
    transaction = ""
    start = Start(award.requester, award.terms, award.award.signature)
    try:
        transaction = await party.ledger.submit(start)
    except ChainRejected as error:
        raise Unfit(Reason.CHAIN, f"the chain rejected the start transaction: {error}") from None
    except TransientError as error:
        log.warning("start unconfirmed", job=base58(job), cause=str(error))
    # Notify the buyer, so that it reads the chain now instead of at its next poll.
    notification = party.wire.seal(Started(job=job, transaction=transaction))
    party.nursery.start_soon(supervised, job, party.wire.deliver, award.requester, STARTED, notification)
    is_void = False
    resend_at_s = trio.current_time() + START_RESEND_S
    while True:
        with suppress(TransientError):
            contract = await party.ledger.contract(job)
            if contract is not None and contract.worker == party.me:
                log.info("started", job=base58(job), peer=base58(award.requester), tx=transaction)
                return contract
            if contract is not None:
                raise Unfit(Reason.CHAIN, "another worker has started the job")
            if is_void:  # The award had expired even before this read.
                raise Unfit(Reason.CHAIN, "the start transaction was never confirmed")
            is_void = await party.ledger.slot() > award.terms.last_slot + VOID_SLOTS
            if not is_void and trio.current_time() >= resend_at_s:  # A queued job's award is valid for many hours.
                resend_at_s = trio.current_time() + START_RESEND_S
                try:
                    transaction = await party.ledger.submit(start)
                except ChainRejected:
                    is_void = True
        await trio.sleep(CHAIN_REREAD_S / 4)
