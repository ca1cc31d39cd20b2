"""An evaluation's places in the queues of providers. Each lasts only while this process keeps asking for it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import trio

from .....client.record.activity import entry_activity
from .....common.text import plain
from .....protocol.errors import CyxError, LocalError, RemoteError, TransientError
from .....protocol.limits.conversation import TURN_KEPT_S, TURN_POLL_S
from .....protocol.messages.queue import QueueList, TurnRequest, turn_id
from .....protocol.units import JobId, NodeId
from .....scheduler.buyer.log.blocker import Blocker, BlockerCause
from .....scheduler.wire.party import Party
from .....scheduler.wire.protocols import TURN
from .....scheduler.wire.supervision import plain_nursery

ANSWER_TIMEOUT_S = TURN_KEPT_S / 3
LEAVE_TIMEOUT_S = 1.0  # A node that misses the request drops the place after TURN_KEPT_S.


@dataclass(slots=True)
class Place:
    """A place on one node. It has its turn unless there is a `blocker`, and an `error` ends it for good."""

    node_name: str
    blocker: Blocker | None = None
    error: CyxError | None = None
    is_confirmed: bool = False  # The node has listed it, so it is waited for like a member's open contract.
    was_interrupted: bool = False  # It has been without its turn since the last failure.
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    @property
    def has_turn(self) -> bool:
        return self.blocker is None and self.error is None

    @property
    def is_lost(self) -> bool:
        return self.error is not None or (self.blocker is not None and self.blocker.cause is BlockerCause.WORKER_SILENT)


@dataclass(slots=True)
class Places:
    """The places of one evaluation. Without a member list there is no queue, so each has its turn at once."""

    party: Party
    nursery: trio.Nursery
    nonce: bytes
    by_node: dict[NodeId, Place] = field(default_factory=dict)
    progress_ppm: int = 0
    changed: trio.Event = field(default_factory=trio.Event)

    @property
    def queue_id(self) -> JobId:
        return turn_id(self.party.me, self.nonce)

    async def take(self, node: NodeId, node_name: str) -> None:
        """Take a place, and return once its state is known."""
        self.by_node[node] = Place(node_name)
        if self.party.policy.queues_jobs:
            self.nursery.start_soon(self._keep, node, self.by_node[node])
        await self.refresh(node)

    def leave(self, node: NodeId) -> None:
        self.by_node.pop(node).scope.cancel()

    async def refresh(self, node: NodeId) -> None:
        """Ask a node for the state of our place, which also keeps it."""
        place = self.by_node[node]
        if not self.party.policy.queues_jobs:
            return
        try:
            place.blocker = self._blocker(place, await self._ask(node, ANSWER_TIMEOUT_S))
            place.is_confirmed = True
        except TransientError:
            place.blocker = Blocker.of(BlockerCause.WORKER_SILENT, f"{place.node_name} does not answer")
        except RemoteError as error:
            place.error = TransientError(plain(f"{place.node_name} does not queue the evaluation: {error}"))
        except LocalError as error:
            place.error = error
        place.was_interrupted |= not place.has_turn
        self.changed.set()
        self.changed = trio.Event()

    def _blocker(self, place: Place, listing: QueueList) -> Blocker | None:
        """Return what the place waits for. Raises LocalError if the node has closed it."""
        entry = next(iter(listing.entries), None)
        if entry is None or entry.state == "closed":
            message = plain(f"{place.node_name} has ended the evaluation: {'' if entry is None else entry.reason}")
            raise LocalError(message, field="node", fix="ask its owner, or choose another node")
        if entry.state == "running":
            return None
        activity = entry_activity(entry, listing.sent_at_ms, self.party.wire.clock.unix_ms())
        cause = BlockerCause.PAUSED if entry.state == "paused" else BlockerCause.QUEUED
        return Blocker.of(cause, f"{activity.detail}, on {place.node_name}")

    async def _keep(self, node: NodeId, place: Place) -> None:
        try:
            with place.scope:
                while True:
                    await trio.sleep(TURN_POLL_S)
                    await self.refresh(node)
        finally:
            with trio.CancelScope(shield=True), suppress(CyxError):
                await self._ask(node, LEAVE_TIMEOUT_S, is_done=True)

    async def _ask(self, node: NodeId, timeout_s: float, *, is_done: bool = False) -> QueueList:
        request = TurnRequest(nonce=self.nonce, progress_ppm=self.progress_ppm, is_done=is_done)
        with trio.move_on_after(timeout_s):
            return (await self.party.wire.ask(node, TURN, request, QueueList, within_s=timeout_s)).message
        raise TransientError(f"no answer within {timeout_s:.0f} s")


@asynccontextmanager
async def open_places(party: Party) -> AsyncIterator[Places]:
    """Yield an evaluation's places, and give all of them up afterwards."""
    async with plain_nursery() as nursery:
        yield Places(party, nursery, party.randomness.bytes(32))
        nursery.cancel_scope.cancel()
