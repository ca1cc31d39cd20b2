"""A node that sells: it bids, tries what it is awarded, and binds itself on the chain only then.

What an award can make a node hold before a contract pays for it: one place for work, data in memory of the size that
was announced, and both for `ranking.fetch_ms` and a first unit. It takes a bid of ours, so a purse that covers the job;
and when it was for nothing, that buyer is ignored: at once if it has deceived us, else at the second time.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Container
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec
import structlog
import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.instructions import Start
from ...protocol.contract.money import FEES_LAID
from ...protocol.envelope.envelope import Signed, open_as
from ...protocol.envelope.gossip import trade_topic
from ...protocol.errors import (
    ChainRejected,
    DeviceFailed,
    ExecutionFailed,
    LocalError,
    Refusal,
    RemoteError,
    TransientError,
)
from ...protocol.evidence.ranking import MB, AwardAudit, attempt_ms, audit, fetch_ms
from ...protocol.hub import access_proof
from ...protocol.latest import Latest
from ...protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ...protocol.limits.trade import BID_MAX_BYTES, JOBS_HEARD_MAX, LOOK_AGAIN_S, VOID_SLOTS
from ...protocol.messages.deal import Started
from ...protocol.messages.trade import Announce, Award, Bid, NoBid, Reason
from ...protocol.order import ConversationOrder, decode_order
from ...protocol.ports.compute import Order, WorkSession
from ...protocol.ports.hub import HubFailed
from ...protocol.slots import Placement
from ...protocol.units import JobId, base58
from ..data.hub import stored_access_key
from ..data.service import DataService, ask_order, gather_order
from ..wire.protocols import STARTED
from ..wire.supervision import plain_nursery, supervised
from ..wire.wire import Wire
from .floor import Floor
from .quoting import Unfit, objection, pool_of_order, too_slow
from .shop import Shop

OURS = (Reason.BUSY, Reason.MEMORY, Reason.STAKE, Reason.DRAINING, Reason.DISK)
"""Reasons to leave an award that are no buyer's."""
log = structlog.get_logger()


