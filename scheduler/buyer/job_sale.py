"""Finds a worker for a job. `JobSeller.find_worker` is the one loop in which a placed job waits for a sale."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace

import trio
from msgspec import structs

from ...common.extensions import part_for_kind
from ...common.text import duration_text
from ...protocol.contract.accounts import Contract
from ...protocol.contract.statements import job_id
from ...protocol.errors import ChainUnreachable, CyxError, LocalError, NetworkReplaced
from ...protocol.job_kinds import traits
from ...protocol.limits import job as limits
from ...protocol.limits.deal import LATENESS_FACTOR
from ...protocol.limits.trade import CHAIN_REREAD_S
from ...protocol.messages.queue import QueueEntry
from ...protocol.messages.trade import BUSY_REASONS, Announce, Reason
from ...protocol.order import encode_order
from ...protocol.problems import Problem
from ...protocol.units import NodeId, format_cyx
from ..contract.events import Bound, Kept, Named, Reached, Sent, clipped
from ..contract.funding import FaucetEmpty
from ..contract.stage_facts import problem_facts
from ..wire.party import Party
from ..wire.supervision import plain_nursery
from .auction.declines import QUEUEING_REASONS
from .auction.effects import Sold, Unsold
from .auction.patience import JobPatience
from .auction.sale import Sale, Sales
from .extension import KindSelling
from .funds import Funds
from .job import CannotResume, Job
from .job_ending import ask_buyer, jury_blocker
from .jury import JuryChoice
from .log.blocker import Actor, Blocker, BlockerCause
from .log.delays import Delay, delay_of
from .log.phases import JobPhase, Outcome
from .pricing import Pricing
from .purchase.awake import AwakeClock
from .purchase.purchases import Purchases
from .quote import Quote
from .request import Stage
from .sale_turns import SaleTurns
from .upload_meter import UploadMeter
from .waiting import is_outage

_ENDED_BY_AWARD = (BlockerCause.NO_PROVIDER, BlockerCause.BUSY, BlockerCause.AWAITING_JURY)
_JUROR_AWAY = Blocker.of(
    BlockerCause.ABSENT_JURORS,
    f"for a juror that has just gone away, until {duration_text(limits.JUROR_RETURN_S)} after its registration has "
    "ended (--no-jury does not wait)",
)


@dataclass(frozen=True, slots=True)
class _Retry:
    """The next attempt to sell follows after `delay_s`. Without a blocker, nothing stands in its way."""

    blocker: Blocker | None = None
    delay_s: float = 0.0


@dataclass(slots=True)
class JobSeller:
    """Runs a job's auctions, one at a time."""

    job: Job
    party: Party
    sales: Sales
    purchases: Purchases
    funds: Funds
    pricing: Pricing
    turns: SaleTurns
    promised_delay: Delay | None = None  # What the latest winner has bid, if it queues its jobs.
    sale: Sale | None = None  # The auction that is running.
    _unsold_count: int = 0  # The auctions without a winner in this search.
    _is_repriced: bool = False
    _has_met_outage: bool = False  # during the latest auction

    async def find_worker(self) -> Contract | Unsold:
        """Auction the remaining work until a worker starts it, the job is cancelled, or waiting has no prospect.

        Raises CannotResume, JobStopped if the buyer must decide, and the chain's errors unless the job waits for it.
        """
        job = self.job
        self._unsold_count = 0
        while True:
            async with self._turn():
                outcome = await self._attempt()
            if not isinstance(outcome, _Retry):
                return outcome
            if outcome.blocker is not None:
                job.recorder.set_blocker(outcome.blocker)
            with job.unless_stopped():
                await trio.sleep(outcome.delay_s)

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Enter the context when the job's next attempt may begin. A run of a sweep gets its id without a turn."""
        job = self.job
        is_first = not job.log.jobs
        async with AsyncExitStack() as stack:
            if self._is_in_sweep:
                is_first = bool(job.log.jobs) and not job.log.was_awarded
            if self._is_in_sweep and job.log.jobs:
                await stack.enter_async_context(self.turns.place_in_line(job.unless_stopped(), self._has_winner))
            if is_first and self._can_queue:
                await stack.enter_async_context(self.turns.turn(self.party.programs, job.unless_stopped()))
            yield

    def _has_winner(self) -> bool:
        return self.sale is not None and bool(self.sale.admitted)

    async def _attempt(self) -> Contract | Unsold | _Retry:
        job = self.job
        network = self.pricing.network
        try:
            quote = job.quote
            with job.unless_stopped():
                await trio.lowlevel.checkpoint_if_cancelled()
                if self._unsold_count and self._is_patient and (blocker := await self._missing_provider()):
                    return _Retry(blocker, limits.PROVIDER_POLL_S)
                if job.log.jobs:
                    quote = await self._requote()
                elif quote.awaits_juror:
                    quote = await self.pricing.with_jury(quote)
                    job.save(quote=quote)
                if quote.awaits_juror:
                    return _Retry(_JUROR_AWAY, limits.PROVIDER_POLL_S)
                await self._prepare(quote)
                if self._is_in_sweep and not job.log.jobs:  # With an id, any process can resume it while it waits.
                    announce = await self._name(quote)
                    self.funds.bookkeeper.offered(job_id(self.party.me, announce.number), announce)
                    self._void()
                    return _Retry()
            if job.stop is not None and job.log.jobs:  # A new job still gets its id, from an auction that ends at once.
                return Unsold("cancelled")
            began_s = trio.current_time()
            outcome = await self._auction(quote)
            if isinstance(outcome, Unsold) and job.stop is None:
                return await self._retry_after(outcome, quote, trio.current_time() - began_s) or outcome
            return outcome
        except CyxError as error:
            if isinstance(error, FaucetEmpty) and network.waits_for_faucet(job.request.terms):
                return _Retry(
                    Blocker.of(BlockerCause.FAUCET, f"for the network's faucet: {error}"), limits.FAUCET_RETRY_S
                )
            if is_outage(error) and job.stop is not None and not job.log.jobs:
                return Unsold("cancelled")
            if is_outage(error) and self._waits_for_chain:
                cause = error.cause if isinstance(error, NetworkReplaced) else error
                blocker = network.chain_blocker()
                job.recorder.warn(f"{blocker.detail}: {cause}")
                return _Retry(blocker, limits.PROVIDER_POLL_S)
            if not job.log.jobs:
                facts = problem_facts(Problem.of(error).after("refused before it was announced"))
                job.recorder.emit(Reached.of("cancelled", facts, outcome=Outcome.FAILED))
                job.end()
            raise

    # what the job waits for -----------------------------------------------------------------------------------------

    @property
    def _is_patient(self) -> bool:
        """Whether the job waits for providers that are busy or away. One that a worker has left does not."""
        job = self.job
        return job.is_resumable and not job.plan.cause and self.pricing.network.is_patient(job.request.terms)

    @property
    def _is_wanted_now(self) -> bool:
        """Whether the request does not wait: it lasts only as long as its caller, who has given it no time to wait."""
        return not (self.job.is_resumable or self.pricing.network.is_patient(self.job.request.terms))

    @property
    def _is_in_sweep(self) -> bool:
        return self.job.is_resumable and self.job.request.terms.is_in_sweep

    @property
    def _waits_for_busy_nodes(self) -> bool:
        return self._is_patient or self._is_in_sweep

    @property
    def _waits_for_chain(self) -> bool:
        job = self.job
        return (job.is_resumable and job.log.was_awarded) or self.pricing.network.is_patient(job.request.terms)

    @property
    def _can_queue(self) -> bool:
        return self.pricing.network.queues(self.job.request.kind)

    async def _missing_provider(self) -> Blocker | None:
        try:
            return await self.pricing.missing_provider(self.job.quote, has_waited=True)
        except LocalError as error:  # The job fits no member.
            raise Problem.of(error).as_error(CannotResume) from None

    async def _retry_after(self, unsold: Unsold, quote: Quote, lasted_s: float) -> _Retry | None:
        """Return how a job goes on after an auction without a winner, or None if it does not."""
        job = self.job
        if self._waits_for_chain and self._has_met_outage:  # No node can bid without the chain.
            return _Retry(delay_s=limits.PROVIDER_POLL_S)
        self._unsold_count += 1
        if unsold.is_overtaken or await self._reprice(unsold) or await self._has_lost_juror(unsold, quote):
            return _Retry()
        is_busy = not QUEUEING_REASONS.isdisjoint(unsold.reasons.values())
        cause = BlockerCause.BUSY if is_busy else BlockerCause.NO_PROVIDER
        blocker = Blocker.of(cause, f"{unsold.cause}, so the job waits", _who_frees(unsold.reasons.values()))
        lacks_jury = jury_blocker(quote, unsold)
        is_resale = lacks_jury or (job.has_paid_work and not job.plan.was_evicted)
        if is_busy and self._is_in_sweep:
            return _Retry(blocker, limits.PROVIDER_POLL_S)
        if is_resale and (self._is_patient or self._unsold_count * limits.RESALE_INTERVAL_S < limits.RESALE_TIMEOUT_S):
            return _Retry(lacks_jury or blocker, max(0.0, limits.RESALE_INTERVAL_S - lasted_s))
        if job.request.task is not None:  # Nothing tells whether a model's server will come online.
            waits = bool(job.request.terms.start_by_ms) and (is_busy or not unsold.reasons)
        else:
            # The award has decided that the job has a jury, and one of the nodes for it may have gone since.
            is_busy |= job.log.was_awarded and Reason.ROLL in unsold.reasons.values()
            waits = self._is_patient and (is_busy or await self._are_providers_away(unsold))
        return _Retry(blocker, limits.PROVIDER_POLL_S) if waits else None

    async def _has_lost_juror(self, unsold: Unsold, quote: Quote) -> bool:
        """Return whether nodes have declined a new job because its juror has gone away since the quote."""
        job = self.job
        if Reason.ROLL not in unsold.reasons.values() or job.log.was_awarded or not job.is_resumable:
            return False
        with job.unless_stopped():
            return (await self.pricing.with_jury(quote)).awaits_juror
        return False

    async def _are_providers_away(self, unsold: Unsold) -> bool:
        providers = self.pricing.providers
        request = self.job.request
        with self.job.unless_stopped():
            if await providers.any_responds(request, unsold.reasons):
                return False
            return bool(await self._missing_provider() or providers.online(request))
        return True

    async def _reprice(self, unsold: Unsold) -> bool:
        """Raise the default offer and return whether to retry. This happens at most once, and before any payment."""
        job = self.job
        if not job.is_resumable or self._is_repriced or job.has_paid_work:
            return False
        if (quote := self.pricing.repriced(job.quote, unsold)) is not None:
            cause = "the one node that announced a lower price did not do the job"
            job.recorder.warn(f"{cause}, so the default budget rises to {format_cyx(quote.job_budget)} CYX")
        else:
            with job.unless_stopped():
                quote = await self.pricing.with_risen_prices(job.quote, unsold)
        if quote is None:
            return False
        self._is_repriced = True
        job.recorder.reprice(quote)
        job.save(quote=quote)
        return True

    # one auction ----------------------------------------------------------------------------------------------------

    async def _requote(self) -> Quote:
        """Return the quote for a further auction: with its data, its jury, and what the job's limits leave."""
        job = self.job
        plan = job.plan
        if not job.is_resumable:
            return plan.quote
        if plan.needs_consent:
            detail = f"{len(plan.failed_contracts)} claims failed; the last: {plan.cause}"
            raise ask_buyer(job, Blocker.of(BlockerCause.STOPPED, detail))
        if plan.request.order.needs_secrets and not plan.request.secrets:
            raise CannotResume("no worker had received its secrets, which are never stored", fix="submit it again")
        blobs = dict(plan.request.blobs)
        for cid in plan.request.order.blobs:
            if cid not in blobs:
                if (blob := await self.purchases.records.data.store.view(cid)) is None:
                    cause = f"{plan.cause}; " if plan.cause else ""
                    raise CannotResume(f"{cause}its data is no longer in this machine's store", fix="submit it again")
                blobs[cid] = blob
        quote = replace(plan.quote, request=replace(plan.request, blobs=blobs))
        if job.log.was_awarded and quote.jury is not None and not quote.jury.is_waived:
            quote = quote.with_jury(JuryChoice.decided(plan.request.terms.min_jury))
        if quote.has_decided_jury or quote.awaits_juror or not (job.log.was_awarded or self._is_repriced):
            quote = await self.pricing.with_jury(quote)
        job.save(quote=quote)
        lacks_jury = job.log.blocker is not None and job.log.blocker.cause is BlockerCause.AWAITING_JURY
        if self._unsold_count and job.has_paid_work and not lacks_jury:
            quote = replace(quote, default_budget=False)  # Later attempts may use the whole remaining budget.
        try:
            return await self.funds.afford(job.recorder, quote)
        except LocalError as error:
            raise Problem.of(error).as_error(CannotResume) from None

    async def _prepare(self, quote: Quote) -> None:
        """Fund the escrow account and put the job's data into the store."""
        recorder = self.job.recorder
        store = self.purchases.records.data.store
        until_ms = recorder.clock.unix_ms() + round(1_000 * limits.ORDER_KEPT_S)

        async def fund() -> None:
            if await self.funds.cover(recorder.job_log.number, quote):
                recorder.stage("deposited", "the escrow balance now covers the price and fees")

        async with plain_nursery() as nursery:
            nursery.start_soon(fund)
            for cid, blob in quote.request.blobs.items():
                # Some blobs may be there from the job before.
                if store.size(cid) is None and await store.put(blob, until_ms=until_ms) != cid:
                    raise LocalError("a file has changed since it was read", field="job", fix="submit it again")
                store.keep(cid, until_ms)
        if (blocker := recorder.job_log.blocker) is not None and blocker.cause not in _ENDED_BY_AWARD:
            recorder.set_blocker(None)

    async def _auction(self, quote: Quote) -> Contract | Unsold | _Retry:
        """Run one auction.

        If this machine was suspended meanwhile, a worker may have started unnoticed, or no node may have seen the
        announce. The chain is then checked, and the auction repeated if there is no contract.
        """
        self._has_met_outage = False
        awake = AwakeClock(self.job.recorder.clock)
        began_s = trio.current_time()
        async with plain_nursery() as nursery:
            nursery.start_soon(awake.run)
            nursery.start_soon(self._show_blockers)
            try:
                outcome = await self._sell(quote)
            except ChainUnreachable:  # An auction reads the chain before its first award, and later sits out outages.
                self._void()
                raise
            nursery.cancel_scope.cancel()
        self._clear_chain_blocker()
        if isinstance(outcome, Sold):
            self._record_sale(outcome)
            return outcome.contract
        if awake.awake_s < trio.current_time() - began_s and self.job.is_resumable:
            return await self.find_started() or _Retry()
        self._void()
        return outcome

    async def _show_blockers(self) -> None:
        """Show what holds up a task that waits silently: an outage of the chain, or an auction without bids."""
        recorder = self.job.recorder
        while True:
            await trio.sleep(limits.PROVIDER_POLL_S)
            try:
                await self.party.ledger.slot()
            except CyxError as error:
                if is_outage(error):
                    self._has_met_outage = True
                    recorder.set_blocker(self.pricing.network.chain_blocker())
            else:
                self._clear_chain_blocker()
                sale = self.sale if self._waits_for_busy_nodes else None
                if sale is not None and (blocker := await self._auction_blocker(sale)):
                    recorder.set_blocker(blocker)

    async def _auction_blocker(self, sale: Sale) -> Blocker | None:
        """Return why an auction has no bid. A node declines only once, and may have been switched off since."""
        busy_nodes = sale.busy_nodes
        gone_nodes = await self.pricing.providers.silent_members(busy_nodes)
        if sale.busy_nodes != busy_nodes:
            return None
        if reasons := [reason for node, reason in busy_nodes.items() if node not in gone_nodes]:
            detail = "the nodes that could take it are busy or paused, so the job waits"
            return Blocker.of(BlockerCause.BUSY, detail, _who_frees(reasons))
        if busy_nodes or sale.is_unanswered:
            return Blocker.of(BlockerCause.NO_PROVIDER, "no node answers its announces, so the job waits")
        return None

    def _clear_chain_blocker(self) -> None:
        if (blocker := self.job.log.blocker) is not None and blocker.cause is BlockerCause.CHAIN:
            self.job.recorder.set_blocker(None)

    async def _name(self, quote: Quote) -> Announce:
        """Give the job the id of a new contract number, and return the announce for it."""
        party = self.party
        number = await self.sales.next_number()
        job = job_id(party.me, number)
        min_jury = 0 if traits(quote.request.kind).is_interactive else quote.request.terms.min_jury
        self.job.recorder.emit(
            Named(genesis=party.wire.genesis, program=party.ledger.program, job=job, min_jury=min_jury)
        )
        return quote.announce(number, job, self.purchases.chain.config.waits.judging)

    async def _sell(self, quote: Quote) -> Sold | Unsold:
        """Announce the job under a new contract number, and return the auction's outcome."""
        party = self.party
        recorder = self.job.recorder
        providers = self.pricing.providers
        request = quote.request
        is_interactive = traits(request.kind).is_interactive
        backlogs_ms: Mapping[NodeId, int] = {}
        with self.job.unless_stopped():
            backlogs_ms = await self.purchases.chain.ask(providers.backlogs_ms) if self._can_queue else {}
        self.promised_delay = None
        attached_blobs = await self.purchases.records.data.smallest_blobs(request.blobs)
        announce = await self._name(quote)
        encoded = encode_order(request.order)
        job = job_id(party.me, announce.number)
        sellers = request.terms.sellers
        workers = providers.online(request) if request.offloaded_mb else {}
        if any(map(request.needs_offloading, workers.values())):
            announce = structs.replace(announce, memory_mb=request.offloaded_mb)
            sellers = replace(sellers, only=frozenset(workers))  # Small nodes that cannot offload would bid too.
        if quote.jury is not None and not quote.jury.min_jury:
            sellers = quote.jury.restrict(sellers)
            recorder.stage("not verified", quote.jury.warning)
        elif quote.jury is not None and quote.jury.ready_slot:
            await self._wait_for_expiry(quote.jury.ready_slot)
        if quote.jury is not None and quote.jury.min_jury and quote.jury.obstacle:
            recorder.warn(quote.jury.obstacle)
        upload = UploadMeter(recorder, request.data_bytes - request.hub_bytes)
        candidates = frozenset(self.pricing.offers(request) if self._is_wanted_now else ())
        patience = JobPatience(self._waits_for_busy_nodes, candidates)
        sale = Sale(self.sales, announce, encoded, recorder.emit, sellers, upload.add, patience, backlogs_ms)
        sale.is_cancelled = lambda: self.job.stop is not None
        sale.known_sellers = candidates & sellers.only  # Not every pool has a registry.
        if (selling := part_for_kind(KindSelling, request.kind)) is not None:
            selling.prepare(sale, job, request, providers, recorder)
        sale.judge_only_nodes = providers.judge_only_nodes()
        sale.on_download = self._show_download
        sale.attached_blobs = attached_blobs
        until_ms = recorder.clock.unix_ms() + round(1_000 * limits.ORDER_KEPT_S)
        for cid in request.blobs:
            self.purchases.records.data.grant(cid, sale.admitted, job=job, until_ms=until_ms)
        if not is_interactive:
            self.purchases.offer(job, encoded)
        self.funds.bookkeeper.offered(job, announce)
        self.sale = sale
        try:
            with self.job.calling_on_stop(sale.notice_cancellation):
                return await sale.run()
        finally:
            self.sale = None

    async def _wait_for_expiry(self, ready_slot: int) -> None:
        """Wait for absent jurors to leave the draw. A jury without an online majority would take far longer."""
        detail = "for the registrations of absent jurors to expire, since a majority decides"
        with self.job.unless_stopped():
            while await self.purchases.chain.slot() < ready_slot:
                self.job.recorder.set_blocker(Blocker.of(BlockerCause.ABSENT_JURORS, detail))
                await trio.sleep(CHAIN_REREAD_S)
        self.job.recorder.set_blocker(None)

    def _show_download(self, entry: QueueEntry) -> None:
        """Show a winner's download. It is not stored as the job's delay, since the job has no contract yet."""
        recorder = self.job.recorder
        now_ms = recorder.clock.unix_ms()
        if (delay := delay_of(entry, now_ms, now_ms)) is not None:
            recorder.observe(Stage(delay.stage, now_ms, clipped(delay.detail), delay=delay))

    # its outcome ----------------------------------------------------------------------------------------------------

    async def find_started(self) -> Contract | None:
        """Return the contract of the latest auction, whose end this process has not seen, or None if there is none."""
        job_log = self.job.log
        if job_log.job is None:
            return None
        order = encode_order(self.job.request.order) if self.job.is_resumable else b""
        async with plain_nursery() as nursery:
            nursery.start_soon(self._show_blockers)
            contract = await self.purchases.find(job_log.job, job_log.evidence.get("award", b""), order)
            nursery.cancel_scope.cancel()
        self._clear_chain_blocker()
        if contract is None:
            self._void()
        elif not job_log.ended and (job_log.bound is None or job_log.phase in (JobPhase.ANNOUNCED, JobPhase.AWARDED)):
            self._bind(contract)
        return contract

    def _record_sale(self, sold: Sold) -> None:
        recorder = self.job.recorder
        if recorder.job_log.evidence.get("award") != sold.award:  # The winner of an earlier award started.
            recorder.emit(Kept("award", sold.award))
        self._bind(sold.contract)
        if (place := sold.queue_place) is not None:
            self.promised_delay = Delay(
                state="queued",
                heard_at_ms=recorder.clock.unix_ms(),
                position=place.position,
                starts_at_ms=place.starts_at_ms,
                reason=place.pause_reason,
            )
        if sold.transaction:
            recorder.emit(Sent("start", sold.transaction))

    def _void(self) -> None:
        """Record that the latest auction can no longer lead to a contract."""
        if (job := self.job.log.job) is not None:
            self.funds.bookkeeper.unsold(job)
            self.purchases.offer(job, b"")

    def _bind(self, contract: Contract) -> None:
        """Record that a worker has started the job's contract."""
        recorder = self.job.recorder
        slots = LATENESS_FACTOR * contract.terms.work_slots + self.purchases.chain.config.waits.notice
        deadline_ms = recorder.clock.unix_ms() + slots * self.party.ledger.slot_ms
        self.funds.release(recorder.job_log.number)
        self.funds.bookkeeper.see(contract)
        if self.job.is_resumable:
            recorder.begin_contract(self.job.request.order.before)
        recorder.emit(Bound(worker=contract.worker, price=contract.terms.price, deadline_ms=deadline_ms))


def _who_frees(reasons: Collection[Reason]) -> Actor | None:
    """Return "owner" if every busy node is paused, since time alone may not end that."""
    return "owner" if BUSY_REASONS.isdisjoint(reasons) else None
