"""Waits until an evaluation has its turn on one of the nodes that the router has not given up.

It queues on the node that a chat would choose. While it has no turn there, because the node is busy, paused or off, it
queues on one more node every ANOTHER_NODE_S. The first turn wins, and the other places are given up.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

import trio

from .....common.text import duration_text, plain
from .....protocol.errors import CyxError, LocalError, TransientError
from .....protocol.units import NodeId
from .....scheduler.buyer.job import timeout_error
from .....scheduler.buyer.log.blocker import Blocker, BlockerCause
from .....scheduler.buyer.terms import JobTerms
from .....scheduler.wire.supervision import plain_nursery
from ...conversations.busy import NodesBusy
from ...router.failover import Failures
from ...router.hosts import Hosts, limited_sellers
from ...router.providers import HostedModel
from .places import Places
from .record import RESUME_HINT, EvaluationJob

ANOTHER_NODE_S = 10.0


@dataclass(slots=True)
class Turns:
    """The waiting of one evaluation. `terms` has resolved sellers, and the deadline of `wait`."""

    hosts: Hosts
    places: Places
    job: EvaluationJob
    terms: JobTerms
    has_run: bool = False  # A node has answered a prompt, so `wait` no longer applies.
    _node: NodeId | None = None  # That of the latest turn.

    @property
    def is_patient(self) -> bool:
        """Whether the evaluation waits for a node that has no place for it, as other jobs do."""
        service = self.hosts.service
        return service.network.is_patient(self.terms) or (self.has_run and service.party.policy.queues_jobs)

    async def wait(self, model: HostedModel, failures: Failures) -> NodeId:
        """Return a node on which the evaluation has its turn. Raises LocalError or TransientError."""
        places = self.places.by_node
        errors = dict(failures)  # The nodes that refuse a place are added.
        look_at_s = -math.inf
        absence: CyxError | None = None
        while True:
            self._leave_useless_places(model, errors)
            if (node := next((node for node, place in places.items() if place.has_turn), None)) is not None:
                for other_node in places.keys() - {node}:
                    self.places.leave(other_node)
                if self.has_run and node != self._node:
                    self.job.on_stage("moved", f"the evaluation goes on with {places[node].node_name}")
                self._node = node
                self.job.end_wait_for_turn()
                return node
            if trio.current_time() >= look_at_s or not (places or absence):
                absence = await self._take_another_place(model, errors)
                look_at_s = trio.current_time() + ANOTHER_NODE_S
                continue
            self._show_wait(absence, errors)
            with trio.move_on_at(look_at_s):
                await self.places.changed.wait()

    @asynccontextmanager
    async def unless_lost(self, node: NodeId) -> AsyncIterator[None]:
        async def raise_when_lost() -> None:
            while not self.places.by_node[node].is_lost:
                await self.places.changed.wait()
            raise TransientError("the evaluation has lost its place")

        async with plain_nursery() as nursery:
            nursery.start_soon(raise_when_lost)
            yield
            nursery.cancel_scope.cancel()

    async def excuses(self, node: NodeId, error: CyxError) -> bool:
        """Return whether the turn was interrupted, or the node is busy and has been given a moment."""
        place = self.places.by_node[node]
        if not place.is_lost:
            await self.places.refresh(node)
        if place.was_interrupted:  # An auction from before the interruption may fail only now.
            place.was_interrupted = not place.has_turn
            return True
        if isinstance(error, NodesBusy) and (self.is_patient or self.places.party.policy.queues_jobs):
            self._show(Blocker.of(BlockerCause.BUSY, str(error)))
            await trio.sleep(ANOTHER_NODE_S)
            return True
        return False

    def _leave_useless_places(self, model: HostedModel, errors: dict[NodeId, CyxError]) -> None:
        sellers = limited_sellers(model, self.terms.sellers)
        for node, place in list(self.places.by_node.items()):
            if place.error is not None:
                errors[node] = place.error
            if node in errors or not sellers.admit(node):
                self.places.leave(node)

    async def _take_another_place(self, model: HostedModel, errors: Failures) -> CyxError | None:
        """Queue on the best node that has not been tried, or return why there is none."""
        sellers = self.terms.sellers
        sellers = replace(sellers, but=sellers.but.union(self.places.by_node, errors))
        try:
            node = await self.hosts.best_node(model, sellers)
        except CyxError as error:
            return error
        await self.places.take(node, self.hosts.name_of(node))
        return None

    def _show_wait(self, absence: CyxError | None, errors: Failures) -> None:
        """Show what the evaluation waits for, or raise the reason why it does not wait."""
        places = sorted(self.places.by_node.values(), key=lambda place: place.is_lost)
        if not places and errors:
            raise [*errors.values()][-1]
        if places and places[0].blocker is not None:
            if not (self.is_patient or any(place.is_confirmed for place in places)):
                raise TransientError(places[0].blocker.detail, fix=RESUME_HINT)
            return self._show(places[0].blocker)
        assert absence is not None
        if isinstance(absence, LocalError) or not self.is_patient:
            raise absence
        return self._show(Blocker.of(BlockerCause.NO_PROVIDER, plain(str(absence))))

    def _show(self, blocker: Blocker) -> None:
        terms = self.terms
        if not self.has_run and 0 < terms.start_by_ms <= self.places.party.wire.clock.unix_ms():
            limit = duration_text(terms.wait_s)
            raise timeout_error(f"the evaluation did not start within {limit}, and was free of charge: {blocker}")
        self.job.set_blocker(blocker)
