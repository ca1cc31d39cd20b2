"""Hands out connections in the order in which requests arrive, and buys a contract when none is free.

A purchase belongs to a pool and not to a request, so the first request in line takes its contract. While the pool has a
healthy worker, purchases exclude the failed ones, and may hold funds for a minute without a bid. When the pool loses
its last connection they are withdrawn, and the next purchase starts only after they have ended. A failover therefore
never competes with them for the buyer's funds.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace

import structlog
import trio

from ....protocol.errors import CyxError, LocalError, TransientError
from ....protocol.inference import InferTask, max_billable_tokens
from ....protocol.units import JobId, MicroCyx, NodeId
from ....scheduler.buyer.request import JobRequest
from ....scheduler.buyer.service import BuyerService
from ....scheduler.buyer.terms import JobTerms
from ....scheduler.wire.supervision import supervised
from ..conversations.busy import NodesBusy
from ..conversations.converse import converse
from .budget import Budget
from .connections import ConnectionPool, Purchase, WorkerConnection
from .exchange import unless_stopped
from .failover import FailedWorkers
from .limits import (
    BUY_RETRY_INTERVAL_S,
    CACHED_WORKER_WAIT_S,
    CONCURRENT_PURCHASES_MAX,
    CONNECTION_WAIT_S,
    SETTLEMENT_GRACE_S,
)
from .output_limit import within_units
from .pools import ModelConnections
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
    _pools: dict[bytes, ModelConnections] = field(default_factory=dict)  # by model

    def __post_init__(self) -> None:
        self.failures = FailedWorkers(self.service)

    def pool_of(self, providers: ModelProviders) -> ConnectionPool:
        return self._pools.setdefault(providers.model, ModelConnections()).of(providers.sellers)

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
                connection = None if pool.line else await self._return_to_cache(providers, task, request)
                connection = connection or await self._wait_in_line(providers, task, request, is_retry=is_retry)
        except BaseException:
            if connection is not None:
                self.release(providers, connection)
            raise
        if self.is_server:  # The first spare goes to another node, so that a failover finds the model loaded.
            if len(pool.workers) == 1 < len(providers.nodes) and not pool.no_other_workers:
                self.buy(pool, request, pool.workers)
            elif not pool.ready and len(pool) < providers.max_concurrency:
                self.buy(pool, request)
        return connection

    def release(self, providers: ModelProviders, connection: WorkerConnection) -> None:
        """Bill a connection's user, and pass it on."""
        connection.bill()
        connection.release()
        self._pools[providers.model].notify()

    def close(self) -> None:
        """Close all connections and withdraw all purchases. Their tasks in `nursery` end soon afterwards."""
        for pools in self._pools.values():
            pools.close()

    async def _wait_in_line(
        self, providers: ModelProviders, task: InferTask, request: JobRequest, *, is_retry: bool
    ) -> WorkerConnection:
        """Wait as long as the pool has connections, since each of them either answers or is given up."""
        pool = self.pool_of(providers)
        pools = self._pools[providers.model]
        arrived_at = trio.current_time()
        wait_s = math.inf if self.service.network.is_patient(self.terms) else CONNECTION_WAIT_S
        pool.line.insert(0 if is_retry else len(pool.line), request)
        try:
            while pool.line[0] is not request or (connection := pools.take(task, providers)) is None:
                deadline = math.inf if len(pool) else max(arrived_at, pool.ended_at) + wait_s
                if trio.current_time() >= deadline:
                    raise TransientError(f"no worker has been available for {wait_s:.0f} s")
                has_room = len(pool) + len(pool.purchases) < providers.max_concurrency
                # Unless the nodes are named, one auction looks for those that the buyer has not heard of.
                if not pool.ready and (has_room or not (providers.sellers.only or pool.purchases)):
                    self.buy(pool, pool.line[0])
                with trio.move_on_at(min(deadline, pool.capacity_restored_at)):
                    await pool.changed.wait()
                if pool.failure is not None and not len(pool):
                    await _raise_if_final(pool, pool.failure)
            return connection
        finally:
            pool.line = [other for other in pool.line if other is not request]
            pool.notify()

    async def _return_to_cache(
        self, providers: ModelProviders, task: InferTask, request: JobRequest
    ) -> WorkerConnection | None:
        """Take a connection to the worker that has a chat's earlier turns, and buy one if that worker has room."""
        pool = self.pool_of(providers)
        worker = pool.affinity.worker_for(task) if any(turn.role == "assistant" for turn in task.turns) else None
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
                    while (connection := pool.take(task, sellers)) is None and pool.purchases:
                        await pool.changed.wait()
            finally:
                pool.cache_waiters -= 1
        return connection

    def buy(self, pool: ConnectionPool, request: JobRequest, excluded: frozenset[NodeId] = frozenset()) -> None:
        """Start buying a connection, unless the pool is full, enough purchases run, or one is being withdrawn."""
        if (
            len(pool.purchases) >= max(1, min(len(pool.line) + pool.cache_waiters, CONCURRENT_PURCHASES_MAX))
            or len(pool) + len(pool.purchases) >= pool.capacity
            or any(purchase.withdrawn.is_set() for purchase in pool.purchases)
        ):
            return
        sellers = self.failures.ranked(request.terms.sellers)
        if pool.workers - sellers.last:
            excluded |= sellers.last - pool.workers
        purchase = Purchase(excluded)
        pool.purchases.append(purchase)
        pool.failure = None
        request = request.with_terms(sellers=replace(sellers, but=sellers.but | excluded))
        self.nursery.start_soon(supervised, JobId(b""), self._hold, pool, purchase, request)

    async def _hold(self, pool: ConnectionPool, purchase: Purchase, request: JobRequest) -> None:
        """Buy a contract, and hold it open until its connection is closed."""
        connection = None
        failure = CyxError("no contract could be opened")
        is_in_server = self.is_server or self.is_in_server
        contract = converse(self.service, request, is_in_server=is_in_server, withdrawn=purchase.withdrawn)
        try:
            async with contract as conversation:
                connection = WorkerConnection(conversation, pool, self.budget)
                pool.finish(purchase, connection)
                try:
                    with connection.scope:
                        await trio.sleep_forever()
                finally:
                    connection.close()
        except CyxError as error:
            if self.is_server and pool.line and not (len(pool) or purchase.withdrawn.is_set()):
                log.warning("no inference session", model=request.model, cause=str(error))
            else:  # No request depends on it, or its caller shows the error.
                log.info("no contract bought", model=request.model, cause=str(error))
            failure = error
        finally:
            if connection is None:
                pool.finish(purchase, failure)
            else:
                connection.bill()


async def _raise_if_final(pool: ConnectionPool, failure: CyxError) -> None:
    """Raise the error of an empty pool's purchase, unless another is running or a new one may succeed."""
    if isinstance(failure, NodesBusy):
        raise NodesBusy(str(failure), failure.wait_s)
    if pool.purchases:
        return
    if trio.current_time() <= pool.ended_at + SETTLEMENT_GRACE_S:
        await trio.sleep(BUY_RETRY_INTERVAL_S)  # The previous contract is about to free its worker and its funds.
    elif isinstance(failure, LocalError):
        raise PurchaseFailed(failure.message, field=failure.field, fix=failure.fix)
    else:
        raise TransientError(f"no worker is available: {failure}")
