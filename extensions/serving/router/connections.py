"""A pool of open inference contracts. Each is a connection to one worker and carries one request at a time.

A contract is bought when a request finds none free. It is reused until it has been idle for CONNECTION_IDLE_S, its
units are used up, or its worker fails.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.contract.money import earned
from ....protocol.errors import CyxError
from ....protocol.inference import InferTask
from ....protocol.limits.conversation import IDLE_RESERVATION_S
from ....protocol.units import MicroCyx, NodeId
from ....scheduler.buyer.auction.sellers import ANYBODY, Sellers
from ....scheduler.buyer.request import JobRequest
from ..conversations.buyer import Conversation
from .affinity import CacheAffinity
from .budget import Budget
from .limits import CONNECTION_IDLE_S, CONNECTIONS_MAX, SOLD_OUT_S
from .output_limit import within_units


@dataclass(slots=True, eq=False)
class WorkerConnection:
    """One open contract. The task that holds it open sleeps in `scope`, so cancelling `scope` closes it."""

    conversation: Conversation
    pool: ConnectionPool
    budget: Budget
    bought_for: Sellers = ANYBODY
    is_expensive: bool = False  # It was bought from named nodes, at a price that an open auction would not pay.
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    free: bool = False
    was_reserved: bool = True  # whether the worker still reserved capacity for us when the last request began
    charge: Callable[[MicroCyx], None] = lambda cost: None  # charges the current user for signed usage
    reserved: int = 0  # what the current request holds of `budget`
    _billed_units: int = 0

    @property
    def worker(self) -> NodeId:
        return self.conversation.contract.worker

    def serves(self, sellers: Sellers) -> bool:
        """Return whether a request may use the connection. An expensive one is only for the nodes that were named."""
        is_named = bool(sellers.only) and sellers.only <= self.bought_for.only
        return sellers.admit(self.worker) and (is_named or not self.is_expensive)

    def take(self) -> None:
        """Mark the connection as busy, and suspend its idle timeout."""
        self.was_reserved = self.scope.deadline - trio.current_time() > CONNECTION_IDLE_S - IDLE_RESERVATION_S
        self.free = False
        self.scope.deadline = math.inf

    def bill(self) -> None:
        """Charge the last user for unbilled usage.

        An interrupted response is only signed for when the connection closes.
        """
        cost = self.price(self.conversation.usage.units) - self.price(self._billed_units)
        self._billed_units = self.conversation.usage.units
        self.budget.settle(self.reserved, cost)
        self.reserved = 0
        if cost:
            self.charge(MicroCyx(cost))

    async def reserve(self, task: InferTask, *, may_shorten: bool) -> InferTask:
        """Reserve the price of a task's longest response, and return the task, shortened to fit if that is allowed."""
        usage = self.conversation.usage
        terms = self.conversation.contract.terms
        task = within_units(task, usage.units_left) if may_shorten else task
        tasks = task, within_units(task, 0) if may_shorten else task
        most, least = (self.price(usage.units + usage.max_units(each)) - self.price(usage.units) for each in tasks)
        self.reserved = await self.budget.reserve(most, least)
        return task if self.reserved == most else within_units(task, self.reserved * terms.units // terms.price)

    def price(self, units: int) -> int:
        """Return the price of `units` billable tokens in micro-CYX."""
        return earned(self.conversation.contract.terms, units)

    def release(self) -> None:
        """Bill the last user, make the connection available again, and restart its idle timeout."""
        self.bill()
        self.free = True
        self.scope.deadline = trio.current_time() + CONNECTION_IDLE_S
        self.pool.notify()

    def close(self) -> None:
        """Close the connection. The tokens received so far are paid for."""
        self.free = False
        self.scope.cancel()
        self.pool.remove(self)


@dataclass(slots=True, eq=False)
class Purchase:
    """A running auction among `sellers`. Its contract goes to the first request in line that admits its worker."""

    sellers: Sellers
    excluded: frozenset[NodeId] = frozenset()
    withdrawn: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True, eq=False)
class Waiter:
    """A request in line, with the contract that it needs. `failure` is set when it has no worker and none is sold."""

    request: JobRequest
    failure: CyxError | None = None

    @property
    def sellers(self) -> Sellers:
        return self.request.terms.sellers


