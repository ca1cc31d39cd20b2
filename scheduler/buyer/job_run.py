"""Leads one job of a buyer through its steps: money, sale, contract, result, receipt.

A job is one contract unless its worker leaves. The rest is sold only after that contract is closed, from its last paid
state on, so no unit is paid twice. Each step is on disk before the next begins, so another process can continue the job
at any point.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.errors import CyxError, LocalError
from ...protocol.limits import job as limits
from ...protocol.limits.deal import RESULTS_KEPT_S
from ...protocol.messages.deal import Progress
from ...protocol.order import TrainOrder, encode_order
from ...protocol.ports.machine import Store
from ...protocol.units import JobId, NodeId, format_cyx
from ..contract.events import JobEvent
from ..wire.supervision import plain_nursery, supervised
from .auction.auction import Sold, Unsold
from .auction.sale import Sales
from .auction.sellers import Sellers
from .funds import Funds
from .job_ending import JobEnding
from .job_sale import JobSeller
from .log.job_log import JobLog
from .log.phases import JobPhase
from .plan import JobPlan, forget_plan, read_plan, write_plan
from .purchase.awake import AwakeClock
from .purchase.checkpoints import ResultLost, ResultUnavailable, Save
from .purchase.purchase import Delivered, JobRules, Purchase, Unfinished
from .purchase.purchases import Purchases
from .purchase.saved_states import KeepCheckpoint
from .quote import Quote
from .recorder import EarlyStopping, JobRecorder
from .request import JobRequest, JobResult


class JobPaused(LocalError):
    """Part of a job is done and paid, and nobody takes the rest now. The job stays open."""


@dataclass(slots=True)
class JobRun:
    """`has_other_worker` says whether the live nodes could do and judge a request without this worker, `has_jurors`
    whether they could judge it, `with_jury` chooses the least jury of the next contract, and `repriced` corrects a
    default budget that nobody took."""

    sales: Sales
    purchases: Purchases
    funds: Funds
    record: JobRecorder
    save: Save
    has_other_worker: Callable[[JobRequest, NodeId], Awaitable[bool]]
    has_jurors: Callable[[JobRequest, NodeId], Awaitable[bool]]
    with_jury: Callable[[Quote], Awaitable[Quote]]
    repriced: Callable[[Quote, Unsold], Quote | None]
    keep_checkpoint: KeepCheckpoint | None = None  # see `JobRules`
    _plan: JobPlan | None = None  # None: nothing more can be bought
    _seller: JobSeller = field(init=False)
    _waiting: trio.CancelScope = field(default_factory=trio.CancelScope)  # for the next sale
    _is_repriced: bool = False
    _patience: EarlyStopping = field(default_factory=lambda: EarlyStopping(math.inf))
    _learnt: bool = False  # patience is over

    def __post_init__(self) -> None:
        self._seller = JobSeller(self.sales, self.purchases, self.funds, self.record)

    async def run(self, quote: Quote, results: str = "", *, detach: bool = False) -> JobResult:
        """From draft to receipt, or with `detach` until a worker is bound. Raises LocalError and chain errors while
        nothing is announced; later only those after which `resume` can go on."""
        await self.place(quote, results)
        forget_plan(self.record.journal, max(0, self.record.told.number - limits.JOB_LOGS_MAX))
        self._keep(JobPlan(quote))
        self._patience = _patience_of(quote.request)
        first = await self._offer(quote)
        if detach and isinstance(first, Purchase):
            return await self.funds.accounted(self.record, self.record.result())
        return await self._lead(first)

    async def resume(self, told: JobLog) -> JobResult:
        """Go on with a job that was detached or broken off, through all that is left of it."""
        record = self.record
        record.take_up(told)
        told = record.told
        plan = read_plan(record.journal, record.told.number)
        if plan is not None:
            self._plan = plan
            record.metrics = plan.request.metrics
            self._patience = _patience_of(plan.request)
        if told.job is None or (plan is not None and plan.after == told.job):
            return await self._lead(None)
        order = encode_order(plan.request.order) if plan is not None else b""
        contract = await self.purchases.find(told.job, told.evidence.get("award", b""), order)
        if contract is None:
            self.funds.books.unsold(told.job)
            return await self._lead(None)
        if not told.ended and (told.bound is None or told.phase in (JobPhase.QUEUED, JobPhase.AWARDED)):
            self._seller.bind(contract)
        return await self._lead(self._follow(contract))

    async def cancel(self) -> None:
        """Buy no more; what is done already is claimed and paid."""
        self._waiting.cancel()
        self._seller.cancel()
        if not self._seller.is_selling and self.record.told.job is not None:
            await self.purchases.cancel(self.record.told.job)

    async def place(self, quote: Quote, results: str = "") -> None:
        """Note the order, and have the money for it, and its data on disk."""
        self.record.place(quote, results)
        try:
            await self._seller.prepare(quote)
        except CyxError as error:
            self.record.stage("cancelled", f"refused before it was announced: {error}")
            raise

    async def sell(self, quote: Quote) -> Sold | Unsold:
        """The only sale of a job that its caller leads."""
        if isinstance(sold := await self._seller.sell(quote), Unsold):
            self._seller.void()
            self.record.stage("cancelled" if self._seller.cancelled else "unsold", sold.why)
        return sold

    def hear(self, job: JobId, news: JobEvent | Progress) -> None:
        """What the buyer's side tells of a contract, perhaps of this job."""
        if job != self.record.told.job:
            return
        if not isinstance(news, Progress):
            return self.record.tell(news)
        measured = self.record.progressed(news)
        for one in measured if self._patience.by_steps else ():
            self.record.show_evaluation(one.step, one.validation)
        over = [self._patience.is_over(one) for one in measured]
        if any(over) and not self._learnt:
            self._learnt = True
            self.sales.party.nursery.start_soon(supervised, job, self._stop_early)

    # from contract to contract --------------------------------------------------------------------------------------

    async def _lead(self, current: Purchase | Unsold | None) -> JobResult:
        """To the job's end, from a contract, from a sale that failed, or (None) from before the next sale."""
        try:
            while True:
                if current is None:
                    current = await self._buy_rest()
                if isinstance(current, Unsold):
                    if not self._reprice(current):
                        return await self._end_unsold(current.why)
                    current = None
                    continue
                outcome = await current.result_or_rest()
                if isinstance(outcome, Delivered):
                    return await self._ending.conclude(current, outcome.work)
                if why := await self._go_past(current.contract, outcome):
                    return await self._ending.end_early(
                        self._plan, "cancelled" if self._seller.cancelled else "failed", why
                    )
                current = None
        except ResultUnavailable as error:
            if self.record.clock.unix_ms() < (self.record.told.deadline_ms or 0) + 1_000 * RESULTS_KEPT_S:
                raise
            kept = f"a result is kept for {RESULTS_KEPT_S // 86_400} days after its claim"
            return await self._ending.end_early(self._plan, "failed", f"{kept}: {error.message}")
        except (ResultLost, _CannotGoOn) as error:
            if isinstance(current, Purchase) and current.work is not None:
                await self._go_past(current.contract, Unfinished(current.work, str(error)))
            return await self._ending.end_early(self._plan, "failed", str(error))

    async def _go_past(self, closed: Contract, outcome: Unfinished) -> str:
        """Make the plan that of the rest; returns why the job ends here instead, if it does."""
        plan = self._plan
        work = outcome.work
        self.funds.books.see(closed)
        if plan is None:
            return outcome.cause
        quote = plan.quote.with_terms(sellers=after_leaving(plan.request.terms.sellers, closed, outcome))
        if work is not None and work.state:
            self._ending.receipts.add(work)
            self._ending.fill_curve(work)
            state = await self._store.view(work.state)
            if state is None:
                raise _CannotGoOn("its last checkpoint is no longer in this machine's store (fix: submit it again)")
            quote = quote.going_on(work.units, work.state, state, work.claim.reference_entries)
        elif not self._seller.cancelled:  # or the cheapest liar would win every other job, too
            self.sales.ignored.at_fault(closed.worker, self.record.clock.monotonic_ms())
        inconclusive = (*plan.inconclusive, outcome.cause) if outcome.is_unverifiable else plan.inconclusive
        self._keep(JobPlan(quote, closed.job, inconclusive, outcome.cause))
        await self._ending.release(closed)
        if self._seller.cancelled:
            return outcome.cause
        if len(inconclusive) >= limits.INCONCLUSIVE_MAX:
            return f"with {limits.INCONCLUSIVE_MAX} workers, {outcome.cause}"
        self.record.stage("going on", f"{quote.request.order.before} units are done and paid")
        return ""

    def _reprice(self, unsold: Unsold) -> bool:
        """Whether the job is offered again, with a higher default budget: once, and only while nothing is paid."""
        plan = self._plan
        if (
            plan is None
            or self._seller.cancelled
            or self._is_repriced
            or self._ending.receipts.before(plan.request.order.before)
        ):
            return False
        if (quote := self.repriced(plan.quote, unsold)) is None:
            return False
        self._is_repriced = True
        self.record.reprice(quote)
        self._keep(replace(plan, quote=quote))
        cause = "the one node that announced a lower price did not do the job"
        self.record.trouble(f"{cause}, so the default budget rises to {format_cyx(quote.job_budget)} CYX")
        return True

    async def _buy_rest(self) -> Purchase | Unsold:
        """The next contract. What is partly paid is offered for longer: its last worker may be back soon."""
        if self._plan is None:
            raise _CannotGoOn("no worker had started it, or its records are gone")
        bought: Purchase | Unsold = Unsold("cancelled")
        quote = self._plan.quote
        pause_s = 0.0
        paid = self._ending.receipts.before(self._plan.request.order.before)
        for _ in range(math.ceil(limits.REST_OFFERED_S / limits.REST_AGAIN_S) if paid else 1):
            with trio.CancelScope() as self._waiting:
                if not self._seller.cancelled:
                    await trio.sleep(pause_s)
                    quote = await self._afford(quote)
            if self._seller.cancelled:
                break
            began_s = trio.current_time()
            if isinstance(bought := await self._offer(quote), Purchase):
                return bought
            quote = replace(quote, default_budget=False)  # from now on for all that is left of the budget
            pause_s = max(0.0, limits.REST_AGAIN_S - (trio.current_time() - began_s))
        return bought

    async def _afford(self, rest: Quote) -> Quote:
        """With its data and the price that the budget leaves, and with that much in the purse."""
        store = self._store
        blobs = dict(rest.request.blobs)
        for cid in rest.request.order.blobs:
            if cid not in blobs:
                if (blob := await store.view(cid)) is None:
                    raise _CannotGoOn("its data is no longer in this machine's store (fix: submit it again)")
                blobs[cid] = blob
        rest = await self.with_jury(replace(rest, request=replace(rest.request, blobs=blobs)))
        try:
            quote = await self.funds.afford(self.record, rest)
        except LocalError as error:
            raise _CannotGoOn(str(error)) from None
        await self._seller.prepare(quote)
        return quote

    async def _offer(self, quote: Quote) -> Purchase | Unsold:
        """One sale. If the machine slept through it, a worker may have done all meanwhile, or nobody was asked."""
        awake = AwakeClock(self.record.clock)
        async with plain_nursery() as nursery:
            nursery.start_soon(awake.run)
            while True:
                began_s = trio.current_time()
                sold = await self._seller.sell(quote)
                contract = sold.contract if isinstance(sold, Sold) else None
                slept = awake.awake_s < trio.current_time() - began_s
                if contract is None and slept:
                    told = self.record.told
                    assert told.job is not None
                    contract = await self.purchases.find(told.job, told.evidence.get("award", b""))
                    if contract is not None:
                        self._seller.bind(contract)
                if contract is None:
                    self._seller.void()
                if contract is not None or not slept or self._seller.cancelled:
                    break
            nursery.cancel_scope.cancel()
        if contract is not None:
            return self._follow(contract)
        assert isinstance(sold, Unsold)
        return sold

    def _follow(self, contract: Contract) -> Purchase:
        async def has_other_worker() -> bool:
            return self._plan is None or await self.has_other_worker(self._plan.request, contract.worker)

        async def has_jurors() -> bool:
            return self._plan is None or await self.has_jurors(self._plan.request, contract.worker)

        replace_after_s = self._plan.request.terms.replace_after_s if self._plan is not None else 0
        rules = JobRules(has_other_worker, replace_after_s, has_jurors, self.keep_checkpoint)
        purchase = self.purchases.follow(contract, self.save, rules)
        if self._seller.cancelled:  # a worker was quicker than the end of the sale
            self.purchases.records.update(contract.job, cancelled=True)
        self._seller.cancelled = self.purchases.records.of(contract.job).cancelled
        return purchase

    @property
    def _store(self) -> Store:
        return self.purchases.records.data.store

    def _keep(self, plan: JobPlan) -> None:
        write_plan(self.record.journal, self.record.told.number, plan)
        self._plan = plan

    async def _stop_early(self) -> None:
        self.record.stage("stopped early", self._patience.reason)
        await self.cancel()

    # the end --------------------------------------------------------------------------------------------------------

    @property
    def _ending(self) -> JobEnding:
        def why_learnt() -> str:
            return self._patience.reason if self._learnt else ""

        return JobEnding(self.purchases, self.funds, self.record, self.save, lambda: self._seller.cancelled, why_learnt)

    async def _end_unsold(self, why: str) -> JobResult:
        plan = self._plan
        if plan is not None and plan.cause and not self._seller.cancelled:
            why = (
                f"{plan.inconclusive[-1] if plan.inconclusive else plan.cause}; no other worker accepts the job: {why}"
            )
        if (
            plan is not None
            and not self._seller.cancelled
            and self._ending.receipts.before(done := plan.request.order.before)
        ):
            raise self._paused(f"{done} of {done + plan.request.units} units are done and paid: {why}")
        if self.record.told.phase is JobPhase.DRAFT and not self._seller.cancelled:
            self.record.stage("announced", "to nobody")
        return await self._ending.end_early(self._plan, "cancelled" if self._seller.cancelled else "unsold", why)

    def _paused(self, why: str) -> JobPaused:
        name = self.record.told.name
        self.record.stage("paused", why)
        fix = f"cyxnode job result {name} resubmits the rest; cyxnode job cancel {name} keeps the partial result"
        return JobPaused(why, field="job", fix=fix)


class _CannotGoOn(Exception):
    """Why the rest of a job can never be bought."""


def after_leaving(sellers: Sellers, closed: Contract, outcome: Unfinished) -> Sellers:
    """Whom a job buys from after a worker has left it unfinished. That worker ranks last, since it may only have been
    paused. It is excluded once a claim of its has failed, or it has delivered nothing a second time."""
    worker = frozenset({closed.worker})
    has_delivered = outcome.work is not None and bool(outcome.work.state)
    was_silent = bool(closed.notice_slot)
    if (outcome.has_failed_claim and not was_silent) or (closed.worker in sellers.last and not has_delivered):
        return replace(sellers, but=sellers.but | worker, proven_first=True)
    return replace(sellers, last=sellers.last | worker, proven_first=sellers.proven_first or not has_delivered)


def _patience_of(request: JobRequest) -> EarlyStopping:
    by_steps = isinstance(request.order, TrainOrder) and bool(request.order.eval_steps)
    return EarlyStopping(request.terms.patience or math.inf, by_steps)