@dataclass(slots=True)
class Selling:
    """`engage` is handed each contract that we have bound ourselves to on the chain, and does the work. The session is
    open until it returns."""

    shop: Shop
    floor: Floor
    data: DataService
    engage: Callable[[Contract, Order, WorkSession], Awaitable[None]]
    _tried: Latest[tuple[JobId, int | None], None] = field(default_factory=lambda: Latest(2 * JOBS_HEARD_MAX))
    """By the `starts_in_ms` of the bid. None stands for all bids, unless the last award found this node busy."""
    _trials: dict[JobId, trio.CancelScope] = field(default_factory=dict)  # of awards that do not bind us yet

    async def run(self, pool: bytes) -> None:
        """Sell in a pool whose claims we can judge; until cancelled."""
        async with self.floor.attend(pool, partial(self._hear, pool)):
            await trio.sleep_forever()

    def abandon_trials(self, slots: Container[str]) -> None:
        """Leave the awards that are being fetched or tried on these slots. That costs nobody anything."""
        for job, trial in self._trials.items():
            if any(name in slots for name in self.shop.holders[job].slots):
                trial.cancel()

    def _hear(self, pool: bytes, signed: Signed[msgspec.Struct]) -> None:
        if isinstance(signed.message, Award):
            party = self.shop.party
            self.shop.bid_log.awarded(Signed(signed.sender, signed.message, signed.raw), party.me, party.wire.genesis)
        match signed.message:
            case Announce() as announce if announce.pool == pool:
                self.shop.hear(Signed(signed.sender, announce, signed.raw))
            case Award() as award if award.worker == self.shop.party.me:
                self._hear_award(Signed(signed.sender, award, signed.raw))

    def _hear_award(self, signed: Signed[Award]) -> None:
        """Only if a bid of ours is in it; once for each job, and once more for each renewed bid."""
        party, award = self.shop.party, signed.message
        job, genesis = JobId(award.job), party.wire.genesis
        own = next((raw for raw in award.bids if bytes(party.me) in raw), b"")
        bid = open_as(own, genesis, Bid, max_bytes=BID_MAX_BYTES)
        attempt = job, bid.message.starts_in_ms
        is_tried = attempt in self._tried or (job, None) in self._tried
        if bid.sender != party.me or bid.message.job != job or is_tried or job in self.shop.holders:
            return
        audited = audit(signed.raw, genesis, party.ledger.program)
        if audited.announce.pool not in self.shop.pools:
            return
        self._tried[attempt] = self._tried[job, None] = None
        party.nursery.start_soon(supervised, job, self._take, audited)

    async def _take(self, award: AwardAudit) -> None:
        shop, buyer, ignored = self.shop, award.requester, self.shop.ignored[award.announce.kind]
        try:
            if not shop.take_award(award):
                raise Unfit(Reason.BUSY, "this node accepted another job first")
            with trio.CancelScope() as self._trials[award.job]:
                return await self._try(award)
            raise Unfit(Reason.DRAINING, "the node's owner has paused it")
        except Unfit as why:
            if why.blamed:
                ignored.at_fault(buyer, shop.now_ms())
            elif why.reason not in OURS:
                ignored.came_to_nothing(buyer, shop.now_ms())
            log.info("award declined", job=base58(award.job), peer=base58(buyer), cause=str(why), blamed=why.blamed)
            self._trials.pop(award.job, None)
            said = shop.decline_award(award.job, why.reason, why.hint)
            shop.bid_log.answered(award.job, buyer, said, shop.party.wire.clock.unix_ms())
            await shop.party.wire.publish(trade_topic(award.announce.pool), said)
            if why.reason == Reason.BUSY:
                self._tried.pop((award.job, None), None)
        finally:
            self._trials.pop(award.job, None)
            shop.leave(award.job)

    async def _try(self, award: AwardAudit) -> None:
        wire = self.shop.party.wire
        wire.transport.learn(award.requester, award.announce.addresses)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._ask_again, award)
            order = await fetch(wire, self.data, award)
        try:
            async with plain_nursery():  # a session may have a nursery of its own, which wraps what is raised in it
                await self._work(award, order)
        except LocalError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
        except (ExecutionFailed, TransientError) as error:  # perhaps for want of memory here
            # for a conversation our own model was tried, with our own words
            ours = award.announce.kind == "converse" or isinstance(error, DeviceFailed | TransientError)
            raise Unfit(Reason.DRAINING if ours else Reason.ORDER, str(error)) from None

    async def _ask_again(self, award: AwardAudit) -> None:
        """While the order comes: whether we would still bid so. The buyer's money may have gone to other jobs."""
        said = await self.shop.quote(award.job, award.announce, award.requester)
        unfit = isinstance(said, NoBid) or (said is not None and said.price > award.bid.price)
        if unfit and len(self.shop.holders) > 1 and not self._is_alike(award.job):
            raise Unfit(Reason.BUSY, "another job has taken the slot that the bid was for")
        if said is None:
            raise Unfit(Reason.PURSE, "the escrow account no longer exists on the chain")
        if isinstance(said, NoBid):
            raise Unfit(Reason(said.reason), said.hint)
        if said.price > award.bid.price:
            raise Unfit(Reason.PRICE, "the bid has expired")

    def _is_alike(self, job: JobId) -> bool:
        """Whether all slots of the node are like those of this job."""
        leased = self.shop.group_of(job)[0]
        return all(
            (slot.kind, slot.fingerprint) == (leased.kind, leased.fingerprint) for slot in self.shop.compute.slots
        )

    async def _work(self, award: AwardAudit, order: Order) -> None:
        group = self.shop.group_of(award.job)
        order = replace(order, placement=Placement(self.shop.holders[award.job].slots))
        most_s = attempt_ms(award.announce, award.bid) / 1_000
        with trio.CancelScope(deadline=trio.current_time() + most_s) as patience:
            async with self.shop.compute.work(order) as session:
                attempt = await session.attempt()
                patience.deadline = math.inf
                if award.announce.pool not in self.shop.pools:
                    raise Unfit(Reason.DRAINING, "this node no longer serves the model")
                if against := objection(award.announce, attempt):
                    # whether a prompt fits a model nobody knows who lacks its tokenizer
                    mistaken = award.announce.kind == "infer" and bool(attempt.objection)
                    raise Unfit(Reason.ORDER, against, blamed=not mistaken)
                if len(group) == 1:
                    self.shop.pace_of(group[0]).show(award.announce, 1, attempt.unit_ms, attempt.work_mflop)
                if against := too_slow(award.announce, award.bid, attempt):
                    raise Unfit(Reason.SLOW, against)
                if away := self.shop.offer(award.announce.pool, group).away:
                    raise Unfit(Reason.DRAINING, away)
                await trio.lowlevel.checkpoint_if_cancelled()
                del self._trials[award.job]
                contract = await self._bind(award)
                if award.announce.kind != "converse":  # whose buyer may still leave without paying
                    self.shop.ignored[award.announce.kind].went_well(award.requester)
                self.shop.begin(award.job, award.announce, award.bid.work_ms)
                return await supervised(award.job, self.engage, contract, order, session)
        raise Unfit(Reason.SLOW, f"the first steps take more than {most_s:.0f} s on this node: the machine may be busy")

    async def _bind(self, award: AwardAudit) -> Contract:
        """Start on the chain. What a server answers may be late or lost: the contract itself decides."""
        party, job, transaction = self.shop.party, award.job, ""
        try:
            transaction = await party.ledger.submit(Start(award.requester, award.terms, award.award.signature))
        except ChainRejected as error:
            own = await party.ledger.purse(party.me)  # what we have started meanwhile binds stake, too
            ours = own is None or own.free_stake < award.terms.price + FEES_LAID * award.terms.fee
            raise Unfit(
                Reason.STAKE if ours else Reason.CHAIN, f"the chain rejected the start transaction: {error}"
            ) from None
        except TransientError as error:
            log.warning("start unconfirmed", job=base58(job), cause=str(error))
        # so the buyer looks at the chain at once, and not a second later
        told = party.wire.seal(Started(job=job, transaction=transaction))
        party.nursery.start_soon(supervised, job, party.wire.deliver, award.requester, STARTED, told)
        is_void = False
        while True:
            with suppress(TransientError):
                contract = await party.ledger.contract(job)
                if contract is not None and contract.worker == party.me:
                    log.info("started", job=base58(job), peer=base58(award.requester), tx=transaction)
                    return contract
                if contract is not None:
                    raise Unfit(Reason.CHAIN, "another worker has started the job")
                if is_void:  # as it was before the contract was read
                    raise Unfit(Reason.CHAIN, "the start transaction was never confirmed")
                is_void = await party.ledger.slot() > award.terms.last_slot + VOID_SLOTS
            await trio.sleep(LOOK_AGAIN_S / 4)


