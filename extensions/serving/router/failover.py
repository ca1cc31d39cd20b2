"""Replaces a worker that fails, and remembers it, so that the next auctions prefer other nodes.

A worker that has merely failed is never shut out while no other works, because one model server that restarts can make
all workers fail at once. Only a worker that has been caught serving another model is excluded.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import TypeVar

from ....protocol.errors import CyxError, ExecutionFailed, RemoteError, TransientError
from ....protocol.limits.conversation import ANSWER_SILENT_S
from ....protocol.limits.trade import IGNORED_S
from ....protocol.units import NodeId
from ....scheduler.buyer.auction.sellers import Sellers
from ....scheduler.buyer.service import BuyerService
from ....scheduler.contract.ignore_list import IgnoreList
from .limits import FAILED_WORKER_COOLDOWN_S, WORKERS_TRIED_MAX

T = TypeVar("T")
WORKER_ERRORS = (TransientError, RemoteError, ExecutionFailed)  # Another worker may succeed after these.
Failures = Mapping[NodeId, CyxError]  # The workers that have failed a request, with their errors, the latest last.


@dataclass
class WorkerFailed(Exception):
    """Ends one attempt of `with_failover`. One that is not the worker's fault, such as a pause, does not count."""

    worker: NodeId
    error: CyxError
    counts: bool = True


async def _always(failure: WorkerFailed) -> bool:
    return True


async def with_failover(
    attempt: Callable[[Failures], Awaitable[T]],
    may_replace: Callable[[WorkerFailed], Awaitable[bool]] = _always,
) -> T:
    """Call `attempt` with the workers that have failed it so far, until it does not raise WorkerFailed.

    Raises TransientError after WORKERS_TRIED_MAX failures, and the worker's own error if it may not be replaced.
    """
    failures = list[WorkerFailed]()
    while len(failures) < WORKERS_TRIED_MAX:
        try:
            return await attempt({failure.worker: failure.error for failure in failures})
        except WorkerFailed as failure:
            if not await may_replace(failure):
                raise failure.error from None
            if failure.counts:
                failures.append(failure)
    count = len({failure.worker for failure in failures})
    workers = "1 worker has" if count == 1 else f"{count} workers have"
    raise TransientError(f"{workers} failed in {len(failures)} attempts; the last error: {failures[-1].error}")


def remember_failure(failed: IgnoreList, worker: NodeId, error: CyxError, now_ms: int, wasted_s: float = 0.0) -> None:
    """Remember a failure briefly, or for long if the worker has stalled or overcharged.

    `wasted_s` is how long an attempt without any output took. A silent worker ends in an ordinary timeout.
    """
    is_at_fault = isinstance(error, RemoteError) or wasted_s >= ANSWER_SILENT_S
    for_s = IGNORED_S if is_at_fault else FAILED_WORKER_COOLDOWN_S
    failed.ignore(worker, now_ms, max(for_s, failed.remaining_s(worker, now_ms)))


@dataclass(slots=True)
class FailedWorkers:
    """The workers that have recently failed one buyer's requests."""

    service: BuyerService
    _failed: IgnoreList = field(default_factory=IgnoreList)
    _excluded: IgnoreList = field(default_factory=IgnoreList)

    def record(self, worker: NodeId, error: CyxError, wasted_s: float = 0.0) -> None:
        remember_failure(self._failed, worker, error, self._now_ms, wasted_s)

    def exclude(self, worker: NodeId) -> None:
        self._excluded.ignore(worker, self._now_ms)

    @property
    def nodes(self) -> frozenset[NodeId]:
        """The failed workers, and the nodes that the buyer's auctions ignore. Those may bid once they rank last."""
        return self._failed.nodes(self._now_ms) | self.service.sales.ignored.nodes(self._now_ms)

    def ranked(self, sellers: Sellers) -> Sellers:
        """Return sellers in which the failed workers come last, however fast or cheap they are."""
        last = sellers.last | self.nodes
        first = tuple(node for node in sellers.first if node not in last)
        return replace(sellers, first=first, last=last, but=sellers.but | self._excluded.nodes(self._now_ms))

    @property
    def _now_ms(self) -> int:
        return self.service.party.wire.clock.monotonic_ms()
