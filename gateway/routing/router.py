"""Routes inference requests to a free connection, buying a new contract when there is none.

A worker that fails or stalls is replaced. The next worker continues from the text received so far, so the client sees
at most a pause.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256
from typing import Literal, TypeVar

import structlog
import trio
from msgspec import UNSET, structs

from ...extensions.serving.conversations.buyer import ConversationEnded
from ...extensions.serving.conversations.converse import converse
from ...extensions.serving.conversations.usage import MeteredResponse
from ...extensions.serving.router.connections import ConnectionPool, WorkerConnection
from ...extensions.serving.router.latency import Latency, measure_latency
from ...extensions.serving.router.limits import (
    BUY_RETRY_INTERVAL_S,
    CACHED_WORKER_WAIT_S,
    CONCURRENT_PURCHASES_MAX,
    CONNECTION_WAIT_S,
    FAILED_WORKER_COOLDOWN_S,
    FIRST_TOKEN_TIMEOUT_S,
    NEXT_TOKEN_TIMEOUT_S,
    SETTLEMENT_GRACE_S,
    SPOT_CHECK_ONE_IN,
    STOP_RETRY_INTERVAL_S,
    WORKERS_TRIED_MAX,
)
from ...extensions.serving.router.output_limit import NO_LIMIT, OutputLimiter
from ...extensions.serving.router.pools import ModelConnections
from ...extensions.serving.router.providers import ModelProviders, conversation_request, tokens_per_s, with_date
from ...extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from ...protocol.contract.money import earned
from ...protocol.errors import CyxError, ExecutionFailed, LocalError, PromptError, RemoteError, TransientError
from ...protocol.inference import InferTask, max_billable_tokens
from ...protocol.limits.trade import IGNORED_S
from ...protocol.units import JobId, MicroCyx, NodeId, base58
from ...scheduler.buyer.auction.busy import NodesBusy
from ...scheduler.buyer.auction.sellers import Sellers
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.service import BuyerService
from ...scheduler.wire.supervision import plain_nursery, supervised
from ..refusals import Refused
from .market import Market
from .model_limits import capable_providers, fit_task
from .request import InferenceRequest

log = structlog.get_logger()
T = TypeVar("T")


@dataclass(slots=True)
class Router:
    """Assigns requests to workers, and holds the connections open in `nursery`.

    `budget` is the maximum price of one contract. If it is 0, a contract covers ten minutes of generation.
    """

    service: BuyerService
    market: Market
    nursery: trio.Nursery
    budget: MicroCyx = MicroCyx(0)  # noqa: RUF009 - an int
    charge: Callable[[MicroCyx], None] = lambda cost: None  # called with the cost of each spot check
    _pools: dict[bytes, ModelConnections] = field(default_factory=dict)  # by model
    _limiter: OutputLimiter = field(default_factory=OutputLimiter)

    async def answer(
        self, request: InferenceRequest, stream: ResponseStream, market: Market | None = None
    ) -> CompletedResponse:
        """Generate a response, passing its text to `stream` as it arrives, and return it.

        `market` adds the models of the request's key. Raises LocalError for a request that no worker could serve, and
        TransientError if all nodes are busy or WORKERS_TRIED_MAX attempts have failed.
        """
        providers = await (market or self.market).find(request.model, vectors=bool(request.task.dimensions))
        answer_from = partial(self._answer_from, request, stream, providers.sellers)
        if providers.hosted is None:
            return await answer_from(providers)
        async with stream.reserve(1):  # A key without a budget must not make a node load anything.
            pass
        async with plain_nursery() as nursery:
            nursery.start_soon(_raise_on_stop, stream.stop_requested)
            await self.market.hosts.prepare(providers.hosted, providers.sellers, stream.on_load_progress)
            nursery.cancel_scope.cancel()
        return await self.market.hosts.use(providers.hosted, providers.sellers, answer_from, stream.on_load_progress)

    async def _answer_from(
        self, request: InferenceRequest, stream: ResponseStream, sellers: Sellers, providers: ModelProviders
    ) -> CompletedResponse:
        providers = capable_providers(providers, request.task)
        task = await self._affordable_task(request.task, providers, stream)
        # Reserve the budget first, so that a request does not hold a connection while it waits for funds.
        async with stream.reserve(providers.cost(max_billable_tokens(task))):
            try:
                return await self._answer_with_failover(providers, task, stream, sellers)
            except LocalError as error:
                is_too_long = isinstance(error, PromptError) and error.is_too_long
                if not task.effort or error.field != "prompt" or is_too_long or stream.tokens:
                    raise
            # Many templates and servers know only some levels of effort, or none. Their refusal was free.
            stream.details.is_effort_ignored = True
            return await self._answer_with_failover(providers, structs.replace(task, effort=UNSET), stream, sellers)

    async def _affordable_task(self, task: InferTask, providers: ModelProviders, stream: ResponseStream) -> InferTask:
        """Fit a task to the context and the budgets, and note in `stream` if a budget has lowered its output limit."""
        has_own_limit = task.num_predict != NO_LIMIT
        task = providers.fitted(task)
        requested_tokens = task.num_predict
        if not has_own_limit:
            task = await self._limiter.limited(self.service, providers, task, stream.remaining_budget())
        task = fit_task(task, providers, self.budget, has_own_limit=has_own_limit)
        stream.details.budget_max_tokens = task.num_predict if task.num_predict < requested_tokens else 0
        return task

    async def _answer_with_failover(
        self, providers: ModelProviders, full_task: InferTask, stream: ResponseStream, sellers: Sellers
    ) -> CompletedResponse:
        """Try one worker after another until the response is complete. A hosted model may move among `sellers`."""
        attempts = 0
        failed_workers = set[NodeId]()
        cause = CyxError()
        while attempts < WORKERS_TRIED_MAX:
            task = stream.start_attempt(full_task)
            connection = await self._acquire(providers, task)
            if stream.stop_requested.is_set():
                self._release(providers, connection)
                raise TransientError("the client cancelled the request")
            if offer := providers.nodes.get(connection.worker):
                task = with_date(task) if offer.engine else task
                stream.details.fingerprint = f"fp_{sha256(offer.model + offer.backend).hexdigest()[:10]}"
                # Only an external server may reason without saying so.
                if (task.thinking or task.effort) and not offer.thinking and offer.kind != "server":
                    stream.details.is_effort_ignored = True
            fresh = connection.was_reserved and not connection.conversation.usage.number
            tokens_before = stream.tokens
            connection.charge = stream.charge
            try:
                answer, latency = await _run_on_worker(connection, task, stream)
                connection.bill()
            except LocalError:
                self._release(providers, connection)
                raise
            except (TransientError, RemoteError, ExecutionFailed) as error:
                log.warning("worker replaced", job=base58(connection.conversation.contract.job), cause=str(error))
                cause = error
                connection.close()
                # a reused connection may have ended through no fault of the worker
                blamed = fresh or stream.tokens > tokens_before
                if blamed or not isinstance(error, ConversationEnded):
                    attempts += 1
                    failed_workers.add(connection.worker)
                    connection.pool.close_idle(connection.worker)
                if blamed:
                    at_fault = isinstance(error, RemoteError)
                    self.service.avoid(connection.worker, IGNORED_S if at_fault else FAILED_WORKER_COOLDOWN_S)
                    connection.pool.affinity.forget(connection.worker)
                    sellers = replace(sellers, last=sellers.last | {connection.worker})
                if providers.hosted is not None and attempts < WORKERS_TRIED_MAX:
                    self.market.hosts.forget(providers.hosted)
                    providers = await self.market.hosts.prepare(providers.hosted, sellers)
            except BaseException:
                connection.close()
                raise
            else:
                slow = self.market.latencies.record(providers, connection.worker, latency)
                if slow and providers.sellers.first:  # others may be faster
                    connection.pool.affinity.forget(connection.worker)
                    connection.close()
                else:
                    connection.pool.affinity.record(task, connection.worker)
                    self._release(providers, connection)
                stream.finish(truncated=answer.outcome != "end")
                if not providers.dimensions:
                    self.market.token_estimator.record(providers.model, task, answer.prompt_tokens)
                if providers.hosted is None and self.service.party.randomness.bytes(1)[0] % SPOT_CHECK_ONE_IN == 0:
                    worker = connection.worker
                    self.nursery.start_soon(
                        supervised,
                        connection.conversation.contract.job,
                        self._spot_check,
                        providers,
                        worker,
                        task,
                        answer,
                    )
                response = _build_response(connection, answer, stream, self.market.usd_per_cyx)
                return replace(response, quantisation=providers.quantisation_on(connection.worker))
        workers_text = "1 worker has" if len(failed_workers) == 1 else f"{len(failed_workers)} workers have"
        raise TransientError(f"{workers_text} failed in {attempts} attempts; the last error: {cause}")

    async def _spot_check(
        self, providers: ModelProviders, worker: NodeId, task: InferTask, answer: MeteredResponse
    ) -> None:
        """Have a second worker verify that the model produced a response.

        If it disagrees, a third worker decides, and the outvoted worker is dropped. The gateway's owner pays for this.
        """
        try:
            reply = answer.reply()
        except LocalError:  # the response was stopped early, or has no token ids
            return
        pool = self._pool_of(providers)
        verdicts = dict[NodeId, str]()
        verifiers = providers.verifiers_of(worker, answer.prompt_tokens + answer.generated_tokens)
        replay_s = answer.generated_tokens / min(map(tokens_per_s, providers.nodes.values()))
        with trio.move_on_after(CONNECTION_WAIT_S + 2 * replay_s):
            while len(verdicts) < 2:
                if not (candidates := verifiers.difference(verdicts)):
                    return
                connection = pool.take(task, replace(providers.sellers, but=frozenset(pool.workers - candidates)))
                if connection is None and not verdicts:
                    return  # only a disputed response justifies buying a contract
                if connection is None:
                    self._buy(pool, conversation_request(providers, self.budget, task))
                    await pool.changed.wait()
                    continue
                connection.charge = self.charge
                try:
                    objection = await connection.conversation.judge(task, reply)
                    verdicts[connection.worker] = objection
                    connection.bill()
                except CyxError as error:
                    log.info("not scored", job=base58(connection.conversation.contract.job), cause=str(error))
                    # A worker that cannot verify this response can still generate others.
                    return self._release(providers, connection) if isinstance(error, LocalError) else connection.close()
                except BaseException:
                    connection.close()
                    raise
                self._release(providers, connection)
                if not objection and len(verdicts) == 1:
                    return
            first, second = verdicts
            outvoted = worker if verdicts[second] else first
            log.warning("worker left: it serves another model", worker=base58(outvoted), cause=verdicts[first])
            self.service.avoid(outvoted)
            pool.drop_worker(outvoted)

    def _release(self, providers: ModelProviders, connection: WorkerConnection) -> None:
        connection.release()
        self._pools[providers.model].notify()

    def _pool_of(self, providers: ModelProviders) -> ConnectionPool:
        return self._pools.setdefault(providers.model, ModelConnections()).of(providers.sellers)

    async def _acquire(self, providers: ModelProviders, task: InferTask) -> WorkerConnection:
        """Wait for a free connection and take it.

        A spare is bought while nodes have capacity. The first spare goes to a different node, so that a failover finds
        the model already loaded.
        """
        pool = self._pool_of(providers)
        request = conversation_request(providers, self.budget, task)
        if request.size.weighed_tokens < max_billable_tokens(task):
            fix = "request fewer tokens, or start the gateway with a higher --budget"
            raise LocalError("could cost more than the budget of one contract", field="max_tokens", fix=fix)
        with trio.move_on_after(CONNECTION_WAIT_S):
            pool.waiting += 1
            try:
                if not len(pool) + pool.awaited_purchases:
                    await self.market.refresh()
                connection = await self._return_to_cache(providers, task, request)
                while (connection := connection or self._pools[providers.model].take(task, providers)) is None:
                    with trio.move_on_at(pool.capacity_restored_at) as sold_out:
                        self._buy(pool, request)
                        await pool.changed.wait()
                    if sold_out.cancelled_caught:
                        continue
                    if isinstance(pool.failure, NodesBusy) and not len(pool):
                        raise NodesBusy(str(pool.failure), pool.failure.wait_s)
                    if pool.failure is not None and not len(pool) + pool.awaited_purchases:
                        await _wait_to_buy_again(pool, pool.failure)
            finally:
                pool.waiting -= 1
            if len(pool.workers) == 1 < len(providers.nodes) and not pool.no_other_workers:
                self._buy(pool, request, pool.workers)
            elif not pool.ready and len(pool) < providers.max_concurrency:
                self._buy(pool, request)
            return connection
        raise TransientError(f"all {len(pool)} workers have been busy for {CONNECTION_WAIT_S:.0f} s")

    async def _return_to_cache(
        self, providers: ModelProviders, task: InferTask, request: JobRequest
    ) -> WorkerConnection | None:
        """Take a connection to the worker that has a chat's earlier turns, and buy one if that worker has room."""
        pool = self._pool_of(providers)
        worker = pool.affinity.worker_for(task) if any(turn.role == "assistant" for turn in task.turns) else None
        # A buyer hears of other nodes only now and then, so a live worker may be missing from `providers`.
        if worker is None or not providers.sellers.admit(worker) or providers.nodes.keys() <= {worker}:
            return None
        sellers = replace(providers.sellers, only=frozenset({worker}))
        connection = pool.take(task, sellers)
        if connection is None and pool.count(worker) < providers.nodes.get(worker, providers.offer).at_once:
            self._buy(pool, request.with_terms(sellers=replace(providers.sellers, first=(worker,))))
            with trio.move_on_after(CACHED_WORKER_WAIT_S):
                while (connection := pool.take(task, sellers)) is None and pool.awaited_purchases:
                    await pool.changed.wait()
        return connection

    def _buy(self, pool: ConnectionPool, request: JobRequest, excluded: frozenset[NodeId] = frozenset()) -> None:
        """Start buying a connection, unless the pool is full or enough purchases are already in progress."""
        if (
            pool.awaited_purchases >= max(1, min(pool.waiting, CONCURRENT_PURCHASES_MAX))
            or len(pool) + pool.awaited_purchases >= pool.capacity
        ):
            return
        pool.buying += 1
        pool.buying_standbys += bool(excluded)
        pool.failure = None
        request = request.with_terms(sellers=replace(request.terms.sellers, but=excluded))
        self.nursery.start_soon(supervised, JobId(b""), self._hold, pool, request)

    async def _hold(self, pool: ConnectionPool, request: JobRequest) -> None:
        """Buy a contract, and hold it open until its connection is closed."""
        connection = None
        failure = CyxError("no contract could be opened")
        is_standby = bool(request.terms.sellers.but)
        try:
            async with converse(self.service, request, is_in_server=True, is_standby=is_standby) as conversation:
                with pool.add(conversation, is_standby=is_standby) as connection, connection.scope:
                    await trio.sleep_forever()
        except CyxError as error:
            if connection is None and (is_standby or not pool.waiting):  # No request depends on it.
                log.info("no spare worker", model=request.model, cause=str(error))
            else:
                log.warning("no inference session", model=request.model, cause=str(error))
            failure = error
        finally:
            if connection is None:
                pool.record_failure(failure, request.terms.sellers.but)
            else:
                connection.bill()


