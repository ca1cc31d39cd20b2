"""Answers the requests of the gateway, of chats and of evaluations, on contracts that it buys and reuses.

A worker that fails or stalls is replaced. The next worker continues from the text received so far, so the caller sees
at most a pause. The router never waits for a node that is training or paused: it raises NodesBusy, and the caller
decides whether to ask again.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256
from typing import Literal, Protocol, TypeVar

import structlog
import trio

from ....client.limits import HOSTS_TRIED_MAX
from ....protocol.errors import CyxError, LocalError
from ....protocol.inference import InferTask
from ....protocol.units import MicroCyx, NodeId, base58
from ....scheduler.buyer.auction.sellers import Sellers
from ....scheduler.buyer.service import BuyerService
from ....scheduler.buyer.terms import JobTerms
from ....scheduler.wire.supervision import plain_nursery, supervised
from ..conversations.busy import NodesBusy
from ..conversations.buyer import Conversation, ConversationEnded
from ..conversations.usage import MeteredResponse
from .budget import Budget
from .connections import WorkerConnection
from .connector import Connector
from .exchange import ask_worker, unless_stopped
from .failover import WORKER_ERRORS, Failures, WorkerFailed, with_failover
from .hosts import Hosts, OnProgress, is_buyers_fault
from .latency import LatencyHistory
from .limits import SPOT_CHECK_ONE_IN
from .output_limit import NO_LIMIT, OutputLimiter
from .providers import HostedModel, ModelProviders, with_date
from .response_stream import CompletedResponse, ResponseStream
from .spot_check import spot_check

log = structlog.get_logger()
T = TypeVar("T")


class NodeQueues(Protocol):
    """A job's places in the queues of nodes."""

    async def wait(self, model: HostedModel, failures: Failures) -> NodeId:
        """Return a node that has not failed, once the job has its turn there. Without any, raise the last failure."""

    def unless_lost(self, node: NodeId) -> AbstractAsyncContextManager[None]:
        """Abandon the block with a TransientError if the node drops the job's place or stops answering."""

    async def excuses(self, node: NodeId, error: CyxError) -> bool:
        """Return whether an error only means that the job has to wait for its turn again."""


