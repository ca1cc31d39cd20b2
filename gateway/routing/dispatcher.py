"""Passes the gateway's requests to the router, within the budgets of their keys and with errors that have a status."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import trio
from msgspec import UNSET, structs

from ...extensions.serving.router.connector import Connector, PurchaseFailed
from ...extensions.serving.router.output_limit import NO_LIMIT
from ...extensions.serving.router.providers import ModelProviders
from ...extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from ...extensions.serving.router.router import Router
from ...protocol.errors import CyxError, LocalError, PromptError, TransientError
from ...protocol.inference import InferTask, max_billable_tokens
from ...protocol.units import MicroCyx
from ...scheduler.buyer.terms import JobTerms
from ..refusals import Refused
from .market import Market
from .model_limits import capable_providers, fit_task
from .request import InferenceRequest


class Dispatcher:
    """Answers requests on contracts that stay open in `nursery`.

    `budget` is the maximum price of one contract, or 0. `charge` is called with the cost of each spot check.
    """

    def __init__(
        self,
        market: Market,
        nursery: trio.Nursery,
        budget: int = 0,
        charge: Callable[[MicroCyx], None] = lambda _: None,
    ) -> None:
        self.market = market
        self._budget = MicroCyx(budget)
        connector = Connector(market.service, nursery, JobTerms(budget=self._budget), is_server=True)
        self.router = Router(connector, market.hosts, market.latencies, charge)

    async def answer(
        self, request: InferenceRequest, stream: ResponseStream, market: Market | None = None
    ) -> CompletedResponse:
        """Generate a response, passing its text to `stream` as it arrives. `market` adds the models of its key."""
        providers = await (market or self.market).find(request.model, vectors=bool(request.task.dimensions))
        if providers.hosted is not None:
            async with stream.reserve(1):  # A key without a budget must not make a node load anything.
                pass
        prepared = capable_providers(await self.router.prepare(providers, stream), request.task)
        task = await self._affordable_task(request.task, prepared, stream)
        # Reserve the budget first, so that a request does not hold a connection while it waits for funds.
        async with stream.reserve(prepared.cost(max_billable_tokens(task))):
            try:
                response = await self._answer(prepared if providers.hosted is None else providers, task, stream)
            except PurchaseFailed as error:
                raise _client_error(error) from None
        if not prepared.dimensions:
            self.market.token_estimator.record(prepared.model, task, response.prompt_tokens)
        return replace(response, usd_per_cyx=self.market.usd_per_cyx)

    async def _answer(self, providers: ModelProviders, task: InferTask, stream: ResponseStream) -> CompletedResponse:
        try:
            return await self.router.answer(providers, task, stream)
        except LocalError as error:
            is_too_long = isinstance(error, PromptError) and error.is_too_long
            if not task.effort or error.field != "prompt" or is_too_long or stream.tokens:
                raise
        # Many templates and servers know only some levels of effort, or none. Their refusal was free.
        stream.details.is_effort_ignored = True
        return await self.router.answer(providers, structs.replace(task, effort=UNSET), stream)

    async def _affordable_task(self, task: InferTask, providers: ModelProviders, stream: ResponseStream) -> InferTask:
        """Fit a task to the context and the budgets, and note in `stream` if a budget has lowered its output limit."""
        has_own_limit = task.num_predict != NO_LIMIT
        task = providers.fitted(task)
        requested_tokens = task.num_predict
        if not has_own_limit:
            task = await self.router.limiter.limited(self.market.service, providers, task, stream.remaining_budget())
        task = fit_task(task, providers, self._budget, has_own_limit=has_own_limit)
        stream.details.budget_max_tokens = task.num_predict if task.num_predict < requested_tokens else 0
        return task


def _client_error(error: PurchaseFailed) -> CyxError:
    """Return the client's error for a failed purchase. A lack of funds is not reported as retryable."""
    if error.field == "budget":
        return Refused(402, error.message, field=error.field, fix=error.fix)
    return TransientError(f"no worker is available: {error}")
