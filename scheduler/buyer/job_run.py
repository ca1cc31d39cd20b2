"""Runs one job for its buyer: funding, auction, contract, result and receipt.

A job has one contract unless its worker leaves. The remaining work is auctioned only after that contract is closed, and
starts from its last paid state, so no unit is paid twice. Each step is stored before the next begins, so another
process can resume the job at any point.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.errors import CauseCode, ChainUnreachable, ContractUndone, CyxError, LocalError, RpcRefused
from ...protocol.limits import job as limits
from ...protocol.messages.deal import Progress
from ...protocol.messages.trade import Reason
from ...protocol.order import TrainOrder, decode_order, encode_order
from ...protocol.ports.machine import Store
from ...protocol.problems import Problem
from ...protocol.units import JobId, NodeId, format_cyx
from ..contract.decline_text import decline_text
from ..contract.events import JobEvent, Reached
from ..contract.retention import UNFETCHED_KEPT_MS
from ..contract.stage_facts import StageFacts, problem_facts
from ..wire.supervision import plain_nursery, supervised
from .auction.auction import Sold, Unsold
from .auction.declines import QUEUEING_REASONS
from .auction.sale import Sales
from .conversation_job import ConversationJob
from .funds import Funds
from .job_ending import JobEnding
from .job_sale import JobSeller
from .jury import JuryChoice
from .leaving import after_leaving, late_decline
from .log.delays import NO_PROVIDER, Delay
from .log.job_log import JobLog, numbers_due, read_job_log
from .log.phases import EARLY_STOP, JobPhase, Outcome
from .log.waits import STOPPED, WAIT_OVER, Wait
from .metrics_reader import MetricsReader
from .named_nodes import absence_text
from .patience import TIMED_OUT, ends_as_in_0_4, is_patient, start_limit
from .pausing import JobPaused as JobPaused
from .pausing import JobStopped, ask_buyer, cancel_pending, pause, wait_for_jurors_s
from .plan import JobPlan, forget_plan, read_plan, write_plan
from .providers import Providers
from .purchase.awake import AwakeClock
from .purchase.checkpoints import ResultLost, ResultUnavailable, Save
from .purchase.purchase import UNVERIFIABLE_FIX, Delivered, JobRules, Purchase, Unfinished
from .purchase.purchases import Purchases
from .purchase.saved_states import KeepCheckpoint
from .quote import Quote
from .receipts import record_payment
from .recorder import EarlyStopping, JobRecorder
from .request import JobRequest, JobResult, Stage
from .sale_turns import SaleTurns
from .terms import JobTerms


@dataclass(slots=True)
class JobRun:
    """The buyer's side of one job, across all its contracts."""

    sales: Sales
    purchases: Purchases
    funds: Funds
    recorder: JobRecorder
    save: Save
    has_other_worker: Callable[[JobRequest, NodeId], Awaitable[bool]]
    """Returns whether the live nodes could run and verify a request without the given worker."""
    has_jurors: Callable[[JobRequest, NodeId], Awaitable[bool]]
    """Returns whether the live nodes other than the given worker could verify a request."""
    with_jury: Callable[[Quote], Awaitable[Quote]]
    """Returns a quote with the minimum jury that suits the jurors who are online."""
    repriced: Callable[[Quote, Unsold], Quote | None]
    """Returns a quote with a higher default budget after a failed auction, or None if that is not justified."""
    providers: Providers
    turns: SaleTurns
    wait_for_provider: Callable[[JobRequest, Callable[[str], None]], Awaitable[JobRequest]]
    keep_checkpoint: KeepCheckpoint | None = None  # see `JobRules`
    on_cancel_delivered: Callable[[], None] = lambda: None  # see `JobRules`
    is_in_server: bool = False  # Whether this process stays anyway, so that it follows a cancelled job to its end.
    handed_over: trio.Event = field(default_factory=trio.Event)  # Set once the job no longer needs this process.
    timeout: LocalError | None = None  # Set if the job was cancelled because of its `wait`.
    _plan: JobPlan | None = None  # None if no further contract can be bought.
    _seller: JobSeller = field(init=False)
    _wait_scope: trio.CancelScope = field(default_factory=trio.CancelScope)  # Covers the wait before the next auction.
    _is_repriced: bool = False
    _is_at_terminal: bool = False  # This process has submitted the job, and its user lets it wait without a limit.
    _early_stopping: EarlyStopping = field(default_factory=lambda: EarlyStopping(math.inf))
    _stopped_early: bool = False
    _metrics_reader: MetricsReader | None = None

    def __post_init__(self) -> None:
        self._seller = JobSeller(self.sales, self.purchases, self.funds, self.recorder, self.providers)

    async def run(self, quote: Quote, results: str = "", *, detach: bool = False) -> JobResult:
        """Run the job to its end, or with `detach` only until it is handed over to a worker.

        LocalError and chain errors can be raised before the announce. After it, only errors from which `resume` can
        continue are raised.
        """
        async with start_limit(quote.request.terms, self.recorder, self.purchases, self._time_out):
            if quote.request.task is not None:
                await self.place(quote, results)
                return await self._as_conversation().run(quote)
            turn = self.turns.turn(self.sales.party.programs, self._wait_scope)
            async with turn if self._seller.can_queue(quote) else nullcontext():
                first_outcome = await self._place_and_offer(quote, results)
            return await self._run_to_end(first_outcome, detach=detach)

    def _as_conversation(self) -> ConversationJob:
        cancel_reason = partial(self._timeout_or, Problem("cancelled by its buyer"))
        return ConversationJob(self._seller, self.recorder, self.purchases.chain, self.has_other_worker, cancel_reason)

    async def _place_and_offer(self, quote: Quote, results: str) -> Purchase | Unsold:
        self._is_at_terminal = quote.request.terms.waits_for_provider and not quote.request.terms.wait_s
        await self.place(quote, results)
        if quote.absent_nodes:
            self.recorder.warn(f"of the named nodes, {absence_text(quote.absent_nodes)}")
        self._save_plan(JobPlan(quote))
        self._early_stopping = _early_stopping_for(quote.request)
        return await self._offer(quote, is_prepared=True)

    async def resume(self, job_log: JobLog) -> JobResult:
        """Resume a detached or interrupted job, and run it to its end."""
        recorder = self.recorder
        recorder.resume(job_log)
        job_log = recorder.job_log
        if job_log.is_conversation:
            return await self._as_conversation().resume()
        plan = read_plan(recorder.journal, recorder.job_log.number)
        if plan is not None:
            self._plan = plan
            recorder.metrics = plan.request.metrics
            self._early_stopping = _early_stopping_for(plan.request)
        if (wait := job_log.wait) is not None and job_log.bound is not None and wait.stage != STOPPED:
            job_log.details.pop(wait.stage, None)  # This process shows the wait too, if it still lasts.
        purchase = await self._find_purchase()
        terms = JobTerms() if plan is None else plan.request.terms
        async with start_limit(terms, recorder, self.purchases, self._time_out):
            return await self._run_to_end(purchase)

    async def _find_purchase(self) -> Purchase | None:
        """Follow the contract that an earlier process has left, if there is one."""
        recorder = self.recorder
        job_log = recorder.job_log
        plan = self._plan
        if job_log.job is None or (plan is not None and plan.after == job_log.job):
            return None
        order = encode_order(plan.request.order) if plan is not None else b""
        contract = await self.purchases.find(job_log.job, job_log.evidence.get("award", b""), order)
        if contract is None:
            self.funds.bookkeeper.unsold(job_log.job)
            return None
        if not job_log.ended and (job_log.bound is None or job_log.phase in (JobPhase.QUEUED, JobPhase.AWARDED)):
            if plan is not None:
                recorder.begin_contract(plan.request.order.before)
            self._seller.bind(contract)
        return self._follow(contract)

    async def cancel(self) -> None:
        """Cancel the job. Work that is already done is still claimed and paid."""
        self._wait_scope.cancel()
        self._seller.cancel()
        if not self._seller.is_selling and self.recorder.job_log.job is not None:
            await self.purchases.cancel(self.recorder.job_log.job)

    async def place(self, quote: Quote, results: str = "") -> None:
        """Start the job's log, fund the escrow account, and store the job's data."""
        self.recorder.place(quote, results, is_in_server=self.is_in_server)
        journal = self.recorder.journal
        for number in numbers_due(self.recorder.job_log.number):
            if read_job_log(journal, number) is None:
                forget_plan(journal, number)
        try:
            await self._seller.prepare(quote)
        except CyxError as error:
            facts = problem_facts(Problem.of(error).after("refused before it was announced"))
            self.recorder.emit(Reached.of("cancelled", facts, outcome=Outcome.FAILED))
            raise

    async def sell(self, quote: Quote) -> Sold | Unsold:
        """Run a single auction, for a caller that supervises the contract itself."""
        outcome = await self._seller.sell(quote)
        if isinstance(outcome, Unsold):
            self._seller.void()
            stage = "cancelled" if self._seller.cancelled else "unsold"
            self.recorder.emit(Reached.of(stage, problem_facts(outcome.problem)))
        return outcome

    def on_event(self, job: JobId, event: JobEvent | Progress) -> None:
        """Record an event if it belongs to this job's current contract, and apply early stopping."""
        if job != self.recorder.job_log.job:
            return
        if not isinstance(event, Progress):
            return self.recorder.emit(event)
        measurements = self.recorder.progressed(event)
        if self._metrics_reader is not None and event.moments[-1].step:
            self._metrics_reader.note_progress()
        for measurement in measurements if self._early_stopping.by_steps else ():
            self.recorder.show_evaluation(measurement.step, measurement.validation)
        stop_signals = [self._early_stopping.is_over(measurement) for measurement in measurements]
        if any(stop_signals) and not self._stopped_early:
            self._stopped_early = True
            self.sales.party.nursery.start_soon(supervised, job, self._stop_early)

    # until the job runs ---------------------------------------------------------------------------------------------

    async def _time_out(self, error: LocalError) -> None:
        if not self._seller.cancelled:
            self.timeout = error
            self.recorder.observe(Stage(TIMED_OUT, self.recorder.clock.unix_ms(), error.message))
            await self.cancel()

    async def _hand_over(self, purchase: Purchase) -> None:
        """Set `handed_over` once the job's state at its worker is known. A job with `wait` must also be running."""
        if self.handed_over.is_set():
            return
        if self._seller.promised_delay is not None:
            has_limit = self._plan is not None and bool(self._plan.request.terms.start_by_ms)
            if not await purchase.wait_until_placed(running=has_limit):
                return
        if not self._seller.cancelled:
            self.handed_over.set()

    @property
    def _is_patient(self) -> bool:
        plan = self._plan
        return plan is not None and not plan.cause and is_patient(plan.request.terms, self.sales.party.policy)

    async def _waits_after(self, unsold: Unsold) -> bool:
        """If an auction has failed only because the providers are busy or gone, wait for one and return True."""
        if self._plan is None or self._seller.cancelled or not self._is_patient:
            return False
        request = self._plan.request.with_terms(start_by_ms=0, wait_s=limits.WAIT_MAX_S)
        is_busy = not QUEUEING_REASONS.isdisjoint(unsold.reasons.values())
        # The award has decided that the job has a jury, and one of the nodes for it has gone since.
        is_busy |= self.recorder.job_log.was_awarded and Reason.ROLL in unsold.reasons.values()
        with trio.CancelScope() as self._wait_scope:
            if not is_busy and await self.providers.any_responds(request, unsold.reasons):
                return False
            self.recorder.stage(NO_PROVIDER, f"{unsold.cause}, so the job waits")
            await trio.sleep(limits.PROVIDER_POLL_S)
            try:
                await self.wait_for_provider(request, lambda obstacle: None)  # `start_limit` ends this wait.
            except LocalError as error:
                raise Problem.of(error).as_error(_CannotResume) from None
        return is_busy or bool(self.providers.online(request))

    # from contract to contract --------------------------------------------------------------------------------------

    async def _run_to_end(self, current: Purchase | Unsold | None, *, detach: bool = False) -> JobResult:
        """Run the job to its end, starting from a contract, a failed auction, or (with None) the next auction."""
        try:
            while True:
                if current is None:
                    current = await self._buy_rest_despite_outages()
                if isinstance(current, Unsold):
                    if not (current.is_overtaken or self._reprice(current) or await self._waits_after(current)):
                        return await self._end_unsold(current)
                    current = None
                    continue
                await self._hand_over(current)
                if detach and self.handed_over.is_set():
                    return await self.funds.accounted(self.recorder, self.recorder.result())
                outcome = await self._await_outcome(current)
                if isinstance(outcome, Delivered):
                    return await self._ending.conclude(current, outcome.work)
                if reason := await self._plan_failover(current.contract, outcome):
                    return await self._ending.end_early(
                        self._plan,
                        "cancelled" if self._seller.cancelled else "failed",
                        self._timeout_or(Problem(reason)),
                    )
                if problem := await self._final_decline(current.contract, outcome):
                    return await self._ending.end_early(self._plan, "unsold", problem)
                if self._was_evicted and not await self._has_successor(current.contract):
                    return await self._end_unsold(Unsold("none that fits it is online"))
                current = None
        except JobStopped as error:
            if not self._ends_as_in_0_4:
                raise
            fix = UNVERIFIABLE_FIX if self._plan is not None and self._plan.inconclusive else ""
            return await self._ending.end_early(self._plan, "failed", Problem(error.message, fix, error.cause_codes))
        except ContractUndone as error:
            if isinstance(current, Purchase) and current.work is not None:
                await self._ending.save(current.work.result)
                self._plan = None  # The result of an earlier contract must not replace these weights.
            return await self._ending.end_early(
                self._plan, "cancelled" if self._seller.cancelled else "failed", Problem.of(error)
            )
        except ResultUnavailable as error:
            if self.recorder.clock.unix_ms() < (self.recorder.job_log.deadline_ms or 0) + UNFETCHED_KEPT_MS:
                raise
            return await self._ending.end_early(self._plan, "failed", Problem(f"after a year, {error.message}"))
        except (ResultLost, _CannotResume) as error:
            if isinstance(current, Purchase) and current.work is not None:
                await self._plan_failover(current.contract, Unfinished(current.work, str(error)))
            return await self._ending.end_early(self._plan, "failed", Problem.of(error))

    async def _await_outcome(self, purchase: Purchase) -> Delivered | Unfinished:
        """Wait for a contract's outcome, and read its worker's metrics log if the job has a run record."""
        order = decode_order(self.purchases.records.of(purchase.job).order)
        if self.recorder.sink is None or not isinstance(order, TrainOrder):
            return await purchase.result_or_rest()
        reader = MetricsReader(self.sales.party.wire.transport, purchase.contract, order, self.recorder)
        self._metrics_reader = reader
        async with plain_nursery() as nursery:
            nursery.start_soon(reader.follow)
            await purchase.concluded.wait()
            nursery.cancel_scope.cancel()
        if not purchase.awaits_first_turn:
            await reader.catch_up()
        return await purchase.result_or_rest()

    async def _plan_failover(self, contract: Contract, outcome: Unfinished) -> str:
        """Update the plan to the work that an unfinished contract left.

        Returns the reason if the job must end instead, or else an empty string.
        """
        plan = self._plan
        work = outcome.work
        self.funds.bookkeeper.see(contract)
        if plan is None:
            return outcome.cause
        if outcome.has_failed_claim:
            plan = plan.with_failed_claim(contract)
            quote = plan.quote
        else:
            quote = plan.quote.with_terms(sellers=after_leaving(plan.request.terms.sellers, contract, outcome))
        is_at_fault = self.sales.party.policy.shuns_peers if outcome.has_failed_claim else not outcome.was_waiting
        if work is not None and work.state:
            await record_payment(self.recorder, self.funds.ledger, work.contract)
            self._ending.receipts.add(work)
            self._ending.fill_curve(work)
            state = await self._store.view(work.state)
            if state is None:
                raise _CannotResume("its last checkpoint is no longer in this machine's store", fix="submit it again")
            quote = quote.remaining_after(work.units, work.state, state, work.claim.reference_entries)
        elif (decline := late_decline(contract, outcome)) is not None:
            self.recorder.emit(decline)
            sellers = plan.request.terms.sellers
            if not self._has_paid_work:
                quote = quote.with_terms(sellers=replace(sellers, but=sellers.but | {contract.worker}))
        elif not self._seller.cancelled and is_at_fault:
            # Otherwise a cheap worker that never delivers would win our other jobs too.
            self.sales.ignored.ignore(contract.worker, self.recorder.clock.monotonic_ms())
        plan = replace(plan, was_evicted=outcome.ending == "evicted")
        inconclusive = (*plan.inconclusive, outcome.cause) if outcome.is_unverifiable else plan.inconclusive
        self._save_plan(replace(plan, quote=quote, after=contract.job, inconclusive=inconclusive, cause=outcome.cause))
        await self._ending.release(contract)
        if self._seller.cancelled:
            return outcome.cause
        if not plan.needs_consent and late_decline(contract, outcome) is None:
            job_log = self.recorder.job_log
            facts = StageFacts(done_units=quote.request.order.before, checkpoint_uri=job_log.checkpoint_uri)
            self.recorder.emit(Reached.of("going on", facts))
        return ""

    @property
    def _has_paid_work(self) -> bool:
        return self._plan is not None and bool(self._ending.receipts.before(self._plan.request.order.before))

    @property
    def _was_evicted(self) -> bool:
        return self._plan is not None and self._plan.was_evicted

    async def _has_successor(self, contract: Contract) -> bool:
        return self._plan is None or await self.has_other_worker(self._plan.request, contract.worker)

    async def _final_decline(self, contract: Contract, outcome: Unfinished) -> Problem | None:
        """Return why a job ends that its only possible worker has closed in its queue, or else None."""
        plan = self._plan
        decline = late_decline(contract, outcome)
        if decline is None or plan is None or plan.failed_contracts or self._has_paid_work:
            return None
        if await self._has_successor(contract):
            return None
        fix = decline_text(decline.code, decline.hint).buyer if decline.code else "submit it again later"
        code = CauseCode.EVICTED if plan.was_evicted else decline.code or CauseCode.WORKER_LEFT
        return Problem.with_fix(f"its worker closed the job free of charge: {outcome.cause}", fix, code)

    def _reprice(self, unsold: Unsold) -> bool:
        """Raise the default budget and return whether to retry. This happens at most once, and before any payment."""
        plan = self._plan
        if plan is None or self._seller.cancelled or self._is_repriced or self._has_paid_work:
            return False
        if (quote := self.repriced(plan.quote, unsold)) is None:
            return False
        self._is_repriced = True
        self.recorder.reprice(quote)
        self._save_plan(replace(plan, quote=quote))
        cause = "the one node that announced a lower price did not do the job"
        self.recorder.warn(f"{cause}, so the default budget rises to {format_cyx(quote.job_budget)} CYX")
        return True

    async def _buy_rest_despite_outages(self) -> Purchase | Unsold:
        """Auction the remaining work. A job that has had a worker waits for the chain, as it does under a contract."""
        while True:
            try:
                return await self._buy_rest()
            except ChainUnreachable as error:
                if isinstance(error, RpcRefused) or not self.recorder.job_log.was_awarded or self._seller.cancelled:
                    raise
                self.recorder.warn(f"{self.sales.party.policy.chain_outage}: {error}")
            with trio.CancelScope() as self._wait_scope:
                await trio.sleep(limits.PROVIDER_POLL_S)
                await self.purchases.chain.slot()
                if (purchase := await self._find_purchase()) is not None:
                    return purchase

    async def _buy_rest(self) -> Purchase | Unsold:
        """Auction the remaining work, unless failed claims have made that the buyer's decision."""
        plan = self._plan
        if plan is None:
            raise _CannotResume("no worker had started it, or its records are gone")
        if plan.needs_consent and not self._seller.cancelled:
            raise ask_buyer(
                self.recorder, Wait(STOPPED, f"{len(plan.failed_contracts)} claims failed; the last: {plan.cause}")
            )
        job_log = self.recorder.job_log
        if job_log.wait is not None:
            self.recorder.stage(WAIT_OVER, "the job is offered again")
        if job_log.was_awarded and plan.quote.jury is not None and not plan.quote.jury.is_waived:
            plan = replace(plan, quote=plan.quote.with_jury(JuryChoice.decided(plan.request.terms.min_jury)))
        is_undecided = not (job_log.was_awarded or self._is_repriced)
        if (is_undecided or plan.quote.has_decided_jury) and not self._seller.cancelled:
            plan = replace(plan, quote=await self.with_jury(plan.quote))
        self._save_plan(plan)
        return await self._offer(plan.quote)

    async def _offer(self, quote: Quote, *, is_prepared: bool = False) -> Purchase | Unsold:
        """Auction a quote, and repeat that for a while if the job is partly paid or only lacks jurors."""
        timeout_s = limits.RESALE_TIMEOUT_S if self._has_paid_work and not self._was_evicted else 0.0
        outcome: Purchase | Unsold = Unsold("cancelled")
        delay_s = 0.0
        for attempt in count(1):
            if not is_prepared:
                with trio.CancelScope() as self._wait_scope:
                    if not self._seller.cancelled:
                        await trio.sleep(delay_s)
                        quote = await self._prepare_rest(quote)
                if self._seller.cancelled:
                    break
            is_prepared = False
            began_s = trio.current_time()
            outcome = await self._run_auction(quote)
            if isinstance(outcome, Purchase):
                break
            jurors_timeout_s = wait_for_jurors_s(self.recorder, quote.jury, outcome)
            if attempt * limits.RESALE_INTERVAL_S >= max(timeout_s, jurors_timeout_s):
                break
            if not jurors_timeout_s:
                quote = replace(quote, default_budget=False)  # Later attempts may use the whole remaining budget.
            delay_s = max(0.0, limits.RESALE_INTERVAL_S - (trio.current_time() - began_s))
        return outcome

    async def _prepare_rest(self, rest: Quote) -> Quote:
        """Prepare the next auction: reload the data, apply the remaining budget, and fund the escrow account."""
        store = self._store
        blobs = dict(rest.request.blobs)
        for cid in rest.request.order.blobs:
            if cid not in blobs:
                if (blob := await store.view(cid)) is None:
                    cause = f"{self._plan.cause}; " if self._plan is not None and self._plan.cause else ""
                    raise _CannotResume(f"{cause}its data is no longer in this machine's store", fix="submit it again")
                blobs[cid] = blob
        rest = replace(rest, request=replace(rest.request, blobs=blobs))
        try:
            quote = await self.funds.afford(self.recorder, rest)
        except LocalError as error:
            raise Problem.of(error).as_error(_CannotResume) from None
        await self._seller.prepare(quote)
        return quote

    async def _run_auction(self, quote: Quote) -> Purchase | Unsold:
        """Run one auction, and start supervising the resulting contract.

        If this machine was suspended during the auction, a worker may have started unnoticed or no node may have seen
        the announce. The chain is then checked, and the auction repeated if there is no contract.
        """
        awake = AwakeClock(self.recorder.clock)
        async with plain_nursery() as nursery:
            nursery.start_soon(awake.run)
            while True:
                began_s = trio.current_time()
                may_queue = self._seller.can_queue(quote)
                outcome = await self._seller.sell(quote, may_queue=may_queue, is_patient=self._is_patient)
                contract = outcome.contract if isinstance(outcome, Sold) else None
                was_suspended = awake.awake_s < trio.current_time() - began_s
                if contract is None and was_suspended:
                    job_log = self.recorder.job_log
                    assert job_log.job is not None
                    contract = await self.purchases.find(job_log.job, job_log.evidence.get("award", b""))
                    if contract is not None:
                        self._seller.bind(contract)
                if contract is None:
                    self._seller.void()
                if contract is not None or not was_suspended or self._seller.cancelled:
                    break
            nursery.cancel_scope.cancel()
        if contract is not None:
            self.recorder.begin_contract(quote.request.order.before)
            return self._follow(contract)
        assert isinstance(outcome, Unsold)
        return outcome

    def _follow(self, contract: Contract) -> Purchase:
        has_other_worker = partial(self._has_successor, contract)

        async def has_jurors() -> bool:
            return self._plan is None or await self.has_jurors(self._plan.request, contract.worker)

        async def has_free_worker(current: Contract, wait_ms: float) -> bool:
            if self._plan is None or not await has_other_worker():
                return False
            return await self.providers.reserve_successor(job_log.number, self._plan.quote, current, wait_ms)

        job_log = self.recorder.job_log
        self.providers.successors.pop(job_log.number, None)
        members = self.sales.party.wire.members
        if self._plan is not None and (home := members.home_of(contract.worker)) is not None:
            self._save_plan(replace(self._plan, worker_home=tuple(sorted(members.keys_of(home)))))
        replace_after_s = self._plan.request.terms.replace_after_s if self._plan is not None else 0
        rules = JobRules(
            has_other_worker,
            replace_after_s,
            has_jurors,
            self.keep_checkpoint,
            job_log.wait,
            has_free_worker,
            self._seller.promised_delay or job_log.delay,
            self.recorder.set_delay,
            waits_for_holders=self._is_at_terminal and self.sales.party.policy.waits_for_peers,
            waits_after_refusal=not self._ends_as_in_0_4,
            on_cancel_held_up=self._leave_cancelled,
            on_cancel_delivered=self.on_cancel_delivered,
        )
        purchase = self.purchases.follow(contract, self.save, rules)
        if self._seller.cancelled:  # The worker started before the cancellation took effect.
            self.purchases.records.update(contract.job, cancelled=True)
        self._seller.cancelled = self.purchases.records.of(contract.job).cancelled
        return purchase

    def _leave_cancelled(self, obstacle: Wait | Delay) -> None:
        if not (self.is_in_server or EARLY_STOP in self.recorder.job_log.stages):
            raise cancel_pending(self.recorder.job_log.name, obstacle)

    @property
    def _ends_as_in_0_4(self) -> bool:
        return self._plan is not None and ends_as_in_0_4(self._plan.request.terms, self.sales.party.policy)

    @property
    def _store(self) -> Store:
        return self.purchases.records.data.store

    def _save_plan(self, plan: JobPlan) -> None:
        write_plan(self.recorder.journal, self.recorder.job_log.number, plan)
        self._plan = plan

    async def _stop_early(self) -> None:
        self.recorder.stage(EARLY_STOP, self._early_stopping.reason)
        await self.cancel()

    # the end --------------------------------------------------------------------------------------------------------

    @property
    def _ending(self) -> JobEnding:
        return JobEnding(
            self.purchases,
            self.funds,
            self.recorder,
            self.save,
            lambda: self._seller.cancelled,
            self.timeout is not None,
        )

    def _timeout_or(self, problem: Problem) -> Problem:
        """Return the missed `wait` if that has cancelled the job, or else `problem`."""
        return problem if self.timeout is None else Problem.of(self.timeout)

    async def _end_unsold(self, unsold: Unsold) -> JobResult:
        plan = self._plan
        problem = unsold.problem
        if plan is not None and (plan.failed_contracts or plan.was_evicted):
            problem = replace(unsold, fix="").problem
        if plan is not None and plan.cause and not self._seller.cancelled:
            cause = plan.inconclusive[-1] if plan.inconclusive else plan.cause
            code = CauseCode.EVICTED if plan.was_evicted else CauseCode.WORKER_LEFT
            problem = problem.after(f"{cause}; no other worker accepts the job", code)
        if (wait := self.recorder.job_log.wait) is not None and not self._seller.cancelled:
            raise ask_buyer(self.recorder, wait).caused_by(*unsold.cause_codes)
        if plan is not None and plan.failed_contracts and not self._seller.cancelled:
            raise ask_buyer(self.recorder, Wait(STOPPED, problem.text)).caused_by(*problem.cause_codes)
        if plan is not None and not self._seller.cancelled and self._has_paid_work:
            done_units = plan.request.order.before
            raise pause(self.recorder, problem_facts(problem, done_units, done_units + plan.request.units))
        if self.recorder.job_log.phase is JobPhase.DRAFT and not self._seller.cancelled:
            self.recorder.stage("announced", "to nobody")
        return await self._ending.end_early(
            self._plan, "cancelled" if self._seller.cancelled else "unsold", self._timeout_or(problem)
        )


class _CannotResume(CyxError):
    """The rest of a job can never be bought. The message gives the reason."""


def _early_stopping_for(request: JobRequest) -> EarlyStopping:
    by_steps = isinstance(request.order, TrainOrder) and bool(request.order.eval_steps)
    return EarlyStopping(request.terms.patience or math.inf, by_steps)