@dataclass(slots=True)
class Router:
    """Assigns requests to workers. Any number of them may run concurrently."""

    connector: Connector
    hosts: Hosts
    latencies: LatencyHistory = field(default_factory=LatencyHistory)
    charge_spot_check: Callable[[MicroCyx], None] | None = None  # Without it, no response is checked.
    limiter: OutputLimiter = field(default_factory=OutputLimiter)

    @property
    def spent(self) -> int:
        """What has been signed for, in micro-CYX. An interrupted response counts once its contract is closed."""
        return self.connector.budget.spent

    async def providers_of(self, model: ModelProviders | HostedModel, sellers: Sellers) -> ModelProviders:
        """Return a model in the form that requests take. A hosted model's adapter goes into the blob store."""
        return model if isinstance(model, ModelProviders) else self.hosts.known(await self.hosts.store(model), sellers)

    async def prepare(self, providers: ModelProviders, stream: ResponseStream) -> ModelProviders:
        """Return a model with nodes that are ready to sell it, which a hosted model may have to wait for."""
        if providers.hosted is None:
            return providers
        sellers = self.connector.failures.ranked(providers.sellers)
        async with unless_stopped(stream.stop_requested):
            prepared = await self.hosts.prepare(providers.hosted, sellers, stream.on_load_progress)
        return prepared

    async def answer(self, providers: ModelProviders, task: InferTask, stream: ResponseStream) -> CompletedResponse:
        """Generate a response, passing its text to `stream` as it arrives, and return it.

        A task without an output limit gets one from the budget, or else from the buyer's funds. Raises as `run` does.
        """
        return await self._serve(providers, task, stream, partial(self._ask, stream), stream.start_attempt)

    async def run(
        self,
        providers: ModelProviders,
        longest: InferTask,
        use: Callable[[ModelProviders, Conversation], Awaitable[T]],
        stream: ResponseStream | None = None,
    ) -> T:
        """Call `use` with a conversation that covers `longest`, and again with another one if its worker fails.

        Raises LocalError for a request that no worker could serve or the budget does not cover, NodesBusy, and
        TransientError if WORKERS_TRIED_MAX attempts have failed.
        """
        stream = stream or ResponseStream(lambda text: None)
        return await self._serve(providers, longest, stream, lambda prepared, held, _: use(prepared, held.conversation))

    async def run_in_turns(
        self,
        model: HostedModel,
        queues: NodeQueues,
        use: Callable[[ModelProviders], Awaitable[T]],
        on_progress: OnProgress,
    ) -> T:
        """Call `use` with a node that has prepared `model` in a job's turn, and again in later turns until it returns.

        A node that refuses or fails without an excuse is given up for another. Raises as `run` and `queues.wait` do.
        """

        async def attempt(failures: Failures) -> T:
            node = await queues.wait(model, failures)
            try:
                async with queues.unless_lost(node):
                    return await use(await self.hosts.prepare(model, Sellers(only=frozenset({node})), on_progress))
            except CyxError as error:
                if is_buyers_fault(error):
                    raise
                raise WorkerFailed(node, error, counts=not await queues.excuses(node, error)) from None
            finally:
                self.hosts.forget(model)  # The node may drop it before the next turn.

        return await with_failover(attempt)

    async def _serve(
        self,
        providers: ModelProviders,
        task: InferTask,
        stream: ResponseStream,
        use: Callable[[ModelProviders, WorkerConnection, InferTask], Awaitable[T]],
        rest_of: Callable[[InferTask], InferTask] = lambda task: task,
    ) -> T:
        """Call `use` with a connection and the rest of the task as it fits, and replace each worker that fails."""
        has_limit = task.num_predict != NO_LIMIT

        async def attempt(failures: Failures) -> T:
            ranked = replace(providers, sellers=replace(providers.sellers, last=providers.sellers.last.union(failures)))
            may_shorten = not has_limit and bool(self.connector.budget.limit)
            prepared, connection, rest = await self._connect(ranked, rest_of(task), stream, has_limit=has_limit)
            is_new = connection.was_reserved and not connection.conversation.usage.number
            tokens_before = stream.tokens
            started_at = trio.current_time()
            connection.charge = stream.charge
            try:
                rest = await connection.reserve(rest, may_shorten=may_shorten)
                stream.on_connect(prepared, connection.conversation)
                result = await use(prepared, connection, rest)
            except LocalError:
                connection.release()
                raise
            except WORKER_ERRORS as error:
                connection.close()
                if providers.hosted is not None:
                    self.hosts.forget(providers.hosted)
                stream.on_failure(error)
                has_output = stream.tokens > tokens_before
                wasted_s = 0.0 if has_output else trio.current_time() - started_at
                raise self._failure(connection, error, wasted_s, is_blamed=is_new or has_output) from None
            except BaseException:
                connection.close()
                raise
            connection.release()
            return result

        return await with_failover(attempt)

    async def _connect(
        self, providers: ModelProviders, task: InferTask, stream: ResponseStream, *, has_limit: bool
    ) -> tuple[ModelProviders, WorkerConnection, InferTask]:
        """Take a connection. If the node of a hosted model is busy, the next one is asked to prepare it."""
        connector = self.connector
        may_shorten = not has_limit and bool(connector.budget.limit)
        errors = list[NodesBusy]()
        for _ in range(1 if providers.hosted is None else HOSTS_TRIED_MAX):
            try:
                prepared = await self.prepare(providers, stream)
            except CyxError:
                if not errors:
                    raise
                break
            fitted_task = prepared.fitted(task)
            if not (has_limit or may_shorten):
                fitted_task = await self.limiter.limited(connector.service, prepared, fitted_task)
            try:
                is_retry = bool(providers.sellers.last)
                connection = await connector.acquire(
                    prepared, fitted_task, stream.stop_requested, may_shorten=may_shorten, is_retry=is_retry
                )
                return prepared, connection, fitted_task
            except NodesBusy as error:
                errors.append(error)
                busy_nodes = providers.sellers.but.union(prepared.nodes)
                providers = replace(providers, sellers=replace(providers.sellers, but=busy_nodes))
        raise min(errors, key=lambda error: error.wait_s or math.inf)

    def _failure(
        self, connection: WorkerConnection, error: CyxError, wasted_s: float, *, is_blamed: bool
    ) -> WorkerFailed:
        """Record a failure. An idle contract may have ended through no fault of its worker."""
        report = log.warning if self.connector.is_server else log.info
        report("worker replaced", job=base58(connection.conversation.contract.job), cause=str(error))
        counts = is_blamed or not isinstance(error, ConversationEnded)
        if counts:
            connection.pool.close_idle(connection.worker)
            connection.pool.affinity.forget(connection.worker)
            self.connector.failures.record(connection.worker, error, wasted_s)
        return WorkerFailed(connection.worker, error, counts)

    async def _ask(
        self, stream: ResponseStream, providers: ModelProviders, connection: WorkerConnection, task: InferTask
    ) -> CompletedResponse:
        """Ask one worker, and learn from its response."""
        worker = connection.worker
        if offer := providers.nodes.get(worker):
            task = with_date(task) if offer.engine else task
            stream.details.fingerprint = f"fp_{sha256(offer.model + offer.backend).hexdigest()[:10]}"
            # Only an external server may reason without saying so.
            if (task.thinking or task.effort) and not offer.thinking and offer.kind != "server":
                stream.details.is_effort_ignored = True
        answer, latency = await ask_worker(connection.conversation, task, stream)
        connection.bill()
        connection.pool.affinity.record(task, providers.sellers, worker)
        if self.latencies.record(providers, worker, latency) and providers.sellers.first:  # Others may be faster.
            connection.pool.affinity.forget(worker)
            connection.close()
        stream.finish(truncated=answer.outcome != "end")
        randomness = self.connector.service.party.randomness
        if self.charge_spot_check and providers.hosted is None and randomness.bytes(1)[0] % SPOT_CHECK_ONE_IN == 0:
            arguments = self.connector, self.charge_spot_check, providers, worker, task, answer
            self.connector.nursery.start_soon(supervised, connection.conversation.contract.job, spot_check, *arguments)
        return _completed(providers, connection, answer, stream)


