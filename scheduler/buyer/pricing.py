"""Prices a job from the offers of the live nodes, and says why none of them can run it.

For the default budget, a group counts every node that asks up to 100 times the reference rate. If a GPU fits the job,
the budget leaves out CPUs that would take hours. If the budget followed from one cheap node that does not do the job,
it is raised once.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass, replace
from statistics import median_low

import structlog
import trio
from msgspec import structs

from ...common.extensions import part_for_kind
from ...protocol.contract.pools import is_large
from ...protocol.contract.statements import FLOAT32
from ...protocol.errors import CauseCode, LocalError
from ...protocol.job_kinds import traits
from ...protocol.limits.job import (
    CPU_PRICED_MAX_S,
    PRICE_MARGIN_DIVISOR,
    PRICE_POLL_S,
    PRICE_POLLS,
    PRICE_RISE_MAX,
    PRICE_SPREAD,
)
from ...protocol.limits.trade import (
    FIRST_ASKED,
    REFERENCE_GPU_MFLOP_PER_S,
    REFERENCE_GPU_MICRO_PER_S,
    REFERENCE_MFLOP_PER_S,
    REFERENCE_MICRO_PER_S,
)
from ...protocol.messages.presence import Capability
from ...protocol.messages.trade import PRICE_REASONS
from ...protocol.order import SlotOrder
from ...protocol.units import JobId, MicroCyx, NodeId, Precision, parse_id
from ..peers.service import PresenceService
from ..wire.party import Party
from .auction.declines import QUEUEING_REASONS, TEMPORARY_REASONS
from .auction.effects import Unsold
from .auction.sellers import Sellers
from .capacity import NoNodeFits, gpu_precision, shortfall
from .extension import KindSelling
from .jury import JuryChoice, JuryFinder
from .log.blocker import Blocker, BlockerCause
from .log.job_log import number_of, read_job_log
from .named_nodes import absence_error, find_named_nodes
from .network_kinds import NetworkKind
from .node_names import resolve_names
from .providers import Providers
from .quote import Quote
from .request import JobRequest
from .spending import check_max_cost, within_limits
from .terms import JobTerms
from .waiting import wait_while, with_deadline

log = structlog.get_logger()


@dataclass(slots=True)
class Pricing:
    """Compares requests with what a buyer knows about the providers."""

    party: Party
    presence: PresenceService
    juries: JuryFinder
    providers: Providers
    network: NetworkKind

    def prices(self, request: JobRequest) -> list[int]:
        """Return the price of each suitable live node, in micro-CYX."""
        return [request.price_at(offer) for offer in self.offers(request).values()]

    def costs(self, request: JobRequest) -> list[int]:
        """Return the price of each suitable live node, including the jurors' fees."""
        return [request.cost_at(offer) for offer in self.offers(request).values()]

    async def with_jury(self, quote: Quote) -> Quote:
        """Return `quote` with a minimum jury that suits the jurors currently online, unless it is decided."""
        if quote.has_decided_jury:
            return quote.with_jury(await self.juries.keep(quote.request, self.offers(quote.request)))
        request = self._without_optional_jury(quote).request
        price_limit = quote.price_limit or self.quoted(request).price_limit
        # A paused worker leaves the registry, and a juror must not pass for it.
        workers = self.providers.likely_workers(request, price_limit) or self.offers(request)
        return quote.with_jury(await self.juries.find(quote.request, workers))

    def _without_optional_jury(self, quote: Quote) -> Quote:
        """Return `quote` without a jury if that is allowed, which lowers the uplink that a worker needs."""
        may_be_unverified = not self.juries.least(quote.request) and not traits(quote.request.kind).is_interactive
        return quote.with_terms(min_jury=0) if may_be_unverified and not quote.has_decided_jury else quote

    def starts_in_s(self, request: JobRequest) -> int | None:
        """Return the seconds until the first suitable node expects to be free, or None if no such node knows that."""
        waits_ms = map(self.providers.offered_wait_ms, self.offers(request).values())
        return min((wait_ms // 1_000 for wait_ms in waits_ms if wait_ms is not None), default=None)

    def offers(self, request: JobRequest) -> dict[NodeId, Capability]:
        """Return the capabilities of the live nodes that could run the job and are allowed to.

        Nodes that only verify count only while no worker fits, so that a job that waits for one still has a price.
        """
        candidates = self.providers.candidates(request)
        return {node: offer for node, offer in candidates.items() if not offer.judge_only} or candidates

    def quoted(self, job: JobRequest | Quote, but: Container[NodeId] = ()) -> Quote:
        """Return a quote based on the prices of the live nodes, excluding those in `but`.

        Without a budget, the price limit is a margin above the highest live price. Prices above PRICE_SPREAD times the
        median are ignored, since a single node could name any price; a group ignores only implausible rates. If a GPU
        fits, CPUs that would take hours are ignored too. Jurors' fees are based on the median price.
        """
        quote = Quote.of(job)
        request = quote.request
        offers = [offer for node, offer in self.offers(request).items() if node not in but]
        if not offers:
            return quote
        priced_offers = offers
        if isinstance(request.order, SlotOrder) and any(offer.device == "cuda" for offer in offers):
            priced_offers = [
                offer
                for offer in offers
                if offer.device == "cuda" or request.times_ms(offer)[0] <= 1_000 * CPU_PRICED_MAX_S
            ]
        prices = [request.price_at(offer) for offer in priced_offers]
        highest = self.network.highest_price(request, priced_offers)
        limit = quote.price_limit or MicroCyx(highest + highest // PRICE_MARGIN_DIVISOR)
        # the escrow has to cover the fees of the slowest worker's instalments, but only of one that could win
        bidders = [offer for offer in offers if request.price_at(offer) <= limit] or priced_offers
        return replace(
            quote,
            price_limit=limit,
            going_price=MicroCyx(min(limit, median_low(prices))),
            default_budget=quote.default_budget or not quote.price_limit,
            slowest_mflop_per_s=min(offer.throughput(request.order.precision) for offer in bidders),
        )

    async def with_risen_prices(self, quote: Quote, unsold: Unsold) -> Quote | None:
        """Return a quote for the nodes' new prices, if all that fitted a default budget have declined it as too low.

        Each job changes a node's speed estimate, and so its price. A node may also lie, so the job's budget stays.
        """
        request = quote.request

        def cheap_nodes() -> list[NodeId]:
            return [
                node for node, offer in self.offers(request).items() if request.price_at(offer) <= quote.price_limit
            ]

        if not quote.default_budget or any(unsold.reasons.get(node) not in PRICE_REASONS for node in cheap_nodes()):
            return None
        await self.presence.exchange.ask_all(cheap_nodes())
        new_quote = self.quoted(Quote(request, MicroCyx(0), jury=quote.jury))
        limit = min(new_quote.price_limit, PRICE_RISE_MAX * quote.price_limit, quote.job_budget)
        if cheap_nodes() or limit < max(new_quote.going_price, quote.price_limit + 1):
            return None
        return within_limits(replace(new_quote, price_limit=MicroCyx(limit), job_budget=quote.job_budget))

    def repriced(self, quote: Quote, unsold: Unsold) -> Quote | None:
        """Return a quote with a higher default budget, if a single cheap node set it and then did not take the job.

        That node may be honest and the more expensive ones lying, so the new price is capped relative to reference
        hardware. The reference is a CPU core, or a GPU if the job would take a core hours and the cheap node is only
        temporarily unavailable. Returns None if no increase is justified.
        """
        request = quote.request
        cheap_nodes = [
            node for node, offer in self.offers(request).items() if request.price_at(offer) <= quote.price_limit
        ]
        if not quote.default_budget or len(cheap_nodes) > 1 or PRICE_REASONS.isdisjoint(unsold.reasons.values()):
            return None
        new_quote = self.quoted(Quote(request, MicroCyx(0), jury=quote.jury), but=cheap_nodes)
        if isinstance(request.order, SlotOrder):
            held_ms = request.held_ms(REFERENCE_MFLOP_PER_S, "cpu")
            rate = REFERENCE_MICRO_PER_S
            is_unable = any(unsold.reasons.get(node) in QUEUEING_REASONS | TEMPORARY_REASONS for node in cheap_nodes)
            if is_unable and held_ms > 1_000 * CPU_PRICED_MAX_S:
                held_ms = request.held_ms(REFERENCE_GPU_MFLOP_PER_S, "cuda")
                rate = REFERENCE_GPU_MICRO_PER_S
            price_cap = PRICE_SPREAD * request.order.ranks * rate * held_ms // 1_000
        else:
            price_cap = PRICE_SPREAD * REFERENCE_MICRO_PER_S * max(1, request.size.work_mflop // REFERENCE_MFLOP_PER_S)
        new_quote = replace(new_quote, price_limit=MicroCyx(min(new_quote.price_limit, price_cap)))
        return (
            within_limits(new_quote)
            if new_quote.price_limit >= max(new_quote.going_price, quote.price_limit + 1)
            else None
        )

    def shortfall(self, request: JobRequest) -> NoNodeFits | None:
        """Return the error for a job that is too large for all live nodes, or None if one fits or none is known."""
        alive = self.presence.alive(FLOAT32).items()
        nodes = [offer for node, offer in alive if request.terms.sellers.admit(node) and request.is_placed(offer)]
        if (refusal := shortfall(request.requirements, nodes)) is not None:
            refusal.min_jury = request.terms.min_jury
        return refusal

    async def gpu_precision(self, terms: JobTerms) -> Precision:
        """Ask who is online, and return the default precision of a GPU-sized job with these terms."""
        terms = replace(terms, sellers=await self.resolve(terms.sellers))
        await find_named_nodes(self.presence, terms.sellers.only)
        for _ in range(PRICE_POLLS):
            await self.presence.exchange.survey(FLOAT32)
            if self.presence.alive(FLOAT32):
                break
            await trio.sleep(PRICE_POLL_S)
        nodes = [
            structs.replace(offer, judge_only=True)
            if not terms.sellers.admit(node) or terms.region not in ("", offer.region)
            else offer
            for node, offer in (self.presence.alive(FLOAT32) or self.providers.last_offers()).items()
        ]
        return gpu_precision(nodes, max(self.juries.network_min, terms.min_jurors))

    async def priced(self, job: JobRequest | Quote) -> Quote:
        """Survey the live nodes, and return a quote with the job's limits applied.

        Raises LocalError if no node can run the job, if there is neither a budget nor a live price, if too few jurors
        are online for `min_jurors`, or if `max_cost` is too low for every live node.
        """
        quote = self._like_previous_job(Quote.of(job))
        quote = replace(quote, request=quote.request.with_patience())
        wire = self.party.wire
        if not self.network.is_patient(quote.request.terms):
            return await self._priced_now(replace(quote, request=await self.resolved(quote.request)))
        quote = replace(quote, request=replace(quote.request, terms=with_deadline(quote.request.terms, wire.clock)))
        priced_quotes = list[Quote]()

        async def find_blocker(has_waited: bool) -> Blocker | None:
            resolved_quote = replace(quote, request=await self.resolved(quote.request))
            if (blocker := await self.missing_provider(resolved_quote, has_waited)) is None:
                priced_quotes.append(await self._priced_now(resolved_quote))
            return blocker

        await wait_while(find_blocker, quote.request.terms, wire.clock, log.warning, self.network.chain_blocker)
        return priced_quotes[0]

    async def _priced_now(self, job: Quote) -> Quote:
        request = job.request
        if (absence := await self.find_named(request)) is not None:
            raise absence
        base_quote = await self._survey_and_quote(self._without_optional_jury(Quote.of(job)))
        self.providers.remember()
        quote = await self.with_jury(base_quote)
        if quote.jury is not None and (refusal := quote.jury.refusal()) is not None:
            raise refusal
        # Some nodes lack the uplink for a jury.
        if self.offers(quote.request).keys() != self.offers(base_quote.request).keys():
            quote = await self._survey_and_quote(Quote.of(job).with_jury(quote.jury))
        self.check_max_cost(quote.request)
        quote = replace(quote, request=self.network.with_final_jury(quote.request))
        absent_nodes = request.terms.sellers.only.difference(self.presence.alive())
        return within_limits(replace(quote, absent_nodes=absent_nodes))

    async def wait_for_provider(self, request: JobRequest, report: Callable[[str], None] | None = None) -> JobRequest:
        """Wait until a suitable provider is online, if the job's terms say so, and return the job with its deadline.

        `report` is told why the job waits. Raises LocalError at the deadline, and if the job fits no member.
        """
        wire = self.party.wire
        if not self.network.is_patient(request.terms):
            return request
        request = replace(request, terms=with_deadline(request.terms, wire.clock))
        quote = self._like_previous_job(Quote.of(request))

        async def find_blocker(has_waited: bool) -> Blocker | None:
            nonlocal quote
            quote = replace(quote, request=await self.resolved(quote.request))
            return await self.missing_provider(quote, has_waited)

        await wait_while(
            find_blocker, quote.request.terms, wire.clock, report or log.warning, self.network.chain_blocker
        )
        return request.with_terms(sellers=quote.request.terms.sellers)

    async def missing_provider(self, quote: Quote, has_waited: bool) -> Blocker | None:
        """Return who must come online before a job can be sold, if anybody must."""
        request = self._without_optional_jury(quote).request
        if not isinstance(request.order, SlotOrder):
            return None
        await self.party.ledger.slot()
        if has_waited or not self.providers.online(request) or not self.presence.exchange.is_fresh(FLOAT32):
            await self.presence.exchange.survey(FLOAT32)
            await find_named_nodes(self.presence, request.terms.sellers.only)
        if not has_waited and not self.providers.online(request):  # This process may just have joined.
            await trio.sleep(PRICE_POLL_S)
            await self.presence.exchange.survey(FLOAT32)
        if absence := await self.providers.absence(request):
            return Blocker.of(BlockerCause.NO_PROVIDER, absence.text)
        if self.juries.least(request) and (has_waited or request.terms.wait_s) and self.providers.online(request):
            jury = (await self.with_jury(quote)).jury
            return Blocker.of(BlockerCause.NO_PROVIDER, jury.cause) if jury is not None and jury.refusal() else None
        return None

    def _like_previous_job(self, quote: Quote) -> Quote:
        """Give a job of a multi-node run the jury and the named nodes of the job before it."""
        if not quote.request.previous_job:
            return quote
        journal = self.party.journal
        previous_job = read_job_log(
            journal, number_of(journal, JobId(parse_id(quote.request.previous_job, field="job")))
        )
        if previous_job is None or previous_job.placed is None or previous_job.min_jury is None:
            raise LocalError(
                "the journal no longer has this run's previous job", field="job", fix="start the run again"
            )
        sellers = replace(quote.request.terms.sellers, only=frozenset(map(NodeId, previous_job.placed.nodes)), names=())
        if quote.request.terms.wait_s:  # It limits the start of the run. A later job cannot be left out.
            quote = quote.with_terms(wait_s=0, start_by_ms=0, waits_for_provider=True)
        return quote.with_terms(sellers=sellers).with_jury(JuryChoice.decided(previous_job.min_jury))

    async def resolve(self, sellers: Sellers) -> Sellers:
        """Return `sellers` with keys in place of names. Raises LocalError for a name that is unknown or in doubt."""
        return await resolve_names(self.party, self.presence, sellers)

    async def resolved(self, request: JobRequest) -> JobRequest:
        """Return a request with the keys of its named nodes. Raises LocalError if this network cannot run its kind."""
        request = self.network.adapted(request)
        if traits(request.kind).runs_buyers_code and (min_jury := self.juries.network_min):
            message = f"its minimum jury is {min_jury}, and no juror can verify a script"
            fix = "its founder allows work without a jury with `cyxnode network run --min-jurors 0`"
            raise LocalError(message, field="network", fix=fix)
        request = request.with_terms(sellers=await self.resolve(request.terms.sellers))
        selling = part_for_kind(KindSelling, request.kind)
        return request if selling is None else await selling.with_sellers(request, self.providers)

    async def find_named(self, request: JobRequest) -> LocalError | None:
        """Look for the nodes to which a job is limited, and return an error if none of them is online."""
        if not isinstance(request.order, SlotOrder):  # The search for the model has found its nodes.
            return None
        await find_named_nodes(self.presence, request.terms.sellers.only)
        return absence_error(request.terms.sellers.only, self.presence.alive())

    def check_max_cost(self, request: JobRequest) -> None:
        """Raise LocalError if the request's `max_cost` is too low for every live node."""
        needed = min(self.costs(request), default=request.cost_of(1))
        check_max_cost(request.terms.max_cost, min(self.prices(request), default=1), needed)

    async def _survey_and_quote(self, quote: Quote) -> Quote:
        request = quote.request
        is_program = isinstance(request.order, SlotOrder)
        if quote.price_limit and (quote.going_price or not is_program):
            return quote

        def knows_enough() -> bool:
            """A budget needs only the going price, and the auction finds the other nodes."""
            return bool(quote.price_limit) and not request.terms.max_cost and len(self.prices(request)) >= FIRST_ASKED

        exchange = self.presence.exchange
        execution_class = FLOAT32 if is_program else b""
        for attempt in range(PRICE_POLLS + 1):
            if attempt:  # A survey follows every wait, so that a node that appears meanwhile is not called unfit.
                await trio.sleep(PRICE_POLL_S)
            # A buyer receives no heartbeats, so without a recent survey most nodes look dead.
            if not (self.prices(request) and (exchange.is_fresh(execution_class) or knows_enough())):
                await exchange.survey(execution_class, knows_enough)
            if self.prices(request):
                return self.quoted(quote)
            too_large = self.shortfall(request)
            if quote.price_limit and (too_large is None or await self._has_unseen_nodes(request)):
                return replace(quote, going_price=quote.price_limit if is_large(request.pool) else MicroCyx(0))
            if too_large is not None and attempt:  # Fail only on a later attempt, since a node may just have started.
                raise await self.providers.offline_fit(request) or too_large
        if mismatch := exchange.release_mismatch():
            cause, fix = mismatch
            raise LocalError(cause, field="release", fix=fix)
        if not self.presence.alive():
            fix = "start one with `cyxnode up`, give a wait such as 1h, or give a budget to announce the job anyway"
            message = "no provider is online, so the price cannot be estimated"
            raise LocalError(message, field="budget", fix=fix).caused_by(CauseCode.NO_PROVIDER)
        if (absence := await self.providers.offline_fit(request)) is not None:
            raise absence
        if request.terms.sellers.only:
            fix = "compare the job's device, region and memory with `cyxnode market nodes`, or name another node"
            raise LocalError("no named node that is online meets the job's requirements", field="node", fix=fix)
        if (error := self.providers.misplacement(request)) is not None:
            raise error
        if traits(request.kind).runs_buyers_code:
            fix = "compare --vram, --gpus, --memory-mb and --region with `cyxnode market nodes`"
            raise LocalError("no provider that is online has what the script asks for", field="job", fix=fix)
        fix = "set the highest price that you would pay, or request less memory, or another region or device"
        raise LocalError(
            "no known live node meets the requirements, so the price cannot be estimated", field="budget", fix=fix
        )

    async def _has_unseen_nodes(self, request: JobRequest) -> bool:
        """Return whether the job's pool has enough registered nodes with enough memory, some of them unknown to us.

        A buyer knows only a sample of a large network, so such nodes get the chance to respond to the announce.
        """
        ledger = self.party.ledger
        alive = self.presence.alive()
        slot = await ledger.slot()
        registry = await ledger.roll(request.pool)
        capable_nodes = {
            entry.key for entry in registry.places if entry.until >= slot and entry.memory_mb >= request.memory_mb
        }
        unseen_nodes = capable_nodes - alive.keys()
        return len(capable_nodes) >= self.juries.least(request) and any(map(request.terms.sellers.admit, unseen_nodes))
