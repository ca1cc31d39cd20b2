"""Captures and prices a run before it is paid, and then starts it, once, within the quoted limit."""

from __future__ import annotations

import math
import secrets
import shutil
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import msgspec
from msgspec import structs

from ....client.requester.estimate import Estimate, scale_estimate
from ....prepare.spec import JobSpec
from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import CyxError, LocalError
from ....protocol.limits.job import DEFAULT_BUDGET_PRICES
from ....protocol.units import format_cyx
from ....scheduler.buyer.capacity import NoNodeFits
from ....scheduler.buyer.quote import Quote
from ....scheduler.buyer.request import JobRequest
from ...auth.orders import FAILOVER_SHARE
from ...capture.messages import CapturedRun
from ...files.files import File
from ...limits import QUOTE_TOLERANCE_PERCENT
from ...refusals import Refused
from ...runs.planning import Planner
from ...runs.runner import Runner
from ...runs.sources import check_spec
from ...runs.stored import KeyRuns, StoredRun, public_settings
from ..wording import without_flags
from .objects import (
    FailedTask,
    QuoteState,
    ReadyQuote,
    WorkingTask,
)
from .providers import has_enough_gpus, provider_fits
from .scaling import scaled_run
from .settings import setting_error
from .tasks import Task, Tasks

_MARKET_TERMS = ("run_name", "budget", "max_cost", "value_of_time", "wait")  # A capture does not depend on these.
_OFFERS_PER_CAPTURE_MAX = 32


@dataclass(frozen=True, slots=True)
class Offer:
    """What the id of a quote stands for. The amounts are in micro-CYX, for all jobs and with the jurors' fees."""

    spec: JobSpec
    cost_low: int  # 0 if the run waits for a provider, so that there is no price yet
    cost_high: int
    cost_limit: int
    is_verified: bool


@dataclass(slots=True)
class Capture:
    """A captured run with its warnings, and the offers that were made for it, by their ids."""

    spec: JobSpec  # without the market terms
    run: CapturedRun
    notes: list[str]
    offers: BoundedDict[str, Offer] = field(default_factory=lambda: BoundedDict(_OFFERS_PER_CAPTURE_MAX))
    last_estimated: JobSpec | None = None

    @property
    def jobs(self) -> int:
        return self.run.rounds * len(self.run.first_round) or 1

    def for_spec(self, spec: JobSpec) -> CapturedRun:
        """Return the run with the terms that were left out of its capture, scaled if `spec` differs in more."""
        job_spec = _without_market_terms(spec)
        run = self.run if job_spec == self.spec else scaled_run(self.run, self.spec, job_spec)
        assert run is not None
        terms = _market_terms(spec)
        request = replace(run.request, terms=run.request.terms.updated(terms))
        settings = structs.replace(run.settings, spec=run.settings.spec | terms, given=run.settings.given | terms)
        return replace(run, request=request, settings=settings)

    def id_of(self, offer: Offer) -> str:
        known_ids = (quote_id for quote_id, other in self.offers.items() if other == offer)
        quote_id = next(known_ids, f"quote-{secrets.token_hex(12)}")
        self.offers[quote_id] = offer
        return quote_id


