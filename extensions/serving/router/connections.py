"""A pool of open inference contracts. Each is a connection to one worker and carries one request at a time.

A contract is bought when a request finds none free. It is reused until it has been idle for CONNECTION_IDLE_S, its
units are used up, or its worker fails.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field

import trio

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
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    free: bool = False
    was_reserved: bool = True  # whether the worker still reserved capacity for us when the last request began
    charge: Callable[[MicroCyx], None] = lambda cost: None  # charges the current user for signed usage
    reserved: int = 0  # what the current request holds of `budget`
    _billed_units: int = 0

    @property
    def worker(self) -> NodeId:
        return self.conversation.contract.worker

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
        """Make the connection available again, and restart its idle timeout."""
        self.free = True
        self.scope.deadline = trio.current_time() + CONNECTION_IDLE_S

    def close(self) -> None:
        """Close the connection. The tokens received so far are paid for."""
        self.free = False
        self.scope.cancel()
        self.pool.remove(self)


@dataclass(slots=True, eq=False)
class Purchase:
    """A running auction. Its contract goes to whichever request is first in line."""

    excluded: frozenset[NodeId]
    withdrawn: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class ConnectionPool:
    """The connections for one model and one worker preference. `failure` is the error of the last purchase."""

    cache_waiters: int = 0  # requests that wait outside the line, for the worker that has their earlier turns
    line: list[JobRequest] = field(default_factory=list)  # the contract that each request needs, in order of arrival
    purchases: list[Purchase] = field(default_factory=list)
    failure: CyxError | None = None
    no_other_workers: bool = False  # only the workers already in the pool will sell a contract
    ended_at: float = -math.inf  # when a connection last closed, or moved to another pool
    changed: trio.Event = field(default_factory=trio.Event)
    affinity: CacheAffinity = field(default_factory=CacheAffinity)
    _open: list[WorkerConnection] = field(default_factory=list)
    _is_closed: bool = False
    _sold_out_size: int = 0  # the pool's size when a purchase last failed
    _sold_out_until: float = -math.inf

    @property
    def capacity(self) -> int:
        """The pool's size limit, which is lowered for SOLD_OUT_S after a failed purchase."""
        return self._sold_out_size if trio.current_time() < self._sold_out_until else CONNECTIONS_MAX

    @property
    def capacity_restored_at(self) -> float:
        """When the lowered size limit ends, or infinity if it is not lowered. `changed` is not set at that time."""
        return self._sold_out_until if trio.current_time() < self._sold_out_until else math.inf

    def __len__(self) -> int:
        return len(self._open)

    @property
    def workers(self) -> frozenset[NodeId]:
        return frozenset(connection.worker for connection in self._open)

    def count(self, worker: NodeId) -> int:
        """Return the number of connections to one worker."""
        return sum(connection.worker == worker for connection in self._open)

    @property
    def ready(self) -> bool:
        """Whether any connection is free."""
        return any(connection.free for connection in self._open)

    def take(self, task: InferTask, sellers: Sellers = ANYBODY) -> WorkerConnection | None:
        """Take a free connection whose contract covers the task's longest possible response, or return None.

        A worker that has just processed the start of the dialogue is preferred for its prefix cache. Ties go to the
        order in `sellers`, then to the lowest price. Candidates with too few units left are closed.
        """
        cached_worker = self.affinity.worker_for(task)
        free = [candidate for candidate in self._open if candidate.free and sellers.admit(candidate.worker)]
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
            self.failure = None
            result.release()
            if self._is_closed:
                result.close()
        elif purchase.withdrawn.is_set():
            pass
        elif not purchase.excluded.isdisjoint(self.workers):
            self.no_other_workers = True
        else:
            self.failure = result
            self._sold_out_size = max(1, len(self._open))
            self._sold_out_until = trio.current_time() + SOLD_OUT_S
        self.notify()

    def remove(self, connection: WorkerConnection) -> None:
        """Remove a connection. With the last one, the purchases that were to add to it are withdrawn too."""
        if connection not in self._open:
            return
        self._open.remove(connection)
        self.no_other_workers = False
        self.failure = None
        self.ended_at = trio.current_time()
        self._sold_out_until = -math.inf
        if not self._open:
            self._withdraw_purchases()
        self.notify()

    def close(self) -> None:
        """Close all connections, and end all purchases."""
        self._is_closed = True
        self._withdraw_purchases()
        for connection in tuple(self._open):
            connection.close()

    def _withdraw_purchases(self) -> None:
        for purchase in self.purchases:
            purchase.withdrawn.set()

    def transfer(self, connection: WorkerConnection, other: ConnectionPool) -> None:
        """Move a connection to the pool `other`."""
        self._open.remove(connection)
        self.ended_at = trio.current_time()
        other._open.append(connection)
        connection.pool = other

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
