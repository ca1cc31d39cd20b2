"""A buyer on the network: prices requests, runs each as a JobRun, and tells it what becomes of its contracts.

A conversation is sold like any other job, and paid answer by answer. A decoy is invalid work from a node of the buyer's
own, to see which jurors approve without verifying. Apart from `node.py`, since a node needs none of this in memory.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Container, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from statistics import median_low

import trio
from msgspec import structs

from ...protocol.contract.accounts import NO_DIGEST, Contract
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.contract.money import earned
from ...protocol.contract.pools import is_large
from ...protocol.contract.statements import FLOAT32
from ...protocol.errors import LocalError
from ...protocol.limits.job import CPU_PRICED_MAX_S, PRICE_LOOK_S, PRICE_LOOKS, PRICES_APART, PRICES_RISE
from ...protocol.limits.trade import (
    IGNORED_S,
    REFERENCE_GPU_MFLOP_PER_S,
    REFERENCE_GPU_MICRO_PER_S,
    REFERENCE_MFLOP_PER_S,
    REFERENCE_MICRO_PER_S,
)
from ...protocol.messages.deal import Progress
from ...protocol.messages.presence import Capability
from ...protocol.messages.trade import Reason
from ...protocol.order import ConversationOrder, ProgramOrder, encode_order
from ...protocol.units import JobId, MicroCyx, NodeId, Precision
from ..contract.events import JobEvent, Kept, ending
from ..contract.market import MarketTopics
from ..contract.ports import Ports, registered_nodes
from ..contract.watcher import NO_JOB
from ..peers.known import KnownPeers
from ..peers.service import PresenceService
from ..wire.party import Party
from ..wire.supervision import contained, plain_nursery, supervised
from .auction.auction import Unsold
from .auction.declines import CHANGING, QUEUEING
from .auction.sale import Sales
from .auction.sellers import Sellers
from .bookkeeper import Bookkeeper
from .capacity import NoNodeFits, gpu_precision, shortfall
from .conversation import Conversation, open_conversation
from .funds import Funds
from .job_run import JobRun
from .jury import JuryFinder
from .log.job_log import JobLog
from .purchase.checkpoints import PaidWork, Save, fetch_paid_work
from .purchase.purchases import Purchases
from .quote import Quote
from .recorder import JobRecorder
from .request import JobRequest, JobResult, News
from .spending import check_max_cost, within_limits
from .terms import JobTerms


async def _keep_nothing(result: bytes | memoryview) -> None:
    """For callers that take the result from what `submit` returns."""


@dataclass(frozen=True, slots=True)
class DecoyReport:
    """How a decoy's contract has ended, and what each juror that answered has said of its claim."""

    contract: Contract
    opinions: Mapping[NodeId, str]

    @property
    def approved(self) -> tuple[NodeId, ...]:
        """The jurors who did not verify it."""
        return tuple(juror for juror, status in self.opinions.items() if status == "valid")


