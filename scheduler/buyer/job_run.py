"""Runs one job for its buyer, from its submission to its result and receipt.

An auction finds a worker, whose contract on the chain holds the price. If that worker leaves, the job needs another
auction and another contract. A blocker is a reason to wait, such as missing jurors. `JobRun._live` is this loop:

    find a worker ──contract──▶ follow it ──result──▶ conclude
      ▲    │    └─ waits while       │
      │    │       it has a blocker  └─ the worker leaves ──▶ end early
      │    └─ nobody takes it ──▶ end unsold, or ask the buyer    │
      └──────────────────── plan the rest ◀───────────────────────┘

The remaining work is auctioned only after the last contract is closed, and starts from its last paid state, so no step
is paid twice. `replacement.py` decides when a worker is told to stop, and `leaving.py` what follows from its leaving.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

import trio

from ...common.extensions import required_part
from ...protocol.contract.accounts import Contract
from ...protocol.errors import ContractUndone
from ...protocol.job_kinds import traits
from ...protocol.limits.job import UNPAID_POLL_S
from ...protocol.messages.deal import Progress
from ...protocol.order import TrainOrder, decode_order
from ...protocol.problems import Problem
from ...protocol.units import JobId
from ..contract.events import JobEvent
from ..wire.supervision import plain_nursery
from .auction.effects import Unsold
from .auction.sale import Sales
from .draft import RunCancelled, current_draft, request_draft
from .funds import Funds
from .interactive import InteractiveBuying, InteractiveJob
from .job import CannotResume, Job
from .job_ending import JobEnding, SaveFiles, cancel_pending
from .job_sale import JobSeller
from .leaving import Failover
from .log.blocker import PAYMENT_CAUSES, JobStopped
from .log.job_log import JobLog
from .metrics_reader import MetricsReader
from .named_nodes import absence_text
from .plan import JobPlan, read_plan
from .pricing import Pricing
from .purchase.checkpoints import ResultLost, ResultUnavailable, Save
from .purchase.purchase import Purchase, PurchaseOptions
from .purchase.purchases import Purchases
from .purchase.saved_states import KeepCheckpoint
from .purchase.status import WorkerStatus
from .quote import Quote
from .recorder import JobRecorder
from .replacement import Replacement, Successors
from .request import JobRequest, JobResult
from .sale_turns import SaleTurns
from .waiting import enforce_deadline


@dataclass(slots=True)
class JobRun:
    """The buyer's side of one job, across all its contracts."""

    sales: Sales
    purchases: Purchases
    funds: Funds
    pricing: Pricing
    successors: Successors
    turns: SaleTurns
    recorder: JobRecorder
    save: Save
    save_files: SaveFiles | None = None  # see `JobEnding`
    keep_checkpoint: KeepCheckpoint | None = None  # see `PurchaseOptions`
    is_in_server: bool = False  # Whether this process stays anyway, so that it follows a cancelled job to its end.
    handed_over: trio.Event = field(default_factory=trio.Event)  # Set once the job no longer needs this process.
    stop_handled: trio.Event = field(default_factory=trio.Event)  # Set once a stop is delivered, or this run is over.
    job: Job = field(init=False)
    seller: JobSeller = field(init=False)
    _ending: JobEnding = field(init=False)
    _failover: Failover = field(init=False)
    _purchase: Purchase | None = None  # that of the latest contract
    _is_at_terminal: bool = False  # This process has submitted the job, and its user lets it wait without a limit.
    _shows_evaluations: bool = False  # Whether each evaluation gets a line of its own, as with `eval_steps`.
    _metrics_reader: MetricsReader | None = None

    def __post_init__(self) -> None:
        self.job = Job(self.recorder)
        self._ending = JobEnding(self.job, self.purchases, self.funds, self.save, self.save_files)
        self.seller = JobSeller(
            self.job, self.sales.party, self.sales, self.purchases, self.funds, self.pricing, self.turns
        )
        self._failover = Failover(self.job, self._ending, self.successors, self.sales.ignored)

    async def submit(
        self,
        job: JobRequest | Quote,
        results: str = "",
        *,
        detach: bool = False,
        on_priced: Callable[[Quote], None] = lambda quote: None,
    ) -> JobResult:
        """Price a new job and `run` it. Raises RunCancelled if it is cancelled before it has a price."""
        with request_draft(self.sales.party, Quote.of(job).request) as draft:
            quote = None
            with self.job.unless_stopped():
                async with draft.unless_cancelled():
                    quote = await self.pricing.priced(job)
            if quote is None:
                raise RunCancelled
            on_priced(quote)
            return await self.run(quote, results, detach=detach)

    async def run(self, quote: Quote, results: str = "", *, detach: bool = False) -> JobResult:
        """Run a new job to its end, or with `detach` only until it is handed over to a worker.

        LocalError and chain errors can be raised before the announce. After it, only errors from which `resume` can
        continue are raised.
        """
        terms = quote.request.terms
        self._is_at_terminal = terms.waits_for_provider and not terms.wait_s
        async with enforce_deadline(terms, self.job, self.purchases, self.pricing.network):
            self._place(quote, results, is_resumable=quote.request.task is None)
            if quote.request.task is not None:
                return await self._as_interactive().run()
            result = await self._live(None, detach=detach)
        if self.job.stop is not None and not self.job.log.ended and self._purchase is not None:
            return await self._live(self._purchase.contract)  # It was cancelled while it was being detached.
        return result

    async def resume(self, job_log: JobLog) -> JobResult:
        """Resume a detached or interrupted job, and run it to its end."""
        self.recorder.resume(job_log)
        self.job.notice_stop()
        if self.job.log.is_conversation:
            return await self._as_interactive().resume()
        if (plan := read_plan(self.recorder.journal, job_log.number)) is None:
            return await self._live(await self.seller.find_started())
        self._adopt(plan)
        contract = None if plan.after == self.job.log.job else await self.seller.find_started()
        async with enforce_deadline(plan.request.terms, self.job, self.purchases, self.pricing.network):
            return await self._live(contract)

    async def _live(self, contract: Contract | None, *, detach: bool = False) -> JobResult:
        """Lead the job to its end, from a contract or, without one, from its next auction."""
        try:
            while True:
                sale = contract or await self.seller.find_worker()
                if isinstance(sale, Unsold):
                    return await self._ending.end_unsold(sale)
                purchase = await self.follow(sale, detach=detach)
                if detach and self.handed_over.is_set():
                    return await self.funds.accounted(self.recorder, self.recorder.result())
                if (work := await purchase.result()) is not None:
                    return await self._ending.conclude(purchase, work)
                if (result := await self._failover.plan_rest(purchase)) is not None:
                    return result
                contract = None
        except (JobStopped, ContractUndone, ResultUnavailable) as error:
            return await self._ending.end_if_final(error, self._purchase)
        except (ResultLost, CannotResume) as error:
            await self._failover.keep_paid_work(self._purchase)
            return await self._ending.end_early("failed", Problem.of(error))

    async def cancel(self) -> None:
        """Cancel the job, and wait until its worker knows, if it has one. Work that is done is still paid."""
        self.job.request_stop()
        if self._purchase is not None and not self._purchase.concluded.is_set():
            await self.stop_handled.wait()

    async def sell(self, quote: Quote) -> Contract | Unsold:
        """Place and sell a job whose contract the caller supervises, and that no other process can resume."""
        self._place(quote, "", is_resumable=False)
        sale = await self.seller.find_worker()
        if isinstance(sale, Unsold):
            await self._ending.end_unsold(sale)
        return sale

    def on_event(self, job: JobId, event: JobEvent | Progress) -> None:
        """Record an event if it belongs to this job's current contract."""
        if job != self.job.log.job:
            return
        if not isinstance(event, Progress):
            return self.recorder.emit(event)
        measurements = self.recorder.progressed(event)
        if self._metrics_reader is not None and event.moments[-1].step:
            self._metrics_reader.note_progress()
        for measurement in measurements if self._shows_evaluations else ():
            self.recorder.show_evaluation(measurement.step, measurement.validation)

    def _as_interactive(self) -> InteractiveJob:
        return required_part(InteractiveBuying).job(self.job, self.seller, self.purchases.chain, self.successors)

    def _place(self, quote: Quote, results: str, *, is_resumable: bool) -> None:
        """Begin the job's log and store its plan."""
        draft = current_draft()
        number = 0 if draft is None else draft.hand_over(self.recorder.programs)
        self.recorder.place(quote, results, is_in_server=self.is_in_server, number=number)
        if quote.absent_nodes and is_resumable:
            self.recorder.warn(f"of the named nodes, {absence_text(quote.absent_nodes)}")
        self._adopt(JobPlan(quote), is_resumable=is_resumable)

    def _adopt(self, plan: JobPlan, *, is_resumable: bool = True) -> None:
        self.job.adopt(plan, is_resumable=is_resumable)
        request = plan.request
        self.recorder.metrics = request.metrics
        self._shows_evaluations = isinstance(request.order, TrainOrder) and bool(request.order.eval_steps)

    # one contract ---------------------------------------------------------------------------------------------------

    async def follow(self, contract: Contract, *, detach: bool = False) -> Purchase:
        """Supervise a contract until its outcome is known, or with `detach` only until it is handed over."""
        purchase = self._purchase = self._begin_purchase(contract)
        order = decode_order(self.purchases.records.of(contract.job).order)
        reader = None
        if self.recorder.sink is not None and isinstance(order, TrainOrder):
            transport = self.sales.party.wire.transport
            steps = range(order.first_step, order.steps + 1)
            add_page = partial(self.recorder.add_page, contract.job)
            reader = self._metrics_reader = MetricsReader(transport, contract, steps, add_page)
        try:
            async with plain_nursery() as nursery:
                if traits(order.kind).is_movable:
                    nursery.start_soon(Replacement(purchase, self.job, self.successors).watch)
                nursery.start_soon(self._stop_worker_when_due, purchase)
                await self._hand_over(purchase)
                if not (detach and self.handed_over.is_set()):
                    if reader is not None:
                        nursery.start_soon(reader.follow)
                    await purchase.concluded.wait()
                nursery.cancel_scope.cancel()
        except BaseException:
            purchase.scope.cancel()
            raise
        if purchase.concluded.is_set():
            if self.job.stop is not None:
                self._note_stop_delivered()
            if reader is not None and not purchase.status.awaits_first_turn:
                await reader.catch_up()
        return purchase

    def _begin_purchase(self, contract: Contract) -> Purchase:
        job = self.job
        party = self.sales.party
        self.successors.release(job.log.number)
        payment_blocker = job.log.blocker if job.log.blocker and job.log.blocker.cause in PAYMENT_CAUSES else None
        if job.is_resumable:
            payment_blocker = job.plan.payment_blocker or payment_blocker
            if (home := party.wire.members.home_of(contract.worker)) is not None:
                job.save(worker_home=tuple(sorted(party.wire.members.keys_of(home))))
        options = PurchaseOptions(
            keep_checkpoint=self.keep_checkpoint,
            waits_for_holders=self._is_at_terminal and party.policy.waits_for_peers,
            delay=self.seller.promised_delay or job.log.delay,
            payment_blocker=payment_blocker,
            on_status=self._on_status,
            is_cancelled=lambda: job.stop is not None,
        )
        return self.purchases.follow(contract, self.save, options)

    def _on_status(self, status: WorkerStatus) -> None:
        job = self.job
        if status.job != job.log.job:
            return
        self.recorder.set_blocker(status.blocker, status.delay)
        if job.is_resumable and status.payment_blocker != job.plan.payment_blocker:
            job.note(payment_blocker=status.payment_blocker)

    async def _hand_over(self, purchase: Purchase) -> None:
        """Set `handed_over` once the job's state at its worker is known. A job with `wait` must also be running."""
        if self.handed_over.is_set():
            return
        if self.seller.promised_delay is not None:
            has_deadline = bool(self.job.request.terms.start_by_ms)
            if not await purchase.wait_until_placed(running=has_deadline):
                return
        if self.job.stop is None:
            self.handed_over.set()

    def _note_stop_delivered(self) -> None:
        self.job.note_stop_delivered()
        self.stop_handled.set()

    async def _stop_worker_when_due(self, purchase: Purchase) -> None:
        """Pass a cancellation on to the worker. Raises JobPaused if a person would wait in vain for its last claim."""
        await self.job.stopping.wait()
        await purchase.cancel()
        self._note_stop_delivered()
        while purchase.contract.terms.min_jury and not purchase.contract.notice_slot:
            blocker = await purchase.repeat_cancel()
            if blocker is not None and not self.is_in_server:
                raise cancel_pending(self.job.log.name, blocker)
            await trio.sleep(UNPAID_POLL_S[0])
