"""One job of a buyer, every step in its order: money, sale, work, result, payment, receipt.

Whoever works for it may die, stall, or claim a part: then the rest is sold anew, from the last state on that jurors
have carried. Each step is on disk before the next begins, so another process can go on with the job at any point.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import trio
from msgspec import UNSET

from ...protocol.contract.accounts import Contract, State
from ...protocol.contract.statements import job_id
from ...protocol.errors import CyxError, LocalError
from ...protocol.hub import access_proof
from ...protocol.limits import job as limits
from ...protocol.limits.deal import RESULTS_KEPT_S
from ...protocol.limits.job import ENDED_WITHIN_S
from ...protocol.limits.shared import STATE_MAX_BYTES
from ...protocol.messages.deal import Progress
from ...protocol.messages.trade import Announce
from ...protocol.order import encode_order, order_hash
from ...protocol.units import Buffer, JobId, NodeId, base58
from ..chronicle.chronicle import Chronicle
from ..chronicle.facts import AnyFact, Bound, Kept, Named, Sent, ending
from ..chronicle.phases import ALL_DONE, JobPhase
from ..deal.showing import state_most_bytes
from ..purchase.awake import AwakeClock
from ..purchase.buyer import Buyer
from ..purchase.purchase import JobRules, Purchase
from ..purchase.result import Delivered, GoOn, ResultUnavailable, Save
from ..sale.buyer import Sold, Unsold
from ..sale.buying import Buying, Sale
from ..wire.supervision import plain_nursery, supervised
from .plan import JobPlan, end_plan, forget_plan, read_plan, write_plan
from .purse import Funds
from .record import JobRecord, Patience
from .staged_receipt import StageLog
from .wish import JobResult, Wish, in_mb


class JobPaused(LocalError):
    """Part of a job is done and paid, and nobody takes the rest now. The job stays open."""


@dataclass(frozen=True, slots=True)
class _GivenUp:
    """A worker whose contract is still open. If it comes back, it may be the better one to keep."""

    purchase: Purchase
    award: bytes


@dataclass(slots=True)
class JobRun:
    buying: Buying
    buyer: Buyer
    funds: Funds
    record: JobRecord
    save: Save
    _plan: JobPlan | None = None  # None: nothing more can be bought
    _sale: Sale | None = None
    _waiting: trio.CancelScope = field(default_factory=trio.CancelScope)  # for money, or for the next sale
    _given_up: _GivenUp | None = None
    _left_early: tuple[NodeId, ...] = ()  # the last worker, if it stopped unasked after verified steps
    _taken_back: set[JobId] = field(default_factory=set)
    _irreplaceable: set[JobId] = field(default_factory=set)  # contracts for which no other worker was found
    _cancelled: bool = False
    _patience: Patience = field(default_factory=lambda: Patience(math.inf))
    _learnt: bool = False  # patience is over

    async def run(self, wish: Wish, results: str = "", *, detach: bool = False) -> JobResult:
        """From draft to receipt, or with `detach` until a worker is bound. Raises LocalError and chain errors while
        nothing is announced; later only those after which `resume` can go on."""
        await self.place(wish, results)
        forget_plan(self.record.journal, max(0, self.record.told.number - limits.CHRONICLES_MAX))
        self._keep(JobPlan(wish))
        self._patience = Patience(math.inf if wish.patience is None else wish.patience)
        first = await self._offer(wish)
        if detach and isinstance(first, Purchase):
            return await self.funds.accounted(self.record, self.record.result())
        return await self._lead(first)

    async def resume(self, told: Chronicle) -> JobResult:
        """Go on with a job that was detached or broken off, through all that is left of it."""
        record = self.record
        record.take_up(told)
        told, plan = record.told, read_plan(record.journal, record.told.number)
        if plan is not None:
            self._plan, record.metrics = plan, plan.wish.metrics
            self._patience = Patience(math.inf if plan.wish.patience is None else plan.wish.patience)
        if told.job is None or (plan is not None and plan.after == told.job):
            return await self._lead(None)
        order = encode_order(plan.wish.order) if plan is not None else b""
        contract = await self.buyer.find(told.job, told.evidence.get("award", b""), order)
        if contract is None:
            self.funds.books.unsold(told.job)
            return await self._lead(None)
        if not told.ended and (told.bound is None or told.phase in (JobPhase.QUEUED, JobPhase.AWARDED)):
            await self._bind(contract)
        return await self._lead(self._follow(contract))

    async def cancel(self) -> None:
        """Buy no more; what is done already is claimed and paid."""
        self._cancelled = True
        self._stop_buying()
        if self._sale is None and self.record.told.job is not None:
            await self.buyer.cancel(self.record.told.job)

    async def place(self, wish: Wish, results: str = "") -> None:
        """Note the order, and have the money for it, and its data on disk."""
        self.record.place(wish, results)
        try:
            await self._prepare(wish)
        except CyxError as error:
            self.record.stage("cancelled", f"refused before it was announced: {error}")
            raise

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

    # from contract to contract --------------------------------------------------------------------------------------

    async def _lead(self, current: Purchase | Unsold | None) -> JobResult:
        """To the job's end, from a contract, from a sale that failed, or (None) from before the next sale."""
        try:
            while True:
                if current is None:
                    current = await self._buy_rest()
                if isinstance(current, Unsold):
                    return await self._end_unsold(current.why)
                current = await self._further_of(current)
                outcome = await current.result_or_rest()
                if isinstance(outcome, Delivered):
                    return await self._conclude(current, outcome)
                if why := await self._go_past(current, outcome):
                    return await self._end_early("cancelled" if self._cancelled else "failed", why)
                current = None
        except ResultUnavailable as error:
            if self.record.clock.unix_ms() < (self.record.told.deadline_ms or 0) + 1_000 * RESULTS_KEPT_S:
                raise
            kept = f"a result is kept for {RESULTS_KEPT_S // 86_400} days after its claim"
            return await self._end_early("failed", f"{kept}: {error.message}")
        except _CannotGoOn as error:
            return await self._end_early("failed", str(error))
        finally:
            self._dismiss()

    async def _go_past(self, purchase: Purchase, outcome: GoOn) -> str:
        """Make the plan that of the rest; returns why the job ends here instead, if it does."""
        plan, contract = self._plan, purchase.contract
        if plan is None:
            return outcome.cause
        wish, left = plan.wish, plan.left + outcome.blamed
        inconclusive = (*plan.inconclusive, outcome.cause) if outcome.inconclusive else plan.inconclusive
        self._dismiss()
        if outcome.blamed:  # or the cheapest liar would win the rest, and the rest of that
            self.buying.ignored.at_fault(contract.worker, self.record.clock.monotonic_ms())
        self._left_early = (contract.worker,) if outcome.blamed and outcome.leaf else ()
        if outcome.leaf:
            with trio.move_on_after(ENDED_WITHIN_S):  # what the contract did not cost pays the rest
                await purchase.ended.wait()
            self._stages.add(purchase)
            view, most = self.buyer.office.data.view, state_most_bytes(contract.terms)
            state = await view(outcome.state, (), job=purchase.job, most_bytes=most)
            claim = purchase.cases.of(purchase.job).claim
            wish = wish.going_on(outcome.leaf, outcome.state, state, claim.reference_entries if claim else UNSET)
        elif not purchase.ended.is_set():
            self._given_up = _GivenUp(purchase, self.record.told.evidence.get("award", b""))
            if purchase.job in self._taken_back:  # once is enough
                self._dismiss()
        self._keep(JobPlan(wish, purchase.job, left, inconclusive))
        if self._cancelled:
            return outcome.cause
        if len(inconclusive) >= limits.INCONCLUSIVE_MAX:
            return f"with {limits.INCONCLUSIVE_MAX} workers, {outcome.cause}"
        if left >= limits.REMAINDERS_MAX:
            return f"{limits.REMAINDERS_MAX} workers in a row abandoned the job"
        self.record.stage("going on", f"{outcome.leaf} units are done and verified")
        return ""

    async def _buy_rest(self) -> Purchase | Unsold:
        """The next contract; or the one before, if its worker comes back first or nobody else is found. What is partly
        paid is offered for longer: its last worker may have been given another job in between."""
        if self._plan is None:
            raise _CannotGoOn("no worker had started it, or its records are gone")
        bought: Purchase | Unsold = Unsold("cancelled")
        wish, pause_s, paid = self._plan.wish, 0.0, self._stages.before(self._plan.wish.order.before)
        async with self._on_return(self._stop_buying):
            for _ in range(math.ceil(limits.REST_OFFERED_S / limits.REST_AGAIN_S) if paid else 1):
                with trio.CancelScope() as self._waiting:
                    if not self._is_buying_over:
                        await trio.sleep(pause_s)
                        wish = await self._afford(wish)
                if self._is_buying_over:
                    break
                began_s = trio.current_time()
                if isinstance(bought := await self._offer(wish), Purchase):
                    return bought
                # nobody else takes it, and a worker whose owner had paused it may be back
                self.buying.ignored.spare(self._left_early, self.record.clock.monotonic_ms())
                wish = replace(wish, default_budget=False)  # from now on for all that is left of the budget
                pause_s = max(0.0, limits.REST_AGAIN_S - (trio.current_time() - began_s))
        if (earlier := self._given_up) is None:
            return bought
        if not earlier.purchase.returned.is_set():
            if self._cancelled:
                return bought
            self._irreplaceable.add(earlier.purchase.job)
        return self._take_back(earlier)

    async def _afford(self, rest: Wish) -> Wish:
        """With its data and the price that the budget leaves, and with that much in the purse."""
        store, blobs = self.buyer.office.data.store, dict(rest.blobs)
        for cid in rest.order.blobs:
            if cid not in blobs:
                if (blob := await store.view(cid)) is None:
                    raise _CannotGoOn("its data is no longer in this machine's store (fix: submit it again)")
                blobs[cid] = blob
        try:
            wish = await self.funds.afford(self.record, replace(rest, blobs=blobs))
        except LocalError as error:
            raise _CannotGoOn(str(error)) from None
        await self._prepare(wish)
        return wish

    async def _offer(self, wish: Wish) -> Purchase | Unsold:
        """One sale. If the machine slept through it, a worker may have done all meanwhile, or nobody was asked."""
        awake = AwakeClock(self.record.clock)
        async with plain_nursery() as nursery:
            nursery.start_soon(awake.run)
            while True:
                began_s = trio.current_time()
                sold = await self._sell(wish)
                contract = sold.contract if isinstance(sold, Sold) else None
                slept = awake.awake_s < trio.current_time() - began_s
                if contract is None and slept:
                    told = self.record.told
                    assert told.job is not None
                    contract = await self.buyer.find(told.job, told.evidence.get("award", b""))
                    if contract is not None:
                        await self._bind(contract)
                if contract is None:
                    self._void()
                if contract is not None or not slept or self._is_buying_over:
                    break
            nursery.cancel_scope.cancel()
        if contract is not None:
            return self._follow(contract)
        assert isinstance(sold, Unsold)
        return sold

    def _follow(self, contract: Contract) -> Purchase:
        def why_not_replace() -> str:
            if self._cancelled:
                return ""
            if self._plan is None or contract.job in self._irreplaceable:
                return "no other worker accepts the job"
            return "" if self.record.can_afford(self._plan.wish) else "the budget does not cover a second worker"

        def stages_left() -> int:
            if self._plan is None:
                return 1
            told, wish = self.record.told, self._plan.wish
            told.read_costs()
            if told.account.allowance(told.limits, wish.fee).now < contract.terms.price // limits.STAGE_MARGIN:
                return 1
            return limits.STAGES_MAX - len(self._stages.before(wish.order.before))

        rules = JobRules(why_not_replace, stages_left, self._plan.wish.replace_after_s if self._plan is not None else 0)
        purchase = self.buyer.follow(contract, self.save, rules=rules)
        case, store = self.buyer.cases.of(contract.job), self.buyer.office.data.store
        for cid in self._plan.wish.order.blobs if self._plan is not None else ():
            store.keep(cid, case.until_ms)  # another worker may need them when we are back
        if self._cancelled and not case.cancelled:  # a worker was quicker than the end of the sale
            self.buying.party.nursery.start_soon(supervised, contract.job, self.buyer.cancel, contract.job)
        self._cancelled |= case.cancelled
        return purchase

    def _keep(self, plan: JobPlan) -> None:
        write_plan(self.record.journal, self.record.told.number, plan)
        self._plan = plan

    # a worker that comes back ---------------------------------------------------------------------------------------

    async def _further_of(self, current: Purchase) -> Purchase:
        """`current`, unless the worker before it comes back and is further. The other one is told to stop."""
        if (earlier := self._given_up) is None:
            return current
        with trio.CancelScope() as scope:
            async with self._on_return(scope.cancel):
                await current.concluded.wait()
        if current.concluded.is_set() or _reached(earlier.purchase) < _reached(current):
            self._dismiss()
            return current
        current.dismiss()
        return self._take_back(earlier)

    def _take_back(self, earlier: _GivenUp) -> Purchase:
        contract, party, self._given_up = earlier.purchase.contract, self.buying.party, None
        assert self._plan is not None
        self._taken_back.add(contract.job)
        self._keep(replace(self._plan, after=b""))
        self.record.tell(Named(genesis=party.wire.genesis, program=party.ledger.program, job=contract.job))
        self.record.tell(Kept("award", earlier.award))
        self._tell_bound(contract, contract.terms.slots)
        self.record.stage("worker kept", f"the job stays with {base58(contract.worker)[:8]}")
        return self._follow(contract)

    def _dismiss(self) -> None:
        if self._given_up is not None:
            self._given_up.purchase.dismiss()
            self._given_up = None

    @asynccontextmanager
    async def _on_return(self, action: Callable[[], None]) -> AsyncIterator[None]:
        async def wait(earlier: _GivenUp) -> None:
            await earlier.purchase.returned.wait()
            action()

        async with plain_nursery() as nursery:
            if self._given_up is not None:
                nursery.start_soon(wait, self._given_up)
            yield
            nursery.cancel_scope.cancel()

    @property
    def _is_buying_over(self) -> bool:
        return self._cancelled or (self._given_up is not None and self._given_up.purchase.returned.is_set())

    def _stop_buying(self) -> None:
        self._waiting.cancel()
        if self._sale is not None:
            self._sale.cancel()

    # a sale ---------------------------------------------------------------------------------------------------------

    async def _prepare(self, wish: Wish) -> None:
        store = self.buyer.office.data.store
        until_ms = self.record.clock.unix_ms() + round(1_000 * limits.ORDER_KEPT_S)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._fund, wish)
            for cid, blob in wish.blobs.items():
                if store.size(cid) is None:  # some may be there from the job before
                    await store.put(blob, until_ms=until_ms)
                store.keep(cid, until_ms)

    async def _fund(self, wish: Wish) -> None:
        if await self.funds.cover(self.record.told.number, wish, self.buyer.reserved):
            self.record.stage("deposited", "the escrow balance now covers the price and fees")

    async def sell(self, wish: Wish) -> Sold | Unsold:
        """The only sale of a job that its caller leads."""
        if isinstance(sold := await self._sell(wish), Unsold):
            self._void()
            self.record.stage("cancelled" if self._cancelled else "unsold", sold.why)
        return sold

    async def _sell(self, wish: Wish) -> Sold | Unsold:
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
            worth_micro_per_s=wish.worth_micro_per_s, addresses=(), tokens=wish.tokens,
            hub_mb=in_mb(wish.order.public_hub_bytes), gpus=getattr(wish.order, "gpus", UNSET),
            access=access_proof(wish.access_key, job) if wish.order.gated_files else UNSET,
        )  # fmt: skip
        self._sale = Sale(self.buying, announce, encoded, self.record.tell, wish.sellers)
        until_ms = self.record.clock.unix_ms() + round(1_000 * limits.ORDER_KEPT_S)
        for cid in wish.blobs:
            data.grant(cid, self._sale.admitted, job=job, until_ms=until_ms)
        if wish.kind != "converse":  # nobody goes on with a conversation that was broken off
            self.buyer.offer(job, encoded)
        self.funds.books.offered(job, announce)
        if self._is_buying_over:
            self._sale.cancel()
        try:
            sold = await self._sale.run()
        finally:
            self._sale = None
        if isinstance(sold, Sold):
            if self.record.told.evidence.get("award") != sold.award:  # several were awarded, and not the last started
                self.record.tell(Kept("award", sold.award))
            self.funds.release(self.record.told.number)
            self.funds.books.started(sold.contract)
            self._tell_bound(sold.contract, sold.contract.terms.slots)
            if sold.transaction:
                self.record.tell(Sent("start", sold.transaction))
        return sold

    def _void(self) -> None:
        """Nobody can start the last sale any more."""
        if (job := self.record.told.job) is not None:
            self.funds.books.unsold(job)
            self.buyer.offer(job, b"")

    async def _bind(self, contract: Contract) -> None:
        """Of a contract whose start we have not seen."""
        self.funds.release(self.record.told.number)
        self._tell_bound(contract, contract.since - await self.buyer.office.slot(contract.job))

    def _tell_bound(self, contract: Contract, slots_left: int) -> None:
        deadline_ms = max(0, self.record.clock.unix_ms() + slots_left * self.buying.party.ledger.slot_ms)
        self.record.tell(Bound(worker=contract.worker, price=contract.terms.price, deadline_ms=deadline_ms))

    async def _stop_early(self) -> None:
        """A worker that does not hear of it works to its end, and is paid for that."""
        self.record.stage("stopped early", self._patience.reason)
        try:
            await self.cancel()
        except CyxError as error:
            self.record.trouble(f"could not notify the worker: {error}")

    # the end --------------------------------------------------------------------------------------------------------

    @property
    def _stages(self) -> StageLog:
        return StageLog(self.record, self.buyer.office)

    async def _conclude(self, purchase: Purchase, delivered: Delivered) -> JobResult:
        record = self.record
        with trio.move_on_after(ENDED_WITHIN_S):
            await purchase.ended.wait()
        if not purchase.ended.is_set():
            record.trouble("the result is saved and accepted; the worker has not collected its payment yet")
            # nobody will hear when it does
            record.tell(ending(purchase.contract, self.buyer.office.config.treasury, accepted=True))
        reason = self._patience.reason if self._learnt else delivered.claim.ended
        ended = record.result("cancelled" if self._cancelled else "completed", reason or ALL_DONE)
        end_plan(record.journal, record.told.number)
        return await self.funds.accounted(record, _bringing(ended, delivered.result, self._stages.receipt(purchase)))

    async def _end_unsold(self, why: str) -> JobResult:
        plan = self._plan
        if plan is not None and plan.inconclusive:
            why = f"{plan.inconclusive[-1]}; no other worker accepted the job: {why}"
        if plan is not None and not self._cancelled and self._stages.before(done := plan.wish.order.before):
            name = self.record.told.name
            text = f"{done} of {done + plan.wish.units} units are done and paid, and no worker accepts the rest: {why}"
            self.record.stage("paused", text)
            fix = f"cyxnode job result {name} resubmits the rest; cyxnode job cancel {name} keeps the partial result"
            raise JobPaused(text, field="job", fix=fix)
        if self.record.told.phase is JobPhase.DRAFT and not self._cancelled:
            self.record.stage("announced", "to nobody")
        return await self._end_early("cancelled" if self._cancelled else "unsold", why)

    async def _end_early(self, stage: str, why: str) -> JobResult:
        """With the result of the last stage that was paid, if there is one."""
        record, plan = self.record, self._plan
        done = await self._stages.last_result(plan.wish.order.before) if plan is not None else None
        if plan is not None and done is not None:
            await self.save(done[0])
            before = plan.wish.order.before
            why = (
                self._patience.reason
                if self._learnt
                else f"{before} of {before + plan.wish.units} units are done: {why}"
            )
        ended = record.result(stage, why)
        end_plan(record.journal, record.told.number)
        return await self.funds.accounted(record, ended if done is None else _bringing(ended, *done))


class _CannotGoOn(Exception):
    """Why the rest of a job can never be bought."""


def _reached(purchase: Purchase) -> int:
    """Units that its worker says are done; a whole claim counts for more than any report."""
    contract = purchase.contract
    return (
        2**53 if contract.state is not State.WORKING and contract.units == contract.terms.units else purchase.watch.step
    )


def _bringing(ended: JobResult, result: Buffer, receipt: dict[str, Any] | None) -> JobResult:
    return replace(ended, result=bytes(result) if len(result) <= STATE_MAX_BYTES else result, receipt=receipt)
