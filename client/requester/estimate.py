"""Estimates a job's price and duration from the offers of live nodes."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ...common.text import duration_text, plain_name
from ...protocol.contract.money import split_price
from ...protocol.errors import LocalError, with_fix
from ...protocol.job_kinds import traits
from ...protocol.messages.presence import Capability
from ...protocol.order import ProgramOrder
from ...protocol.units import base58, format_cyx
from ...scheduler.buyer.providers import ExpectedStart
from ...scheduler.buyer.quote import Quote
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.service import BuyerService
from ...scheduler.buyer.spending import within_limits
from ..network.display import Display
from ..record.duration import duration_range_s

_NO_PROVIDER_FIX = "start one with `cyxnode up`"
NO_PROVIDER = with_fix("no provider is online", _NO_PROVIDER_FIX)


@dataclass(frozen=True, slots=True)
class Estimate:
    """The range of prices and times over the live nodes that fit a job. Without such a node, `reason` says why."""

    price_low_micro_cyx: int = 0  # prices are for the work
    price_high_micro_cyx: int = 0
    fees_micro_cyx: int = 0  # the most that verification adds to one of these prices; it is always charged
    cost_low_micro_cyx: int = 0  # costs are for work and verification
    cost_high_micro_cyx: int = 0
    budget_micro_cyx: int = 0  # the job's budget, or the default budget
    starts_in_s: int | None = None  # time until the job's turn at the first suitable node; durations exclude it
    duration_low_s: int | None = None  # from order to result, with transfers and verification; None for prompts
    duration_high_s: int | None = None
    jobs: int = 1  # number of jobs in a multi-node run; the other fields are totals
    reason: str = ""
    not_verified: str = ""  # why the job would be sold without a jury; empty if it gets one
    is_paused: bool = False  # all suitable nodes are paused, so the start is unknown
    providers: tuple[str, ...] = ()  # in a group, the owner and the hardware of each node that fits
    shows_prices: bool = True  # whether the estimate's text has the prices
    fix: str = ""  # what to do about `reason`
    needs_consent: bool = False  # only a bid shows whether a node's owner allows the buyer's scripts
    is_start_unknown: bool = False  # the job waits for others whose end nobody knows, such as scripts
    fees_low_micro_cyx: int = 0  # the least that verification adds; a higher price already covers more of it

    def __str__(self) -> str:
        if self.reason:
            return self.reason
        verb = "fits" if self.needs_consent else "runs"
        text = self._price_text() if self.shows_prices else f"{verb} on {' or '.join(self.providers)}"
        if self.duration_low_s is not None and self.duration_high_s is not None:
            times = dict.fromkeys(map(duration_text, (self.duration_low_s, self.duration_high_s)))
            text += f"; about {' to '.join(times)} in all"
        if self.is_paused:
            text += "; starts when a paused provider resumes"
        elif self.is_start_unknown:
            text += "; starts when the jobs ahead of it have ended"
        elif self.starts_in_s:
            text += f"; starts in about {duration_text(self.starts_in_s)}"
        if self.needs_consent:  # No script is verified, so that says nothing about this one.
            return text
        if self.not_verified:
            return f"{text}; not verified: {self.not_verified}"
        return text if self.shows_prices else f"{text}; verified"

    def _price_text(self) -> str:
        prices = _range_text(self.price_low_micro_cyx, self.price_high_micro_cyx)
        text = f"live prices{f' of all {self.jobs} jobs' * (self.jobs > 1)}: {prices} CYX"
        if not self.fees_micro_cyx:
            return text
        return f"{text} for work, plus {_range_text(self.fees_low_micro_cyx, self.fees_micro_cyx)} for verification"


def _range_text(low: int, high: int) -> str:
    return " to ".join(dict.fromkeys(map(format_cyx, (low, high))))


@dataclass(frozen=True, slots=True)
class NoProviderEstimate(Estimate):
    """The estimate while no provider at all is online."""

    reason: str = NO_PROVIDER
    fix: str = _NO_PROVIDER_FIX


def hardware_text(offer: Capability) -> str:
    """Return the models of a node's GPUs, or else its kind of device."""
    gpus = dict.fromkeys(plain_name(group.model) for group in offer.hardware if group.kind == "cuda")
    return ", ".join(gpus) or ("GPU" if offer.device == "cuda" else "CPU")


