"""The connections for one model, in one pool per worker preference. Pools share connections where that is harmless."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from ....protocol.inference import InferTask
from ....protocol.units import NodeId
from ....scheduler.buyer.auction.sellers import Sellers
from .connections import ConnectionPool, WorkerConnection
from .providers import ModelProviders


@dataclass(slots=True)
class ModelConnections:
    """One model's pools, keyed by the allowed workers and by whether the fastest is preferred."""

    _by_choice: dict[tuple[frozenset[NodeId], bool], ConnectionPool] = field(default_factory=dict)

    def of(self, sellers: Sellers) -> ConnectionPool:
        """Return the pool for a worker preference, creating it if necessary."""
        return self._by_choice.setdefault((sellers.only, bool(sellers.first)), ConnectionPool())

    def take(self, task: InferTask, providers: ModelProviders) -> WorkerConnection | None:
        """Take a free connection to the preferred worker, or return None.

        Another pool's connection is used if it leads to that worker, or if every node that serves the model is already
        connected: a worker that reserves capacity for us may have no more to sell.
        """
        pool = self.of(providers.sellers)
        sellers = providers.sellers
        if (connection := pool.take(task, sellers)) is not None:
            return connection
        others = [candidate for candidate in self._by_choice.values() if candidate is not pool]
        if not providers.nodes.keys() <= pool.workers.union(*(candidate.workers for candidate in others)):
            if not sellers.only and not sellers.first:
                return None
            sellers = replace(sellers, only=frozenset(sellers.first[:1]) or sellers.only)
        for other in others:
            if (connection := other.take(task, sellers)) is not None:
                other.transfer(connection, pool)
                return connection
        return None

    def close(self) -> None:
        for pool in self._by_choice.values():
            pool.close()

    def notify(self) -> None:
        """Wake all tasks that wait for a connection."""
        for pool in self._by_choice.values():
            pool.notify()