async def _wait_to_buy_again(pool: ConnectionPool, failure: CyxError) -> None:
    """Wait until a purchase for an empty pool is worth repeating, or raise the client's error if it is not."""
    if trio.current_time() <= pool.ended_at + SETTLEMENT_GRACE_S:
        await trio.sleep(BUY_RETRY_INTERVAL_S)  # the previous workers are about to become free
    elif not pool.buying_standbys:
        raise _purchase_error(failure)
    else:
        while pool.buying_standbys and not len(pool):  # Its auction may hold the funds that the purchase lacked.
            await pool.changed.wait()


def _purchase_error(failure: CyxError) -> CyxError:
    """Return the client's error for a failed purchase. A lack of funds is not reported as retryable."""
    if isinstance(failure, LocalError) and failure.field == "budget":
        return Refused(402, failure.message, field=failure.field, fix=failure.fix)
    return TransientError(f"no worker is available: {failure}")


async def _run_on_worker(
    connection: WorkerConnection, task: InferTask, stream: ResponseStream
) -> tuple[MeteredResponse, Latency]:
    """Run a task on one worker, and return its response and latency. Raises RemoteError if the worker stalls."""
    tokens_before = stream.tokens
    started_at = trio.current_time()
    first_token_at = list[float]()
    with trio.CancelScope(deadline=trio.current_time() + FIRST_TOKEN_TIMEOUT_S) as timeout:

        def on_output(take: Callable[[T], None], output: T) -> None:
            now = trio.current_time()
            timeout.deadline = now + NEXT_TOKEN_TIMEOUT_S
            if not first_token_at:
                first_token_at.append(now)
            stream.tokens = (
                tokens_before + connection.conversation.tokens if connection.conversation.tokens else stream.tokens + 1
            )
            stream.details.prompt_tokens, stream.details.cached_tokens = connection.conversation.input_counts
            stream.details.cpu_notice = connection.conversation.cpu_notice
            take(output)

        def on_status(_: str) -> None:
            timeout.deadline = max(timeout.deadline, trio.current_time() + NEXT_TOKEN_TIMEOUT_S)
            if first_token_at:
                stream.on_call_progress()

        async with plain_nursery() as nursery:
            nursery.start_soon(_forward_stop, connection, stream.stop_requested)
            answer = await connection.conversation.ask(
                task,
                partial(on_output, stream.take),
                stream.logprobs.extend,
                on_reasoning=partial(on_output, stream.take_reasoning),
                on_call=partial(on_output, stream.take_call),
                on_status=on_status,
            )
            nursery.cancel_scope.cancel()
        stream.details.prompt_tokens = answer.prompt_tokens
        stream.details.cached_tokens = min(connection.conversation.input_counts[1], answer.prompt_tokens)
        return answer, measure_latency(
            started_at, next(iter(first_token_at), None), trio.current_time(), answer.generated_tokens
        )
    raise RemoteError(
        f"the worker sent no token for {NEXT_TOKEN_TIMEOUT_S if first_token_at else FIRST_TOKEN_TIMEOUT_S:.0f} s",
        peer=connection.worker,
    )


async def _raise_on_stop(stop_requested: trio.Event) -> None:
    await stop_requested.wait()
    raise TransientError("the client cancelled the request")


async def _forward_stop(connection: WorkerConnection, stop_requested: trio.Event) -> None:
    """Tell the worker to stop once `stop_requested` is set.

    The message is repeated, because the worker ignores it until the prompt has arrived.
    """
    await stop_requested.wait()
    while True:
        with suppress(CyxError):  # the pending request notices an unreachable worker
            await connection.conversation.stop()
        await trio.sleep(STOP_RETRY_INTERVAL_S)


def _build_response(
    connection: WorkerConnection, answer: MeteredResponse, stream: ResponseStream, usd_per_cyx: float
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
        cost=MicroCyx(earned(contract.terms, units) - earned(contract.terms, units - answer.units)),
        job=contract.job,
        worker=contract.worker,
        calls=stream.calls,
        reasoning=stream.reasoning,
        reasoning_tokens=min(stream.reasoning_tokens, answer.generated_tokens),
        vectors=answer.vectors,
        usd_per_cyx=usd_per_cyx,
        logprobs=tuple(stream.logprobs),
        receipt=stream.receipt,
        signed=answer.signed,
        details=stream.details,
    )
