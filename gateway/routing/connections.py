"""Open contracts for one model. Each is a connection to one worker, and carries one prompt at a time.

One is bought when a prompt finds none free, and is kept for the next ones until it has been idle for
CONNECTION_IDLE_S, its units are used up, or its worker fails.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import takewhile

import trio

from ...protocol.contract.money import earned
from ...protocol.errors import CyxError
from ...protocol.inference import InferTask, Turn
from ...protocol.limits.conversation import PLACE_HELD_S
from ...protocol.units import MicroCyx, NodeId
from ...scheduler.buyer.auction.sellers import ANYBODY, Sellers
from ...scheduler.buyer.conversation import Conversation
from ..limits import CONNECTION_IDLE_S, CONNECTIONS_MAX, SOLD_OUT_S


@dataclass(slots=True, eq=False)
class WorkerConnection:
    """One contract. Who holds it sleeps in `scope`, which ends when the connection is to be closed."""

    talk: Conversation
    pool: ConnectionPool  # to which it belongs
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    free: bool = False
    held: bool = True  # its worker has kept a place for us, until the last prompt at least
    read: tuple[Turn, ...] = ()  # what its worker has read last
    charge: Callable[[MicroCyx], None] = lambda cost: None  # told what is signed for, by whoever has it
    _charged: int = 0  # Units

    @property
    def worker(self) -> NodeId:
        return self.talk.contract.worker

    def take(self, dialogue: tuple[Turn, ...]) -> None:
        """A prompt has it now."""
        self.read = dialogue
        self.held = self.scope.deadline - trio.current_time() > CONNECTION_IDLE_S - PLACE_HELD_S
        self.free = False
        self.scope.deadline = math.inf

    def bill(self) -> None:
        """Charge whoever had it last. An answer that was broken off is signed for when the connection is closed."""
        cost = self.price(self.talk.usage.units) - self.price(self._charged)
        self._charged = self.talk.usage.units
        self.charge(MicroCyx(cost))

    def price(self, units: int) -> int:
        """Micro-CYX for weighed tokens."""
        return earned(self.talk.contract.terms, units)

    def put_back(self) -> None:
        """The next prompt may come."""
        self.free, self.scope.deadline = True, trio.current_time() + CONNECTION_IDLE_S

    def hang_up(self) -> None:
        """Take no further prompt; what came is paid for."""
        self.free = False
        self.scope.cancel()


@dataclass(slots=True)
class ConnectionPool:
    """Of one model, for one choice of who answers. `failure` says why the last one could not be bought."""

    waiting: int = 0  # prompts that have none
    buying: int = 0  # that are on their way
    failure: CyxError | None = None
    alone: bool = False  # nobody sells us one but those who have sold us some
    ended_at: float = -math.inf  # when the last one ended
    changed: trio.Event = field(default_factory=trio.Event)
    _open: list[WorkerConnection] = field(default_factory=list)
    _sold: int = 0  # as many as there were when nobody sold us another one
    _sold_out_until: float = -math.inf

    @property
    def most(self) -> int:
        """As many as the network sells us now."""
        return self._sold if trio.current_time() < self._sold_out_until else CONNECTIONS_MAX

    def __len__(self) -> int:
        return len(self._open)

    @property
    def workers(self) -> frozenset[NodeId]:
        return frozenset(connection.worker for connection in self._open)

    @property
    def ready(self) -> bool:
        """Whether one is free."""
        return any(connection.free for connection in self._open)

    def take(self, task: InferTask, sellers: Sellers = ANYBODY) -> WorkerConnection | None:
        """A free connection whose contract covers the longest answer: best to a worker that has read the start of the
        dialogue just now, and need not do so again; else to whose turn it is, or the cheapest. Those that do not
        cover it are closed."""
        dialogue = task.dialogue(0)
        known = dict[NodeId, int]()
        for connection in self._open:
            worker = connection.worker
            known[worker] = max(known.get(worker, 0), _common(connection.read, dialogue))
        free = [one for one in self._open if one.free and sellers.admit(one.worker)]
        for connection in sorted(
            free, key=lambda one: (-known[one.worker], sellers.turn(one.worker), one.price(1_000))
        ):
            if connection.talk.usage.covers(task):
                connection.take(dialogue)
                return connection
            connection.hang_up()
        return None

    @contextmanager
    def joined(self, talk: Conversation) -> Iterator[WorkerConnection]:
        """One more connection, while the context is open."""
        connection = WorkerConnection(talk, self)
        self._open.append(connection)
        connection.put_back()
        self.buying = self.buying - 1
        self.failure = None
        self.tell()
        try:
            yield connection
        finally:
            connection.pool._end(connection)

    def _end(self, connection: WorkerConnection) -> None:
        self._open.remove(connection)
        self.alone, self.failure, self.ended_at = False, None, trio.current_time()
        self._sold_out_until = -math.inf
        self.tell()

    def lend(self, connection: WorkerConnection, other: ConnectionPool) -> None:
        """It belongs to `other` from now on."""
        self._open.remove(connection)
        other._open.append(connection)
        connection.pool = other

    def leave(self, worker: NodeId) -> None:
        """Close all connections to a worker, answers that are coming included."""
        for connection in [one for one in self._open if one.worker == worker]:
            connection.hang_up()

    def failed(self, error: CyxError, but: frozenset[NodeId] = frozenset()) -> None:
        """No further connection can be bought for now; or none to anybody `but` those who have sold us some."""
        self.buying, self.alone = self.buying - 1, self.alone or bool(but)
        if not but:
            self.failure, self._sold = error, max(1, len(self._open))
            self._sold_out_until = trio.current_time() + SOLD_OUT_S
        self.tell()

    def tell(self) -> None:
        """Wake all who wait for a connection."""
        self.changed.set()
        self.changed = trio.Event()


def _common(one: tuple[Turn, ...], other: tuple[Turn, ...]) -> int:
    """Turns with which both begin."""
    return sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(one, other, strict=False)))
