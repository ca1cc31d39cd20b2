"""Remembers which workers have read which dialogues, so that a chat returns to the node that has it cached."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import accumulate

from ....protocol.bounded_dict import BoundedDict
from ....protocol.inference import InferTask
from ....protocol.units import NodeId
from ....scheduler.buyer.auction.sellers import Sellers

DIALOGUES_MAX = 1_024  # per model


def choice_of(sellers: Sellers) -> tuple[frozenset[NodeId], bool]:
    """Return what a request has asked for: the nodes that it is limited to, and whether it wants the fastest."""
    return sellers.only, bool(sellers.first)


@dataclass(slots=True)
class CacheAffinity:
    """The worker that last read each recent dialogue. Only hashes are kept, since a dialogue can have megabytes."""

    _workers: BoundedDict[int, NodeId] = field(default_factory=lambda: BoundedDict(2 * DIALOGUES_MAX))

    def record(self, task: InferTask, sellers: Sellers, worker: NodeId) -> None:
        """Note that `worker` has read a dialogue. Its first turn may be a system prompt that others share."""
        hashes = _prefix_hashes(task, sellers)
        self._workers[hashes[0]] = worker
        self._workers[hashes[-1]] = worker

    def worker_for(self, task: InferTask, sellers: Sellers) -> NodeId | None:
        """Return the worker that has read the longest beginning of the task's dialogue, if any."""
        return next(filter(None, map(self._workers.get, reversed(_prefix_hashes(task, sellers)))), None)

    def forget(self, worker: NodeId) -> None:
        """Stop sending dialogues back to a worker that has failed."""
        for key in [key for key, node in self._workers.items() if node == worker]:
            del self._workers[key]


def _prefix_hashes(task: InferTask, sellers: Sellers) -> list[int]:
    """Return a hash for each beginning of the dialogue. Tasks with different salts never share a cache.

    The choice of nodes counts too, or a shared system prompt would draw `MODEL:fastest` to the cheapest node.
    """
    turn_hashes = [hash((task.salt, choice_of(sellers), turn)) for turn in task.dialogue(0)] or [0]
    return list(accumulate(turn_hashes, lambda prefix, turn: hash((prefix, turn))))
