"""A pool of open inference contracts. Each is a connection to one worker and carries one request at a time.

A contract is bought when a request finds none free. It is reused until it has been idle for CONNECTION_IDLE_S, its
units are used up, or its worker fails.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import trio

from ....protocol.contract.money import earned
from ....protocol.errors import CyxError
from ....protocol.inference import InferTask
from ....protocol.limits.conversation import IDLE_RESERVATION_S
from ....protocol.units import MicroCyx, NodeId
from ....scheduler.buyer.auction.sellers import ANYBODY, Sellers
from ..conversations.buyer import Conversation
from .affinity import CacheAffinity
from .limits import CONNECTION_IDLE_S, CONNECTIONS_MAX, SOLD_OUT_S


@dataclass(slots=True, eq=False)
class WorkerConnection:
    """One open contract. The task that holds it open sleeps in `scope`, so cancelling `scope` closes it."""

    conversation: Conversation
    pool: ConnectionPool
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    free: bool = False
    was_reserved: bool = True  # whether the worker still reserved capacity for us when the last request began
    charge: Callable[[MicroCyx], None] = lambda cost: None  # charges the current user for signed usage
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
        self.charge(MicroCyx(cost))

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


@dataclass(slots=True)
class ConnectionPool:
    """The connections for one model and one worker preference. `failure` is the error of the last purchase."""

    waiting: int = 0  # requests waiting for a connection
    buying: int = 0  # purchases in progress
    buying_standbys: int = 0  # those of them that exclude the pool's workers
    failure: CyxError | None = None
    no_other_workers: bool = False  # only the workers already in the pool will sell a contract
    ended_at: float = -math.inf  # when a connection last closed
    changed: trio.Event = field(default_factory=trio.Event)
    affinity: CacheAffinity = field(default_factory=CacheAffinity)
    _open: list[WorkerConnection] = field(default_factory=list)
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
    def awaited_purchases(self) -> int:
        """The purchases that a request can wait for. With no worker left, it does not wait for a standby."""
        return self.buying if self._open else self.buying - self.buying_standbys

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

    @contextmanager
    def add(self, conversation: Conversation, *, is_standby: bool = False) -> Iterator[WorkerConnection]:
        """Add a newly bought contract to the pool while the context is open."""
        connection = WorkerConnection(conversation, self)
        self._open.append(connection)
        connection.release()
        self.buying -= 1
        self.buying_standbys -= is_standby
        self.failure = None
        self.notify()
        try:
            yield connection
        finally:
            connection.pool._end(connection)

    def _end(self, connection: WorkerConnection) -> None:
        self._open.remove(connection)
        self.no_other_workers = False
        self.failure = None
        self.ended_at = trio.current_time()
        self._sold_out_until = -math.inf
        self.notify()

    def transfer(self, connection: WorkerConnection, other: ConnectionPool) -> None:
        """Move a connection to the pool `other`."""
        self._open.remove(connection)
        other._open.append(connection)
        connection.pool = other

    def drop_worker(self, worker: NodeId) -> None:
        """Close all connections to `worker`, including those with a response in progress."""
        self.affinity.forget(worker)
        for connection in [candidate for candidate in self._open if candidate.worker == worker]:
            connection.close()

    def close_idle(self, worker: NodeId) -> None:
        """Close the free connections to `worker`. A pause, a training or a crash ends all its contracts together."""
        for connection in self._open:
            if connection.free and connection.worker == worker:
                connection.close()

    def record_failure(self, error: CyxError, excluded: frozenset[NodeId] = frozenset()) -> None:
        """Record a failed purchase.

        If the purchase excluded some workers, it only shows that there is no other worker. Otherwise the model counts
        as sold out.
        """
        self.buying -= 1
        self.buying_standbys -= bool(excluded)
        self.no_other_workers = self.no_other_workers or bool(excluded)
        if not excluded:
            self.failure = error
            self._sold_out_size = max(1, len(self._open))
            self._sold_out_until = trio.current_time() + SOLD_OUT_S
        self.notify()

    def notify(self) -> None:
        """Wake all tasks that wait for a connection."""
        self.changed.set()
        self.changed = trio.Event()
