"""All connections for one model. Those for different choices of worker are kept apart, and lent where harmless."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from ...client.asking import ModelProviders
from ...protocol.inference import InferTask
from ...protocol.units import NodeId
from ...scheduler.buyer.auction.sellers import Sellers
from .connections import ConnectionPool, WorkerConnection


@dataclass(slots=True)
class ModelConnections:
    """By who may answer, and whether that is to be the fastest."""

    _by_choice: dict[tuple[frozenset[NodeId], bool], ConnectionPool] = field(default_factory=dict)

    def of(self, sellers: Sellers) -> ConnectionPool:
        """For this choice."""
        return self._by_choice.setdefault((sellers.only, bool(sellers.first)), ConnectionPool())

    def take(self, task: InferTask, served: ModelProviders) -> WorkerConnection | None:
        """A free connection to the chosen worker. One of another choice will do if it leads to the same worker,
        or if every node that serves the model has a connection: who keeps a place for us may have no other to sell."""
        pool = self.of(served.sellers)
        sellers = served.sellers
        if (connection := pool.take(task, sellers)) is not None:
            return connection
        others = [one for one in self._by_choice.values() if one is not pool]
        if not served.nodes.keys() <= pool.workers.union(*(one.workers for one in others)):
            if not sellers.only and not sellers.first:
                return None
            sellers = replace(sellers, only=frozenset(sellers.first[:1]) or sellers.only)
        for other in others:
            if (connection := other.take(task, sellers)) is not None:
                other.lend(connection, pool)
                return connection
        return None

    def tell(self) -> None:
        """Wake all who wait for a connection."""
        for pool in self._by_choice.values():
            pool.tell()