@dataclass(slots=True)
class BuyerService:
    """One buying process; several jobs may run at a time, each paid out of the same purse."""

    party: Party
    presence: PresenceService
    purchases: Purchases
    sales: Sales
    observe: Callable[[News], None]
    funds: Funds
    juries: JuryFinder
    runs: list[JobRun] = field(default_factory=list)

    async def submit(self, request: JobRequest, results: str = "", save: Save = _keep_nothing) -> JobResult:
        """Run one job from draft to receipt. `results` is the folder in which the caller will put what it brings, if it
        does; `save` puts the result in its place. Raises LocalError or a chain error
        while nothing is announced."""
        with self.running(save) as run:
            return await run.run(await self.priced(request), results)

    @asynccontextmanager
    async def converse(self, request: JobRequest) -> AsyncIterator[Conversation]:
        """A conversation, open while the context is. Raises the same, and LocalError when nobody sells it."""
        order = request.order
        chain = self.purchases.chain
        assert isinstance(order, ConversationOrder)
        with self.running(_keep_nothing) as run:
            quote = await self.priced(request)
            self.sales.ignored.spare(self.offers(request), self.party.wire.clock.monotonic_ms())
            await run.place(quote)
            sold = await run.sell(quote)
            if isinstance(sold, Unsold):
                cause, _, fix = sold.why.removesuffix(")").rpartition(" (fix: ")
                raise LocalError(f"no worker accepted the job: {cause or sold.why}", field="model", fix=cause and fix)
            run.record.tell(Kept("order", encode_order(order)))  # for the receipts of its answers
            conversation = open_conversation(chain, sold.contract, order)
            try:
                yield conversation
            finally:
                await conversation.close()
                self.funds.books.closed(sold.contract.job, conversation.usage.units)
                units = conversation.usage.units
                run.record.tell(
                    ending(replace(sold.contract, paid_units=units, spent=earned(sold.contract.terms, units)))
                )
                count = conversation.usage.number
                run.record.stage("completed", f"the buyer signed for {count} response{'s' * (count != 1)}")

    async def set_decoy(self, request: JobRequest, worker: NodeId) -> DecoyReport | Unsold:
        """Order invalid work from `worker`, which asks all jurors, passes their opinions on, and closes unpaid."""
        with self.running(_keep_nothing) as run:
            quote = await self.priced(request)
            await run.place(quote)
            sold = await run.sell(quote.with_terms(sellers=Sellers(only=frozenset({worker}))))
            if isinstance(sold, Unsold):
                return sold
            purchase = self.purchases.follow(sold.contract, run.save)
            await purchase.result_or_rest()
            await purchase.ended.wait()
            run.record.stage("failed", "the decoy's result was invalid, as intended")
            await self.funds.books.release(purchase.contract)
            said = {juror: opinion.status for juror, opinion in purchase.opinions.items()}
            return DecoyReport(purchase.contract, said | dict.fromkeys(purchase.contract.signers, "valid"))

    async def checkpoint(self, told: JobLog) -> PaidWork | None:
        """The last paid instalment of a job's present contract, whoever follows the job; None if there is none yet.
        Raises TransientError or RemoteError when its holders do not deliver it."""
        if (job := told.job) is None:
            return None
        record = self.purchases.records.get(job)  # not `find`, which would end a sale that another program leads
        contract = await self.purchases.chain.read(job) or (None if record is None else record.contract)
        if contract is None or contract.result == NO_DIGEST:
            return None
        if self.purchases.records.get(contract.job) is None:
            self.purchases.keep(contract)
        return await fetch_paid_work(self.purchases.records, contract)

    async def cancel(self) -> None:
        """Buy no more. What is done already is claimed and paid."""
        for run in tuple(self.runs):
            await run.cancel()

    def avoid(self, worker: NodeId, for_s: float = IGNORED_S) -> None:
        """Buy nothing from a worker that has let us down, for a while."""
        self.sales.ignored.at_fault(worker, self.party.wire.clock.monotonic_ms(), for_s)

    @contextmanager
    def running(self, save: Save, observe: Callable[[News], None] | None = None) -> Iterator[JobRun]:
        """A job that the caller leads, and hears of by `observe`; of its contract while the context is open."""
        record = JobRecorder(
            self.party.wire.clock, self.party.journal, observe or self.observe, programs=self.party.programs
        )
        run = JobRun(
            self.sales,
            self.purchases,
            self.funds,
            record,
            save,
            self._has_other_worker,
            self._has_jurors,
            self.with_jury,
            self.repriced,
        )
        self.runs.append(run)
        try:
            yield run
        finally:
            self.runs.remove(run)
            self.funds.release(record.told.number)
            if not any(other.record.told.number == record.told.number for other in self.runs):
                self.party.programs.unfollow(record.told.number)

    def prices(self, request: JobRequest) -> list[int]:
        """What live nodes that fit would ask, in micro-CYX."""
        return [request.price_at(offer) for offer in self.offers(request).values()]

    def costs(self, request: JobRequest) -> list[int]:
        """The same with the jurors' fees."""
        return [request.cost_at(offer) for offer in self.offers(request).values()]

    async def _has_other_worker(self, request: JobRequest, worker: NodeId) -> bool:
        """Whether a live node fits the request, and enough others are there to judge it."""
        await self.presence.exchange.survey(FLOAT32 if isinstance(request.order, ProgramOrder) else b"")
        return bool(self.offers(request).keys() - {worker}) and len(self.presence.alive()) > self.juries.least(request)

    async def _has_jurors(self, request: JobRequest, worker: NodeId) -> bool:
        """Whether enough nodes are alive beside the worker for the smallest jury that a new contract could have."""
        await self.presence.exchange.survey(FLOAT32 if isinstance(request.order, ProgramOrder) else b"")
        return len(self.presence.alive().keys() - {worker}) >= self.juries.least(request)

    async def with_jury(self, quote: Quote) -> Quote:
        """With the least jury that the jurors who are online allow."""
        return quote.with_jury(await self.juries.find(quote.request, self.offers(self._lightest(quote).request)))

    def _lightest(self, quote: Quote) -> Quote:
        """Unverified if it may be sold so, which asks less of a worker's uplink."""
        may_be_unverified = not self.juries.least(quote.request) and quote.request.kind != "converse"
        return quote.with_terms(min_jury=0) if may_be_unverified else quote

    def starts_in_s(self, request: JobRequest) -> int | None:
        """When the first node that fits should be free, as they say; None when there is none."""
        now_ms = self.party.wire.clock.unix_ms()
        free_at_ms = [offer.free_at_ms for offer in self.offers(request).values()]
        return max(0, min(free_at_ms) - now_ms) // 1_000 if free_at_ms else None

    def offers(self, request: JobRequest) -> dict[NodeId, Capability]:
        """Of the live nodes that fit, and from whom it may be bought."""
        alive = self.presence.alive().items()
        return {node: offer for node, offer in alive if request.terms.sellers.admit(node) and request.fits(offer)}

    def quoted(self, job: JobRequest | Quote, but: Container[NodeId] = ()) -> Quote:
        """With what live nodes ask. Without a budget the limit is the highest live price; one node alone could name
        any, so those above PRICES_APART times the median do not count. Nor do CPUs that would take hours, if a GPU
        fits. The median is the price that jurors' fees follow."""
        quote = Quote.of(job)
        request = quote.request
        if not (offers := [offer for node, offer in self.offers(request).items() if node not in but]):
            return quote
        usual = offers
        if isinstance(request.order, ProgramOrder) and any(one.device == "cuda" for one in offers):
            usual = [
                one for one in offers if one.device == "cuda" or request.times_ms(one)[0] <= 1_000 * CPU_PRICED_MAX_S
            ]
        prices = [request.price_at(one) for one in usual]
        highest = max(price for price in prices if price <= PRICES_APART * median_low(prices))
        limit = quote.price_limit or MicroCyx(highest + highest // PRICES_RISE)
        # the escrow has to cover the fees of the slowest worker's instalments, but only of one that could win
        bidders = [one for one in offers if request.price_at(one) <= limit] or usual
        return replace(
            quote,
            price_limit=limit,
            going_price=MicroCyx(min(limit, median_low(prices))),
            default_budget=quote.default_budget or not quote.price_limit,
            slowest_mflop_per_s=min(one.throughput(request.order.precision) for one in bidders),
        )

    def repriced(self, quote: Quote, unsold: Unsold) -> Quote | None:
        """With the default budget that the others ask, if one node alone has set it lower and then not done the job.

        That node may also be honest, and a dearer one the liar. So the new price stays near that of reference hardware:
        a CPU core's, or a GPU's if the job takes a core hours and the node says that it cannot work just now."""
        request = quote.request
        cheap = [node for node, offer in self.offers(request).items() if request.price_at(offer) <= quote.price_limit]
        if not quote.default_budget or len(cheap) > 1 or Reason.PRICE not in unsold.reasons.values():
            return None
        again = self.quoted(Quote(request, MicroCyx(0), jury=quote.jury), but=cheap)
        if isinstance(request.order, ProgramOrder):
            held_ms = request.held_ms(REFERENCE_MFLOP_PER_S, "cpu")
            rate = REFERENCE_MICRO_PER_S
            is_unable = any(unsold.reasons.get(node) in QUEUEING | CHANGING for node in cheap)
            if is_unable and held_ms > 1_000 * CPU_PRICED_MAX_S:
                held_ms = request.held_ms(REFERENCE_GPU_MFLOP_PER_S, "cuda")
                rate = REFERENCE_GPU_MICRO_PER_S
            most = PRICES_APART * request.order.ranks * rate * held_ms // 1_000
        else:
            most = PRICES_APART * REFERENCE_MICRO_PER_S * max(1, request.size.work_mflop // REFERENCE_MFLOP_PER_S)
        again = replace(again, price_limit=MicroCyx(min(again.price_limit, most)))
        return within_limits(again) if again.price_limit >= max(again.going_price, quote.price_limit + 1) else None

    def shortfall(self, request: JobRequest) -> NoNodeFits | None:
        """Why no live node can hold a training or predictions, with the numbers; None if one can, or none is known."""
        alive = self.presence.alive(FLOAT32).items()
        nodes = [offer for node, offer in alive if request.terms.sellers.admit(node) and request.is_placed(offer)]
        if (refusal := shortfall(request.requirements, nodes)) is not None:
            refusal.min_jury = request.terms.min_jury
        return refusal

    async def gpu_precision(self, terms: JobTerms) -> Precision:
        """Ask who is online, and return the default precision of a GPU-sized job with these terms."""
        for _ in range(PRICE_LOOKS):
            await self.presence.exchange.survey(FLOAT32)
            if self.presence.alive(FLOAT32):
                break
            await trio.sleep(PRICE_LOOK_S)
        nodes = [
            structs.replace(offer, judge_only=True)
            if not terms.sellers.admit(node) or terms.region not in ("", offer.region)
            else offer
            for node, offer in self.presence.alive(FLOAT32).items()
        ]
        return gpu_precision(nodes, max(self.juries.network_min, terms.min_jurors))

    async def priced(self, job: JobRequest | Quote) -> Quote:
        """`quoted` after a look at who is there, with the job's limits fixed. LocalError when no node can hold the job,
        when there is neither a budget nor a live price, when jurors are missing for `min_jurors`, or when `max_cost` is
        too low for every live node."""
        lightest = await self._surveyed(self._lightest(Quote.of(job)))
        quote = await self.with_jury(lightest)
        if quote.jury is not None and (refusal := quote.jury.refusal()) is not None:
            raise refusal
        if self.offers(quote.request).keys() != self.offers(lightest.request).keys():  # some cannot serve the jury
            quote = await self._surveyed(Quote.of(job).with_jury(quote.jury))
        self.check_max_cost(quote.request)
        return within_limits(quote)

    def check_max_cost(self, request: JobRequest) -> None:
        """LocalError if it is too low for every live node."""
        needed = min(self.costs(request), default=request.cost_of(1))
        check_max_cost(request.terms.max_cost, min(self.prices(request), default=1), needed)

    async def _surveyed(self, quote: Quote) -> Quote:
        request = quote.request
        is_program = isinstance(request.order, ProgramOrder)
        if quote.price_limit and (quote.going_price or not is_program):
            return quote
        exchange = self.presence.exchange
        execution_class = FLOAT32 if is_program else b""
        for look in range(PRICE_LOOKS):
            # Who sells nothing hears of others only now and then, and takes most for dead.
            if not self.prices(request) or not exchange.is_fresh(execution_class):
                await exchange.survey(execution_class)
            if self.prices(request):
                return self.quoted(quote)
            too_large = self.shortfall(request)
            if quote.price_limit and (too_large is None or await self._has_unseen_nodes(request)):
                return replace(quote, going_price=quote.price_limit if is_large(request.pool) else MicroCyx(0))
            if too_large is not None and look:  # a second look, for nodes that have just started
                raise too_large
            await trio.sleep(PRICE_LOOK_S)
        if not self.presence.alive():
            fix = "start one with `cyxnode up`, or give a budget to announce the job anyway"
            raise LocalError("no provider is online, so the price cannot be estimated", field="budget", fix=fix)
        fix = "set the highest price that you would pay, or request less memory, or another region or device"
        raise LocalError(
            "no known live node meets the requirements, so the price cannot be estimated", field="budget", fix=fix
        )

    async def _has_unseen_nodes(self, request: JobRequest) -> bool:
        """Whether the chain shows a jury with enough memory in the job's pool, and among it nodes that we have not
        heard of. A buyer knows only a sample of a large network, so those are left to answer the announce."""
        ledger = self.party.ledger
        alive = self.presence.alive()
        slot = await ledger.slot()
        roll = await ledger.roll(request.pool)
        able = {place.key for place in roll.places if place.until >= slot and place.memory_mb >= request.size.memory_mb}
        return len(able) >= self.juries.least(request) and not able <= alive.keys()


@asynccontextmanager
async def open_requester(
    ports: Ports, bootstrap: tuple[str, ...], observe: Callable[[News], None], min_jury: int = JURORS_MIN
) -> AsyncIterator[BuyerService]:
    """`min_jury` is the network's least jury."""
    runs = list[JobRun]()
    books = Bookkeeper(ports.ledger, ports.journal, ports.clock)

    def tell(job: JobId, news: JobEvent | Progress) -> None:
        contained(books.hear, job, news)
        for run in tuple(runs):
            run.hear(job, news)

    async with plain_nursery() as nursery:
        records = await ports.open_contracts(nursery, tell)
        chain = records.chain
        party = records.chain.party
        chain.released = books.closed_contract
        kept = KnownPeers(party.journal, ports.clock, party.wire.genesis)
        roll = partial(registered_nodes, party.ledger)
        presence = PresenceService(party.wire, party.randomness, bootstrap, None, roll, kept)
        await nursery.start(presence.run)
        purchases = Purchases(chain, records)
        sales = Sales(party, MarketTopics(party), chain.send)
        records.data.on_sent = sales.see_upload
        presence.connections.seeking = sales.is_unanswered
        for service in (records.data, records, purchases, sales):
            service.start()
        nursery.start_soon(supervised, NO_JOB, books.run)
        funds = Funds(party.ledger, books, party.programs, ports.faucet)
        juries = JuryFinder(party, presence, min_jury)
        yield BuyerService(party, presence, purchases, sales, observe, funds, juries, runs)
        nursery.cancel_scope.cancel()