async def fetch(wire: Wire, data: DataService, award: AwardAudit) -> Order:
    """The order and all blobs that it names, within the time that a buyer may take of ours, and no more bytes than were
    announced."""
    job, announce, sources = award.job, award.announce, (award.requester,)
    most_s = fetch_ms(announce, award.bid) / 1_000
    encoded, on_hub = b"", trio.Event()
    with trio.move_on_after(most_s):
        try:
            encoded = await ask_order(wire, job, announce.spec_hash, sources, award.raw)
            order = decode_order(encoded)
            if order.kind != announce.kind:
                raise RemoteError(f"the order is not of kind {announce.kind}, which was announced")
            if not isinstance(order, ConversationOrder) and order.units != announce.units:
                raise RemoteError(f"the order has {order.units} units, but {announce.units} were announced")
            if order.ranks != announce.ranks:
                raise RemoteError(f"the order is for {order.ranks} GPUs, and {announce.ranks} were announced")
            if pool_of_order(order, announce.work_mflop) != announce.pool:
                raise RemoteError(
                    "the order belongs to a different pool than was announced: other jurors must verify it"
                )
            most_mb = HUB_BYTES_PER_MEMORY_BYTE * announce.memory_mb
            if -(-order.public_hub_bytes // MB) != announce.hub_mb or announce.hub_mb > most_mb:
                raise RemoteError(
                    f"the order references {order.hub_bytes} bytes on a hub, which differs from the announcement"
                )
            if bool(order.gated_files) != bool(announce.access):
                raise RemoteError("the order and its announcement disagree on whether the weights are gated")
            whole = await gather_order(data, job, encoded, sources, most=announce.data_mb * MB, on_hub=on_hub.set)
            if announce.access and announce.access != access_proof(await stored_access_key(order, data.store), job):
                raise RemoteError("the buyer has not proved that it has access to the gated weights")
            return whole
        except HubFailed as error:
            raise Unfit(Reason.GATED if announce.access else Reason.MODEL, str(error)) from None
        except (Refusal, TransientError) as error:
            # without the order: a buyer that cancels is no cheat, nor is a broken line
            raise Unfit(Reason.SLOW, str(error), blamed=bool(encoded)) from None
        except RemoteError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
    if on_hub.is_set():
        raise Unfit(Reason.MODEL, f"timeout: the weights were not downloaded from the hub within {most_s:.0f} s")
    raise Unfit(Reason.SLOW, f"timeout: the order and its data did not arrive within {most_s:.0f} s", blamed=True)