class Quotes:
    """The quotes of all keys."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._session = runner.orders.session
        self._captures = Tasks[Capture](self._session.nursery)
        self._advice = Tasks[CyxError](self._session.nursery)

    async def poll(self, runs: KeyRuns, form: str, spec: JobSpec) -> QuoteState:
        """Return the state of a quote at current prices. It has an `id` if it can be started. Raises LocalError."""
        files = check_spec(spec, runs)
        spec = self._runner.limited(spec)
        job_spec = _without_market_terms(spec)
        inputs = job_spec.given()
        self._advice.abandon(runs, form, but=inputs)
        similar_specs = [
            capture.spec for capture in self._captures.results(runs) if scaled_run(capture.run, capture.spec, job_spec)
        ]
        captured_spec = similar_specs[-1] if similar_specs and job_spec not in similar_specs else job_spec
        task = self._captures.poll(runs, form, captured_spec.given(), partial(self._capture, runs, captured_spec))
        if task.error is not None:
            return FailedTask(error=setting_error(runs.public_error(task.error, spec.given())))
        if (capture := task.result) is None:
            return msgspec.convert(task.progress(), WorkingTask)
        request, estimate = await self._estimate(capture, spec)
        quote = ReadyQuote(
            steps=request.units * (capture.run.rounds or 1),
            memory_mb=request.memory_mb,
            precision=request.order.precision,
            notes=[without_flags(_with_file_names(runs.without_paths(note), files.values())) for note in capture.notes],
            estimate=estimate,
            providers=await provider_fits(self._session.service, request),
        )
        try:
            offer = self._offer(runs, spec, request, estimate)
        except NoNodeFits as refusal:
            advice = self._advice.poll(runs, form, inputs, partial(self._advise, runs, job_spec, refusal))
            error = advice.result if isinstance(advice.result, LocalError) else refusal
            quote.refusal = setting_error(error)
            quote.is_advising = not (advice.result or advice.error)
        except LocalError as refusal:
            quote.refusal = setting_error(refusal)
        else:
            quote.id = capture.id_of(offer)
            quote.limit_micro_cyx = offer.cost_limit
        return quote

    async def start(self, runs: KeyRuns, quote_id: str) -> StoredRun:
        """Start a quote, or return the run that it has already started. Raises Refused if it no longer holds."""
        if (run := _run_of(runs, quote_id)) is not None:
            return run
        capture = next((capture for capture in self._captures.results(runs) if quote_id in capture.offers), None)
        if capture is None:
            raise Refused(404, "is unknown or has expired, and nothing was bought", field="quote", fix="get a new one")
        offer = capture.offers[quote_id]
        spec = offer.spec
        request, estimate = await self._estimate(capture, spec, is_start=True)
        # Nothing is awaited from here on, so only the first of two concurrent requests creates the run.
        if (run := _run_of(runs, quote_id)) is not None:
            return run
        _check_still_holds(offer, self._offer(runs, spec, request, estimate), has_price=estimate.shows_prices)
        terms: dict[str, Any] = {"max_cost": format_cyx(offer.cost_limit // capture.jobs)}
        if offer.is_verified and not self._session.service.juries.least(request):
            terms["min_jurors"] = 1
        captured = capture.for_spec(spec)
        # The resolved settings and the hashes give the same job if a restarted gateway has to capture it again.
        active_run = self._runner.create(
            runs.key,
            spec.parse(public_settings(captured.settings.spec) | spec.given()),
            given=list(spec.given()),
            expected_hashes={name: source.hash for name, source in captured.settings.data.items()},
            token=quote_id.removeprefix("quote-"),
            quoted_terms=terms,
        )
        if _without_market_terms(spec) == capture.spec:
            active_run.reuse(captured, capture.notes)
        capture.offers.pop(quote_id, None)
        return active_run.run

    async def _estimate(
        self, capture: Capture, spec: JobSpec, *, is_start: bool = False
    ) -> tuple[JobRequest, Estimate]:
        """Return the run's first job with the jury that it would get, and the estimate of all its jobs."""
        service = self._session.service
        run = capture.for_spec(spec)
        request = run.first_round[0] if run.rounds else run.request
        request = await service.resolved(replace(request, terms=request.terms.restricted_to(self._runner.market.only)))
        # An edit uses the nodes that the last quote has waited for. Its refresh and its start wait again.
        is_edit = capture.last_estimated not in (None, spec) and not is_start
        capture.last_estimated = spec
        estimate = None
        if is_edit:
            estimate = await self._session.estimate_on_known_nodes(await service.with_jury(Quote.of(request)))
        if estimate is None or estimate.reason:
            estimate = await self._session.estimate(request)
        estimate = scale_estimate(estimate, capture.jobs, run.rounds or 1)
        service.providers.remember()
        return (await service.with_jury(Quote.of(request))).request, estimate

    def _offer(self, runs: KeyRuns, spec: JobSpec, request: JobRequest, estimate: Estimate) -> Offer:
        """Return the offer for a run at live prices. Raises LocalError if it could not be bought."""
        service = self._session.service
        terms = spec.terms()
        remaining = self._runner.orders.budgets.remaining(runs.key)
        limit = terms.max_cost
        if not estimate.reason:
            _check_limits(spec, estimate)
            if not any(has_enough_gpus(request, offer) for offer in service.offers(request).values()):
                raise LocalError("no live provider has enough GPUs", field="gpus", fix="use fewer")
            first_contracts = estimate.jobs * service.quoted(request).cost_limit
            failover_limit = math.inf if remaining == math.inf else remaining // FAILOVER_SHARE
            limit = limit or int(max(first_contracts, min(DEFAULT_BUDGET_PRICES * first_contracts, failover_limit)))
        elif not (terms.wait_s and terms.max_cost):
            shortfall = None if service.offers(request) else service.shortfall(request)
            raise shortfall or LocalError(estimate.reason)
        if limit > remaining:
            message = f"the run may cost {format_cyx(limit)} CYX, and this key has {format_cyx(int(remaining))} left"
            raise Refused(402, message, field="max_cost", fix="give a lower limit, or use another key")
        is_verified = not (estimate.reason or estimate.not_verified)
        return Offer(spec, estimate.cost_low_micro_cyx, estimate.cost_high_micro_cyx, limit, is_verified)

    async def _capture(self, runs: KeyRuns, spec: JobSpec, task: Task[Capture]) -> Capture:
        notes = list[str]()
        async with self._planner(runs, notes) as planner:
            task.progress = planner.progress
            return Capture(spec, await planner.capture(spec), list(dict.fromkeys(notes)))

    async def _advise(self, runs: KeyRuns, spec: JobSpec, refusal: NoNodeFits, _: Task[CyxError]) -> CyxError:
        async with self._planner(runs, []) as planner:
            return await planner.advise(spec, refusal)

    @asynccontextmanager
    async def _planner(self, runs: KeyRuns, notes: list[str]) -> AsyncIterator[Planner]:
        name = f"quote-{secrets.token_hex(12)}"
        try:
            yield Planner(runs, name, self._runner.market, self._runner.slots, notes.append)
        finally:
            shutil.rmtree(runs.work_folder(name), ignore_errors=True)


