"""One job of a buyer, every step in its order: money, sale, work, result, payment, receipt.

Whoever works for it may die, stall, or claim a part: then the rest is sold anew, from the last state on that jurors
have carried. What is left to do on the chain for the one before is done beside it, and costs no more than was agreed.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace

import trio

from ...protocol.contract.statements import job_id
from ...protocol.errors import CyxError, RemoteError
from ...protocol.limits.job import ENDED_WITHIN_S, INCONCLUSIVE_MAX, ORDER_KEPT_S, REMAINDERS_MAX
from ...protocol.limits.shared import SLOT_MS, STATE_MAX_BYTES
from ...protocol.messages.deal import Progress
from ...protocol.messages.trade import Announce
from ...protocol.order import encode_order, order_hash
from ...protocol.units import JobId
from ..chronicle.chronicle import Chronicle
from ..chronicle.facts import AnyFact, Bound, Kept, Named, Sent, ending
from ..chronicle.phases import ALL_DONE, JobPhase
from ..deal.showing import state_most_bytes
from ..purchase.buyer import Buyer
from ..purchase.purchase import Purchase
from ..purchase.result import Delivered, GoOn, Save
from ..sale.buyer import Sold, Unsold
from ..sale.buying import Buying, Sale
from ..wire.supervision import plain_nursery, supervised
from .purse import Funds
from .record import JobRecord, Patience, build_receipt
from .wish import JobResult, Wish, in_mb


@dataclass(slots=True)
class JobRun:
    buying: Buying
    buyer: Buyer
    funds: Funds
    record: JobRecord
    save: Save
    _sale: Sale | None = None
    _cancelled: bool = False
    _patience: Patience = field(default_factory=lambda: Patience(math.inf))
    _learnt: bool = False  # patience is over
    _inconclusive: list[str] = field(default_factory=list)  # what the buyer was told of each such verdict

    async def run(self, wish: Wish, results: str = "") -> JobResult:
        """From draft to receipt; LocalError and chain errors only while nothing is announced."""
        record = self.record
        if wish.patience is not None:
            self._patience = Patience(wish.patience)
        await self.place(wish, results)
        left = 0
        while left < REMAINDERS_MAX:
            sold = await self.sell(wish)
            if isinstance(sold, Unsold):
                return record.result()
            purchase = self.buyer.follow(sold.contract, self.save)
            outcome = await purchase.result_or_rest()
            if isinstance(outcome, Delivered):
                return await self._conclude(purchase, outcome)
            if self._cancelled:
                return record.result("cancelled", outcome.cause)
            if outcome.inconclusive:
                self._inconclusive.append(outcome.cause)
                if len(self._inconclusive) == INCONCLUSIVE_MAX:
                    return record.result("failed", f"with {INCONCLUSIVE_MAX} workers, {outcome.cause}")
            if outcome.blamed:  # or the cheapest liar would win the rest, and the rest of that
                left += 1
                self.buying.ignored.at_fault(sold.contract.worker, record.clock.monotonic_ms())
            wish = await self._rest(wish, outcome, purchase)
        return record.result("failed", f"{REMAINDERS_MAX} workers left it, one after the other")

    async def resume(self, told: Chronicle) -> JobResult:
        """What became of a job whose `run` was broken off."""
        record = self.record
        record.told = replace(told, journal=record.journal)  # it may have been read from one that is closed by now
        purchase = next((one for one in await self.buyer.resume(self.save) if one.job == told.job), None)
        if purchase is None:
            return record.result("failed", "nobody had started it, or it ended more than a week ago")
        if record.told.phase in (JobPhase.QUEUED, JobPhase.AWARDED):  # it was broken off in that very moment
            record.stage("started", "as the chain shows")
        await purchase.concluded.wait()
        if isinstance(purchase.outcome, Delivered):
            return await self._conclude(purchase, purchase.outcome)
        return record.result("failed", purchase.outcome.cause if purchase.outcome else str(purchase.failure))

    async def cancel(self) -> None:
        """Buy no more; what is done already is claimed and paid."""
        self._cancelled = True
        if self._sale is not None:
            self._sale.cancel()
        elif self.record.told.job is not None:
            await self.buyer.cancel(self.record.told.job)

    async def place(self, wish: Wish, results: str = "") -> None:
        """Note the order, and have the money for it, and its data on disk."""
        self.record.place(wish, results)
        try:
            await self._prepare(wish)
        except CyxError as error:
            self.record.stage("cancelled", f"refused before it was announced: {error}")
            raise

    async def _prepare(self, wish: Wish) -> None:
        store, until_ms = self.buyer.office.data.store, self.record.clock.unix_ms() + round(1_000 * ORDER_KEPT_S)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._fund, wish)
            for cid, blob in wish.blobs.items():
                if store.size(cid) is None:  # some may be there from the job before
                    await store.put(blob, until_ms=until_ms)
                store.keep(cid, until_ms)

    async def _fund(self, wish: Wish) -> None:
        if await self.funds.cover(self.record.told.number, wish, self.buyer.reserved):
            self.record.stage("deposited", "the purse covers price and fees now")

    def hear(self, job: JobId, news: AnyFact | Progress) -> None:
        """What the buyer's side tells of a contract, perhaps of this job."""
        if job != self.record.told.job:
            return
        if not isinstance(news, Progress):
            return self.record.tell(news)
        over = [self._patience.is_over(measured) for measured in self.record.progressed(news)]
        if any(over) and not self._learnt:
            self._learnt = True
            self.buying.party.nursery.start_soon(supervised, job, self._stop_early)

    async def sell(self, wish: Wish) -> Sold | Unsold:
        """Under a number of its own: each counts once."""
        party, data = self.buying.party, self.buyer.office.data
        number = await self.buying.next_number()
        encoded, job = encode_order(wish.order), job_id(party.me, number)
        self.record.tell(Named(genesis=party.wire.genesis, program=party.ledger.program, job=job))
        announce = Announce(
            number=number, repetition=0, sent_at_ms=0, kind=wish.kind, pool=wish.pool, spec_hash=order_hash(encoded),
            units=wish.units, work_mflop=wish.work_mflop, data_mb=in_mb(wish.data_bytes),
            state_mb=in_mb(wish.state_bytes), judged_mb=in_mb(wish.judged_bytes), memory_mb=wish.memory_mb,
            region=wish.region, device=wish.device, price_limit=wish.budget, fee=wish.fee,
            worth_micro_per_s=wish.worth_micro_per_s, addresses=(), tokens=wish.tokens, hub_mb=in_mb(wish.hub_bytes),
        )  # fmt: skip
        self._sale = Sale(self.buying, announce, encoded, self.record.tell, wish.sellers)
        until_ms = self.record.clock.unix_ms() + round(1_000 * ORDER_KEPT_S)
        for cid in wish.blobs:
            data.grant(cid, self._sale.admitted, job=job, until_ms=until_ms)
        if wish.kind != "converse":  # nobody goes on with a conversation that was broken off
            self.buyer.offer(job, encoded)
        try:
            sold = await self._sale.run()
        finally:
            self._sale = None
        if isinstance(sold, Unsold):
            why = f"{self._inconclusive[-1]}; no other worker took it: {sold.why}" if self._inconclusive else sold.why
            self.record.stage("cancelled" if self._cancelled else "unsold", why)
            self.buyer.offer(job, b"")
            return sold
        self.funds.release(self.record.told.number)
        terms, worker = sold.contract.terms, sold.contract.worker
        deadline_ms = self.record.clock.unix_ms() + terms.slots * SLOT_MS
        self.record.tell(Bound(worker=worker, price=terms.price, deadline_ms=deadline_ms))
        if sold.transaction:
            self.record.tell(Sent("start", sold.transaction))
        if self.record.told.evidence.get("award") != sold.award:  # several were awarded, and not the last one started
            self.record.tell(Kept("award", sold.award))
        return sold

    async def _stop_early(self) -> None:
        """A worker that does not hear of it works to its end, and is paid for that."""
        self.record.stage("stopped early", self._patience.reason)
        try:
            await self.cancel()
        except CyxError as error:
            self.record.trouble(f"the worker was not told: {error}")

    async def _rest(self, wish: Wish, outcome: GoOn, purchase: Purchase) -> Wish:
        """What is left to do is a new order, whose first state is the last one that jurors have carried."""
        with trio.move_on_after(ENDED_WITHIN_S if outcome.leaf else 0):  # what the contract did not cost pays the rest
            await purchase.ended.wait()
        view, most = self.buyer.office.data.view, state_most_bytes(purchase.contract.terms)
        blob = await view(outcome.state, (), job=purchase.job, most_bytes=most) if outcome.state else b""
        self.record.stage("going on", f"{outcome.leaf} units are done and judged")
        rest = wish.going_on(outcome.leaf, outcome.state, blob)
        await self._prepare(rest)
        return rest

    async def _conclude(self, purchase: Purchase, delivered: Delivered) -> JobResult:
        record, office = self.record, self.buyer.office
        with trio.move_on_after(ENDED_WITHIN_S):
            await purchase.ended.wait()
        if not purchase.ended.is_set():
            record.trouble("the result is here and accepted; the worker has not taken its payment yet")
            # nobody will hear when it does
            record.tell(ending(purchase.contract, office.config.treasury, accepted=True))
        reason = self._patience.reason if self._learnt else delivered.claim.ended
        ended = record.result("cancelled" if self._cancelled else "completed", reason or ALL_DONE)
        data = bytes(delivered.result) if len(delivered.result) <= STATE_MAX_BYTES else delivered.result
        result, accepted = replace(ended, result=data), purchase.cases.of(purchase.job).accepted
        try:
            receipt = build_receipt(record.told, office, purchase.contract, accepted=accepted)
        except RemoteError as error:
            record.trouble(f"no receipt: {error}")
            return result
        return replace(result, receipt=receipt)
