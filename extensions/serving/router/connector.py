"""Hands out connections in the order in which requests arrive, and buys a contract when none is free.

A purchase belongs to a pool and not to a request, so the first request in line that admits its worker takes its
contract. While the pool has a healthy worker, purchases exclude the failed ones, and may hold funds for a minute
without a bid. When the pool loses its last connection they are withdrawn, and the next purchase starts only after they
have ended. A failover therefore never competes with them for the buyer's funds.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace

import structlog
import trio

from ....protocol.errors import CyxError, LocalError, TransientError
from ....protocol.inference import InferTask, max_billable_tokens
from ....protocol.units import JobId, MicroCyx, NodeId
from ....scheduler.buyer.auction.sellers import ANYBODY
from ....scheduler.buyer.request import JobRequest
from ....scheduler.buyer.service import BuyerService
from ....scheduler.buyer.terms import JobTerms
from ....scheduler.wire.supervision import supervised
from ..conversations.busy import NodesBusy
from ..conversations.converse import converse
from .affinity import choice_of
from .budget import Budget
from .connections import ConnectionPool, Purchase, Waiter, WorkerConnection
from .exchange import unless_stopped
from .failover import FailedWorkers
from .limits import (
    BUY_RETRY_INTERVAL_S,
    CACHED_WORKER_WAIT_S,
    CONCURRENT_PURCHASES_MAX,
    CONNECTION_WAIT_S,
    CONNECTIONS_MAX,
    SETTLEMENT_GRACE_S,
)
from .output_limit import within_units
from .providers import ModelProviders, conversation_request

log = structlog.get_logger()


class PurchaseFailed(LocalError):
    """No contract could be bought, although the request is valid. For a lack of funds, the field is "budget"."""


@dataclass(slots=True)
class Connector:
    """Holds one buyer's contracts open in `nursery`.

    `terms` go into each purchase. Their budget is the maximum price of one contract; without it, a contract covers ten
    minutes of generation. A server buys spare contracts, so that a failover or another request need not wait.
    """

    service: BuyerService
    nursery: trio.Nursery
    terms: JobTerms = field(default_factory=JobTerms)
    budget: Budget = field(default_factory=Budget)  # for all contracts together
    is_server: bool = False
    is_in_server: bool = False  # It runs in a server's process, which `job cancel` must not interrupt.
    failures: FailedWorkers = field(init=False)
    _pools: dict[bytes, ConnectionPool] = field(default_factory=dict)  # by model

    def __post_init__(self) -> None:
        self.failures = FailedWorkers(self.service)

    def pool_of(self, providers: ModelProviders) -> ConnectionPool:
        return self._pools.setdefault(providers.model, ConnectionPool())

    def request_for(self, providers: ModelProviders, task: InferTask) -> JobRequest:
        """Return the request for a contract that covers tasks like `task`, as far as the budgets allow."""
        limit = min(self.terms.budget or math.inf, max(1, self.budget.left))
        request = conversation_request(providers, MicroCyx(0 if limit == math.inf else int(limit)), task)
        return replace(request, terms=replace(self.terms, budget=request.terms.budget, sellers=providers.sellers))

    async def acquire(
        self,
        providers: ModelProviders,
        task: InferTask,
        stop_requested: trio.Event,
        *,
        may_shorten: bool,
        is_retry: bool,
    ) -> WorkerConnection:
        """Wait for a free connection that covers `task`, and take it. A retry goes to the front of the line.

        With `may_shorten`, half of what the budget can buy is enough, or else each request would need a new contract.
        """
        pool = self.pool_of(providers)
        request = self.request_for(providers, task)
        if may_shorten:
            task = within_units(task, request.size.weighed_tokens // 2)
        if request.size.weighed_tokens < max_billable_tokens(task):  # An open contract may be cheaper than a new one.
            if (connection := pool.take(task, providers.sellers)) is None:
                raise self.budget.exhausted()
            return connection
        connection = None
        try:
            async with unless_stopped(stop_requested):
                if not pool.line and (connection := await self._return_to_cache(providers, task, request)) is None:
                    await self._buy_for_preference(providers, request)
                connection = connection or await self._wait_in_line(providers, task, request, is_retry=is_retry)
        except BaseException:
            if connection is not None:
                connection.release()
            raise
        if self.is_server:  # The first spare goes to another node, so that a failover finds the model loaded.
            workers = pool.workers(providers.sellers)
            has_room = len(pool.open_to(providers.sellers)) < providers.max_concurrency
            if len(workers) == 1 < len(providers.nodes) and not pool.no_other_workers:
                self.buy(pool, request, workers)
            elif has_room and not pool.has_free(providers.sellers):
                self.buy(pool, request)
        return connection

    def close(self) -> None:
        """Close all connections and withdraw all purchases. Their tasks in `nursery` end soon afterwards."""
        for pool in self._pools.values():
            pool.close()

    async def _wait_in_line(
        self, providers: ModelProviders, task: InferTask, request: JobRequest, *, is_retry: bool
    ) -> WorkerConnection:
        """Wait as long as the sellers have connections, since each of them either answers or is given up."""
        pool = self.pool_of(providers)
        sellers = providers.sellers
        arrived_at = trio.current_time()
        wait_s = math.inf if self.service.network.is_patient(self.terms) else CONNECTION_WAIT_S
        waiter = Waiter(request)
        pool.line.insert(0 if is_retry else len(pool.line), waiter)
        try:
            while (connection := pool.take(task, sellers, pool.line[: pool.line.index(waiter)])) is None:
                deadline = math.inf if pool.open_to(sellers) else max(arrived_at, pool.ended_at(sellers)) + wait_s
                if trio.current_time() >= deadline:
                    raise TransientError(f"no worker has been available for {wait_s:.0f} s")
                has_room = pool.size(sellers) < providers.max_concurrency
                # Unless the nodes are named, one auction looks for those that the buyer has not heard of.
                if not pool.has_free(sellers) and (has_room or not (sellers.only or pool.purchases_among(sellers))):
                    self.buy(pool, pool.waiters(sellers)[0].request)
                waiter.failure = None
                with trio.move_on_at(min(deadline, pool.sold_out_until(sellers) or math.inf)):
                    await pool.changed.wait()
                await _raise_if_final(pool, waiter)
            return connection
        finally:
            pool.line.remove(waiter)
            pool.notify()

    async def _buy_for_preference(self, providers: ModelProviders, request: JobRequest) -> None:
        """Wait briefly for a better worker, if all open contracts were bought for other preferences."""
        pool = self.pool_of(providers)
        sellers = providers.sellers
        choices = {choice_of(connection.bought_for) for connection in pool.open_to(sellers)}
        has_best = pool.workers(sellers).issuperset(sellers.first[:1] or providers.nodes)
        if choices and choice_of(sellers) not in choices and not has_best:
            purchase = self.buy(pool, request)
            with trio.move_on_after(CACHED_WORKER_WAIT_S):
                while purchase in pool.purchases:
                    await pool.changed.wait()

    async def _return_to_cache(
        self, providers: ModelProviders, task: InferTask, request: JobRequest
    ) -> WorkerConnection | None:
        """Take a connection to the worker that has a chat's earlier turns, and buy one if that worker has room."""
        pool = self.pool_of(providers)
        is_later_turn = any(turn.role == "assistant" for turn in task.turns)
        worker = pool.affinity.worker_for(task, providers.sellers) if is_later_turn else None
        # A buyer hears of other nodes only now and then, so a live worker may be missing from `providers`.
        if worker is None or not providers.sellers.admit(worker) or providers.nodes.keys() <= {worker}:
            return None
        sellers = replace(providers.sellers, only=frozenset({worker}))
        connection = pool.take(task, sellers)
        if connection is None and pool.count(worker) < providers.nodes.get(worker, providers.offer).at_once:
            pool.cache_waiters += 1
            try:
                self.buy(pool, request.with_terms(sellers=replace(providers.sellers, first=(worker,))))
                with trio.move_on_after(CACHED_WORKER_WAIT_S):
                    while (connection := pool.take(task, sellers)) is None and pool.purchases_among(providers.sellers):
                        await pool.changed.wait()
            finally:
                pool.cache_waiters -= 1
        return connection

    def buy(
        self, pool: ConnectionPool, request: JobRequest, excluded: frozenset[NodeId] = frozenset()
    ) -> Purchase | None:
        """Start buying a connection, unless the pool is full, enough purchases run, or one is being withdrawn."""
        sellers = request.terms.sellers
        wanted_count = max(1, min(len(pool.waiters(sellers)) + pool.cache_waiters, CONCURRENT_PURCHASES_MAX))
        if (
            len(pool.purchases_among(sellers)) >= wanted_count
            or pool.size(sellers) >= (1 if pool.sold_out_until(sellers) else CONNECTIONS_MAX)
            or any(purchase.withdrawn.is_set() for purchase in pool.purchases)
        ):
            return None
        ranked = self.failures.ranked(sellers)
        if pool.workers(sellers) - ranked.last:
            excluded |= ranked.last - pool.workers(sellers)
        purchase = Purchase(sellers, excluded)
        pool.purchases.append(purchase)
        request = request.with_terms(sellers=replace(ranked, but=ranked.but | excluded))
        self.nursery.start_soon(supervised, JobId(b""), self._hold, pool, purchase, request)
        return purchase

    async def _hold(self, pool: ConnectionPool, purchase: Purchase, request: JobRequest) -> None:
        """Buy a contract, and hold it open until its connection is closed."""
        connection = None
        failure = CyxError("no contract could be opened")
        is_in_server = self.is_server or self.is_in_server
        contract = converse(self.service, request, is_in_server=is_in_server, withdrawn=purchase.withdrawn)
        try:
            async with contract as conversation:
                price = conversation.contract.terms.price
                is_expensive = bool(purchase.sellers.only) and price > self._open_price_limit(request)
                connection = WorkerConnection(conversation, pool, self.budget, purchase.sellers, is_expensive)
                pool.finish(purchase, connection)
                try:
                    with connection.scope:
                        await trio.sleep_forever()
                finally:
                    connection.close()
        except CyxError as error:
            is_needed = pool.waiters(purchase.sellers) and not pool.open_to(purchase.sellers)
            if self.is_server and is_needed and not purchase.withdrawn.is_set():
                log.warning("no inference session", model=request.model, cause=str(error))
            else:  # No request depends on it, or its caller shows the error.
                log.info("no contract bought", model=request.model, cause=str(error))
            failure = error
        finally:
            if connection is None:
                pool.finish(purchase, failure)
            else:
                connection.bill()

    def _open_price_limit(self, request: JobRequest) -> int:
        """Return the price limit that a request would have without a budget and without named nodes."""
        return self.service.quoted(request.with_terms(sellers=ANYBODY, budget=0)).price_limit


async def _raise_if_final(pool: ConnectionPool, waiter: Waiter) -> None:
    """Raise the error of a request without any worker, unless another purchase is running or a new one may succeed."""
    if (failure := waiter.failure) is None or pool.open_to(waiter.sellers):
        return
    if isinstance(failure, NodesBusy):
        raise NodesBusy(str(failure), failure.wait_s)
    if pool.purchases_among(waiter.sellers):
        return
    if trio.current_time() <= pool.ended_at(waiter.sellers) + SETTLEMENT_GRACE_S:
        await trio.sleep(BUY_RETRY_INTERVAL_S)  # The previous contract is about to free its worker and its funds.
    elif isinstance(failure, LocalError):
        raise PurchaseFailed(failure.message, field=failure.field, fix=failure.fix)
    else:
        raise TransientError(f"no worker is available: {failure}")