def _market_terms(spec: JobSpec) -> dict[str, Any]:
    """Return the given terms that can change without a new capture. A run on several nodes divides them in it."""
    return {} if spec.terms().nodes else {name: value for name, value in spec.given().items() if name in _MARKET_TERMS}


def _without_market_terms(spec: JobSpec) -> JobSpec:
    return spec.updated(dict.fromkeys(_market_terms(spec)))


def _with_file_names(text: str, files: Iterable[File]) -> str:
    for file in files:
        text = text.replace(file.id, file.filename)
    return text


def _run_of(runs: KeyRuns, quote_id: str) -> StoredRun | None:
    """Return the run that a quote has started, whose id ends as the quote's does."""
    run_ids = (quote_id.replace("quote-", prefix, 1) for prefix in ("ftjob-", "run-") if quote_id.startswith("quote-"))
    return next(map(runs.records.get, filter(runs.records.has, run_ids)), None)


def _check_limits(spec: JobSpec, estimate: Estimate) -> None:
    for name, cheapest in (("max_cost", estimate.cost_low_micro_cyx), ("budget", estimate.price_low_micro_cyx)):
        if 0 < getattr(spec.terms(), name) < cheapest:
            fix = f"allow at least {format_cyx(cheapest)} CYX, or train fewer steps"
            raise LocalError("the spending limit is too low for every live provider", field=name, fix=fix)


def _check_still_holds(offer: Offer, current: Offer, *, has_price: bool) -> None:
    """Raise Refused if the offer has become worse. A group's quote promises no price, only its limit."""
    fix = "look at the new quote"
    if offer.is_verified and not current.is_verified:
        raise Refused(409, "the run would no longer be verified, so nothing was bought", fix=fix)
    for quoted_cost, cost in ((offer.cost_low, current.cost_low), (offer.cost_high, current.cost_high)):
        if has_price and quoted_cost and 100 * cost > (100 + QUOTE_TOLERANCE_PERCENT) * quoted_cost:
            raise Refused(409, f"the cost has risen to {format_cyx(cost)} CYX, so nothing was bought", fix=fix)