def no_fit(refusal: LocalError) -> Estimate:
    """Return the estimate of a job that is too large for every live node."""
    return Estimate(reason=f"no live node fits: {refusal}", fix=refusal.fix)


def estimate_of(service: BuyerService, quote: Quote) -> Estimate:
    """Estimate a job from the offers of the nodes that the buyer currently knows."""
    request = quote.request
    jury = quote.jury
    nodes = {node: offer for node, offer in service.offers(request).items() if not offer.judge_only}
    if not (offers := nodes.values()):
        if (shortfall := service.shortfall(request)) is not None:
            return no_fit(shortfall)
        if mismatch := service.presence.exchange.release_mismatch():
            cause, fix = mismatch
            return Estimate(reason=with_fix(cause, fix), fix=fix)
        if all(offer.judge_only for offer in service.presence.alive().values()):
            return NoProviderEstimate()
        if (error := service.providers.misplacement(request)) is not None:
            return Estimate(reason=with_fix(error.message, error.fix), fix=error.fix)
        fix = "compare the job's device, region and memory with `cyxnode market nodes`"
        return Estimate(reason=with_fix("no known node meets the job's requirements", fix), fix=fix)
    if jury is not None and (refusal := jury.refusal()) is not None:
        return Estimate(reason=str(refusal), fix=refusal.fix)
    prices = [request.price_at(offer) for offer in offers]
    costs = [request.cost_at(offer) for offer in offers]
    fees = [split_price(cost, price).verification for price, cost in zip(prices, costs, strict=True)]
    budget = within_limits(service.quoted(request)).job_budget
    starts_in_s = service.starts_in_s(request)
    estimate = Estimate(min(prices), max(prices), max(fees), min(costs), max(costs), budget, starts_in_s)
    estimate = replace(estimate, fees_low_micro_cyx=min(fees), is_start_unknown=starts_in_s is None)
    display = Display(service.party.wire.policy).for_terms(request.terms)
    if display.policy.is_group:
        providers = {
            f"{display.with_names(base58(node)[:8])}'s {hardware_text(offer)}" for node, offer in nodes.items()
        }
        estimate = replace(estimate, providers=tuple(sorted(providers)), shows_prices=display.shows_prices)
    if jury is not None and not jury.min_jury:
        estimate = replace(estimate, not_verified=jury.cause)
    if traits(request.kind).runs_buyers_code:
        return replace(estimate, not_verified="no juror can verify a script", needs_consent=True)
    if not isinstance(request.order, ProgramOrder):
        return estimate
    durations = [seconds for offer in offers for seconds in duration_on(service, request, offer)]
    return replace(estimate, duration_low_s=min(durations), duration_high_s=max(durations))


def duration_on(service: BuyerService, request: JobRequest, offer: Capability) -> tuple[int, int]:
    """Return the time from order to result on the node with this offer, with fast and with slow connections."""
    return duration_range_s(request, offer, len(service.presence.alive()), is_group=service.party.policy.is_group)


async def queued_start(service: BuyerService, request: JobRequest) -> ExpectedStart | None:
    """Ask the providers' queues when a job would start. A market has no queues, and gives None."""
    return await service.providers.expected_start(request) if service.party.policy.queues_jobs else None


def scale_estimate(estimate: Estimate, jobs: int, rounds: int) -> Estimate:
    """Scale one job's estimate to `jobs` equal jobs that run in `rounds` consecutive rounds."""
    factors = {"_micro_cyx": jobs, "low_s": rounds, "high_s": rounds}
    totals = {
        name: value * factor
        for name in Estimate.__slots__
        for suffix, factor in factors.items()
        if name.endswith(suffix) and (value := getattr(estimate, name))
    }
    return replace(estimate, jobs=jobs, **totals)