@asynccontextmanager
async def open_router(
    service: BuyerService, terms: JobTerms, *, contract_budget: int = 0, is_in_server: bool = False
) -> AsyncIterator[Router]:
    """Open a router that buys no spare contract and no spot check. The budget in `terms` is for all its responses.

    `contract_budget` limits the price of one contract, and `is_in_server` is that of `Connector`. Leaving the context
    closes its contracts, and voids the awards of its auctions, also after an error.
    """
    failure = None
    async with plain_nursery() as nursery:
        contract_terms = replace(terms, budget=MicroCyx(contract_budget or terms.budget))
        connector = Connector(service, nursery, contract_terms, Budget(terms.budget), is_in_server=is_in_server)
        try:
            yield Router(connector, Hosts(service))
        except CyxError as error:
            failure = error
        connector.close()
    if failure is not None:
        raise failure


def _completed(
    providers: ModelProviders, connection: WorkerConnection, answer: MeteredResponse, stream: ResponseStream
) -> CompletedResponse:
    contract = connection.conversation.contract
    units = connection.conversation.usage.units
    ended: Literal["end", "length"] = "end" if answer.outcome == "end" else "length"
    return CompletedResponse(
        text=stream.emitted_text,
        prompt_tokens=answer.prompt_tokens,
        generated_tokens=answer.generated_tokens,
        ended="stop" if answer.outcome == "stop_sequence" else ended,
        stop_sequence=answer.stop_sequence,
        cost=MicroCyx(connection.price(units) - connection.price(units - answer.units)),
        job=contract.job,
        worker=contract.worker,
        calls=stream.calls,
        reasoning=stream.reasoning,
        reasoning_tokens=min(stream.reasoning_tokens, answer.generated_tokens),
        vectors=answer.vectors,
        logprobs=tuple(stream.logprobs),
        receipt=stream.receipt,
        quantisation=providers.quantisation_on(contract.worker),
        signed=answer.signed,
        outcome=answer.outcome,
        details=stream.details,
    )