@dataclass(slots=True)
class ConnectionPool:
    """The connections for one model, and the requests that wait for them, each with its own sellers.

    Purchases are counted, fail and sell out separately for each set of nodes to which requests are limited.
    """

    cache_waiters: int = 0  # requests that wait outside the line, for the worker that has their earlier turns
    line: list[Waiter] = field(default_factory=list)  # in order of arrival
    purchases: list[Purchase] = field(default_factory=list)
    no_other_workers: bool = False  # only the workers already in the pool will sell a contract
    changed: trio.Event = field(default_factory=trio.Event)
    affinity: CacheAffinity = field(default_factory=CacheAffinity)
    _open: list[WorkerConnection] = field(default_factory=list)
    _is_closed: bool = False
    _ended_at: BoundedDict[NodeId, float] = field(default_factory=lambda: BoundedDict(CONNECTIONS_MAX))
    _sold_out_until: dict[frozenset[NodeId], float] = field(default_factory=dict)

    def open_to(self, sellers: Sellers) -> list[WorkerConnection]:
        return [connection for connection in self._open if connection.serves(sellers)]

    def workers(self, sellers: Sellers) -> frozenset[NodeId]:
        return frozenset(connection.worker for connection in self.open_to(sellers))

    def waiters(self, sellers: Sellers) -> list[Waiter]:
        return [waiter for waiter in self.line if waiter.sellers.only == sellers.only]

    def purchases_among(self, sellers: Sellers) -> list[Purchase]:
        return [purchase for purchase in self.purchases if purchase.sellers.only == sellers.only]

    def size(self, sellers: Sellers) -> int:
        """Return the number of connections that are open or being bought."""
        return len(self.open_to(sellers)) + len(self.purchases_among(sellers))

    def has_free(self, sellers: Sellers) -> bool:
        return any(connection.free for connection in self.open_to(sellers))

    def ended_at(self, sellers: Sellers) -> float:
        """Return when a connection to one of the sellers last closed."""
        return max((time for worker, time in self._ended_at.items() if sellers.admit(worker)), default=-math.inf)

    def sold_out_until(self, sellers: Sellers) -> float | None:
        """Return when the pool may grow again after a failed purchase, if it may not now. `changed` is not set then."""
        until = self._sold_out_until.get(sellers.only, -math.inf)
        return until if trio.current_time() < until else None

    def count(self, worker: NodeId) -> int:
        """Return the number of connections to one worker."""
        return sum(connection.worker == worker for connection in self._open)

    def take(self, task: InferTask, sellers: Sellers, ahead: Sequence[Waiter] = ()) -> WorkerConnection | None:
        """Take a free connection whose contract covers the task's longest possible response, or return None.

        A worker that has just processed the start of the dialogue is preferred for its prefix cache. Ties go to the
        order in `sellers`, then to the lowest price. Candidates with too few units left are closed. A worker that
        one of the requests `ahead` admits is left to that request.
        """
        cached_worker = self.affinity.worker_for(task, sellers)
        free = [
            candidate
            for candidate in self.open_to(sellers)
            if candidate.free and not any(candidate.serves(waiter.sellers) for waiter in ahead)
        ]
        for connection in sorted(
            free,
            key=lambda candidate: (
                candidate.worker != cached_worker,
                sellers.turn(candidate.worker),
                candidate.price(1_000),
            ),
        ):
            if connection.conversation.usage.covers(task):
                connection.take()
                return connection
            connection.close()
        return None

    def finish(self, purchase: Purchase, result: WorkerConnection | CyxError) -> None:
        """Record the end of a purchase. A failure means that the model is sold out, or has no other worker."""
        self.purchases.remove(purchase)
        if isinstance(result, WorkerConnection):
            self._open.append(result)
            result.release()
            if self._is_closed:
                result.close()
        elif purchase.withdrawn.is_set():
            pass
        elif not purchase.excluded.isdisjoint(self.workers(purchase.sellers)):
            self.no_other_workers = True
        else:
            self._sold_out_until[purchase.sellers.only] = trio.current_time() + SOLD_OUT_S
            for waiter in self.waiters(purchase.sellers):
                waiter.failure = None if self.open_to(waiter.sellers) else result
        self.notify()

    def remove(self, connection: WorkerConnection) -> None:
        """Remove a connection, and withdraw the purchases that were to add to it if it was their last one."""
        if connection not in self._open:
            return
        self._open.remove(connection)
        self.no_other_workers = False
        self._ended_at[connection.worker] = trio.current_time()
        self._sold_out_until.clear()
        for purchase in self.purchases:
            if connection.serves(purchase.sellers) and not self.open_to(purchase.sellers):
                purchase.withdrawn.set()
        self.notify()

    def close(self) -> None:
        """Close all connections, and end all purchases."""
        self._is_closed = True
        for purchase in self.purchases:
            purchase.withdrawn.set()
        for connection in tuple(self._open):
            connection.close()

    def drop_worker(self, worker: NodeId) -> None:
        """Close all connections to `worker`, including those with a response in progress."""
        self.affinity.forget(worker)
        for connection in [candidate for candidate in self._open if candidate.worker == worker]:
            connection.close()

    def close_idle(self, worker: NodeId) -> None:
        """Close the free connections to `worker`. A pause, a training or a crash ends all its contracts together."""
        for connection in tuple(self._open):
            if connection.free and connection.worker == worker:
                connection.close()

    def notify(self) -> None:
        """Wake all tasks that wait for a connection."""
        self.changed.set()
        self.changed = trio.Event()
