"""Auctions the contracts of one job, and updates its escrow funds, data grants and log for each auction."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import trio
from msgspec import structs

from ...protocol.contract.accounts import Contract
from ...protocol.contract.statements import job_id
from ...protocol.limits import job as limits
from ...protocol.limits.deal import LATENESS_FACTOR
from ...protocol.limits.trade import CHAIN_REREAD_S
from ...protocol.messages.queue import QueueEntry
from ...protocol.order import ProgramOrder, encode_order
from ..contract.events import Bound, Kept, Named, Sent, clipped
from ..contract.funding import FaucetEmpty
from ..wire.supervision import plain_nursery
from .auction.auction import Sold, Unsold
from .auction.sale import Sale, Sales
from .funds import Funds
from .log.delays import Delay
from .patience import ends_as_in_0_4, is_patient
from .providers import Providers
from .purchase.purchases import Purchases
from .purchase.queue_watch import delay_of
from .quote import Quote
from .recorder import JobRecorder
from .request import Stage
from .upload_meter import UploadMeter


@dataclass(slots=True)
class JobSeller:
    """Runs a job's auctions, one at a time. Once `cancelled` is set, any new auction ends immediately."""

    sales: Sales
    purchases: Purchases
    funds: Funds
    recorder: JobRecorder
    providers: Providers
    cancelled: bool = False
    promised_delay: Delay | None = None  # What the latest winner has bid, if it queues its jobs.
    _sale: Sale | None = None
    _funding_wait: trio.CancelScope = field(default_factory=trio.CancelScope)

    @property
    def is_selling(self) -> bool:
        return self._sale is not None

    def cancel(self) -> None:
        """Cancel the current auction and all later ones."""
        self.cancelled = True
        self._funding_wait.cancel()
        if self._sale is not None:
            self._sale.cancel()

    async def prepare(self, quote: Quote) -> None:
        """Fund the escrow account and put the job's data into the store."""
        store = self.purchases.records.data.store
        until_ms = self.recorder.clock.unix_ms() + round(1_000 * limits.ORDER_KEPT_S)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._fund, quote)
            for cid, blob in quote.request.blobs.items():
                if store.size(cid) is None:  # some may be there from the job before
                    await store.put(blob, until_ms=until_ms)
                store.keep(cid, until_ms)

    async def _fund(self, quote: Quote) -> None:
        terms = quote.request.terms
        policy = self.sales.party.policy
        while not self.cancelled:
            try:
                if await self.funds.cover(self.recorder.job_log.number, quote):
                    self.recorder.stage("deposited", "the escrow balance now covers the price and fees")
                return
            except FaucetEmpty as error:
                if terms.is_script or not (policy.is_group and is_patient(terms, policy)):
                    raise
                self.recorder.stage("waiting", f"for the network's faucet: {error}")
            with trio.move_on_after(limits.FAUCET_RETRY_S) as self._funding_wait:
                await trio.sleep_forever()

    def can_queue(self, quote: Quote) -> bool:
        policy = self.sales.party.policy
        may_wait = policy.queues_jobs and not ends_as_in_0_4(quote.request.terms, policy)
        return may_wait and isinstance(quote.request.order, ProgramOrder)

    async def sell(self, quote: Quote, *, may_queue: bool = False, is_patient: bool = False) -> Sold | Unsold:
        """Run one auction under a new contract number, and return its outcome."""
        party = self.sales.party
        data = self.purchases.records.data
        backlogs_ms = await self.purchases.chain.ask(self.providers.backlogs_ms) if may_queue else {}
        self.promised_delay = None
        number = await self.sales.next_number()
        encoded = encode_order(quote.request.order)
        job = job_id(party.me, number)
        min_jury = 0 if quote.request.kind == "converse" else quote.request.terms.min_jury
        self.recorder.emit(Named(genesis=party.wire.genesis, program=party.ledger.program, job=job, min_jury=min_jury))
        announce = quote.announce(number, job, self.purchases.chain.config.waits.judging)
        sellers = quote.request.terms.sellers
        workers = self.providers.online(quote.request) if quote.request.offloaded_mb else {}
        if any(map(quote.request.needs_offloading, workers.values())):
            announce = structs.replace(announce, memory_mb=quote.request.offloaded_mb)
            sellers = replace(sellers, only=frozenset(workers))  # Small nodes that cannot offload would bid too.
        if quote.jury is not None and not quote.jury.min_jury:
            sellers = quote.jury.restrict(sellers)
            self.recorder.stage("not verified", quote.jury.warning)
        elif quote.jury is not None and quote.jury.ready_slot:
            await self._wait_for_expiry(quote.jury.ready_slot)
        if quote.jury is not None and quote.jury.min_jury and quote.jury.obstacle:
            self.recorder.warn(quote.jury.obstacle)
        upload = UploadMeter(self.recorder, quote.request.data_bytes - quote.request.hub_bytes)
        self._sale = Sale(
            self.sales, announce, encoded, self.recorder.emit, sellers, upload.add, may_queue, is_patient, backlogs_ms
        )
        self._sale.model_nodes = quote.model_nodes
        self._sale.judge_only_nodes = self.providers.judge_only_nodes()
        self._sale.on_download = self._show_download
        until_ms = self.recorder.clock.unix_ms() + round(1_000 * limits.ORDER_KEPT_S)
        for cid in quote.request.blobs:
            data.grant(cid, self._sale.admitted, job=job, until_ms=until_ms)
        if quote.request.kind != "converse":  # An interrupted conversation is never resumed.
            self.purchases.offer(job, encoded)
        self.funds.bookkeeper.offered(job, announce)
        if self.cancelled:
            self._sale.cancel()
        try:
            outcome = await self._sale.run()
        finally:
            self._sale = None
        if isinstance(outcome, Sold):
            if self.recorder.job_log.evidence.get("award") != outcome.award:  # The winner of an earlier award started.
                self.recorder.emit(Kept("award", outcome.award))
            self.bind(outcome.contract)
            if (bid := outcome.queue_bid) is not None:
                self.promised_delay = Delay(
                    state="queued",
                    heard_at_ms=self.recorder.clock.unix_ms(),
                    position=bid.position,
                    starts_at_ms=bid.starts_at_ms,
                    reason=bid.reason,
                )
            if outcome.transaction:
                self.recorder.emit(Sent("start", outcome.transaction))
        return outcome

    def _show_download(self, entry: QueueEntry) -> None:
        """Show a winner's download. It is not stored as the job's delay, since the job has no contract yet."""
        now_ms = self.recorder.clock.unix_ms()
        if (delay := delay_of(entry, now_ms, now_ms)) is not None:
            self.recorder.observe(Stage(delay.stage, now_ms, clipped(delay.detail), delay=delay))

    async def _wait_for_expiry(self, ready_slot: int) -> None:
        """Wait for absent jurors to leave the draw. A jury without an online majority would take far longer."""
        while not self.cancelled and await self.purchases.chain.slot() < ready_slot:
            self.recorder.stage(
                "waiting", "for the registrations of offline jurors to expire, since a majority decides"
            )
            await trio.sleep(CHAIN_REREAD_S)

    def void(self) -> None:
        """Record that the latest auction can no longer lead to a contract."""
        if (job := self.recorder.job_log.job) is not None:
            self.funds.bookkeeper.unsold(job)
            self.purchases.offer(job, b"")

    def bind(self, contract: Contract) -> None:
        """Record that a worker has started the job's contract."""
        slots = LATENESS_FACTOR * contract.terms.work_slots + self.purchases.chain.config.waits.notice
        deadline_ms = self.recorder.clock.unix_ms() + slots * self.sales.party.ledger.slot_ms
        self.funds.release(self.recorder.job_log.number)
        self.funds.bookkeeper.see(contract)
        self.recorder.emit(Bound(worker=contract.worker, price=contract.terms.price, deadline_ms=deadline_ms))
