"""What a buyer knows about the providers that are online. `member_providers.py` adds those that are switched off."""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass, field

import trio
from msgspec import structs

from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import LocalError
from ...protocol.limits.job import QUEUE_ASKED_S
from ...protocol.messages.presence import Capability, ModelOffer
from ...protocol.order import ClaimedOrder, SlotOrder
from ...protocol.units import NodeId
from ..peers.service import PresenceService
from ..wire.party import Party
from .queues import ask_queue, expected_wait_ms, own_backlogs_ms, slot_count
from .request import JobRequest

PRIVATE_OFFERS_MAX = 1_024
NOBODY_ONLINE = "no provider is online"


@dataclass(frozen=True, slots=True)
class Absence:
    """Why no provider that is online can take a job."""

    text: str
    has_offline_fit: bool = False  # A member that is switched off may take it.


@dataclass(frozen=True, slots=True)
class ExpectedStart:
    """When a job should get its turn. `wait_s` is None if that is unknown, as it is behind a script."""

    wait_s: int | None
    is_paused: bool = False  # All suitable nodes are paused, and name no end.


@dataclass
class Providers:
    """The providers of an open network, of which a buyer knows only a sample."""

    party: Party
    presence: PresenceService
    private_offers: BoundedDict[tuple[NodeId, bytes], ModelOffer] = field(
        default_factory=lambda: BoundedDict(PRIVATE_OFFERS_MAX)
    )
    """The models that nodes have prepared for this buyer and do not announce, by node and model."""

    def candidates(self, request: JobRequest) -> dict[NodeId, Capability]:
        """Return the live nodes that may take a job and can hold it, including those that only verify."""
        alive = dict(self.presence.alive())
        if not isinstance(request.order, ClaimedOrder):
            for node in request.terms.sellers.only.intersection(alive):
                if (private_offer := self.private_offers.get((node, request.order.model))) is not None:
                    alive[node] = structs.replace(alive[node], models=(private_offer,))
        return request.candidates(alive)

    def online(self, request: JobRequest) -> dict[NodeId, Capability]:
        """Return the live nodes that may take a job and can hold it."""
        return {node: offer for node, offer in self.candidates(request).items() if not offer.judge_only}

    async def are_all_online(self) -> bool:
        """Return whether no further provider can appear, which is never known here."""
        return False

    async def any_responds(self, request: JobRequest, declined_nodes: Container[NodeId]) -> bool:
        """Return whether a suitable node answers. One that has just lost power still looks alive."""
        for node in sorted(self.online(request)):
            if node in declined_nodes or await self.presence.exchange.ask(node, within_s=QUEUE_ASKED_S):
                return True
        return False

    async def silent_members(self, nodes: Iterable[NodeId]) -> set[NodeId]:
        """Return those of `nodes` that do not answer. Strangers are not asked, since few can be dialled."""
        return set()

    def remember(self) -> None:
        """Store the offers of the members that are online. An open network has no members."""

    def last_offers(self) -> dict[NodeId, Capability]:
        """Return the latest known offer of each member."""
        return {}

    def likely_workers(self, request: JobRequest, price_limit: int) -> dict[NodeId, Capability]:
        """Return the nodes that can win a job, or nothing if a node that we do not know may win it."""
        return {}

    def misplacement(self, request: JobRequest) -> LocalError | None:
        """Return the error for a job whose device or region no node has. Here, an unknown node may have it."""
        return None

    async def offline_fit(self, request: JobRequest) -> LocalError | None:
        """Return the error for a job that fits no live node, but may fit a member that is switched off."""
        return None

    async def absence(self, request: JobRequest) -> Absence | None:
        """Return for whom a job has to wait, or None if the live nodes decide whether it can run."""
        return None if self._is_decided_now(request) or self._is_anybody_online(request) else Absence(NOBODY_ONLINE)

    def _is_decided_now(self, request: JobRequest) -> bool:
        if not isinstance(request.order, SlotOrder):
            return True
        return bool(self.online(request) or self.presence.exchange.release_mismatch())

    def _is_anybody_online(self, request: JobRequest) -> bool:
        alive = self.presence.alive().items()
        return any(request.terms.sellers.admit(node) and not offer.judge_only for node, offer in alive)

    async def expected_start(self, request: JobRequest) -> ExpectedStart:
        """Ask the suitable members when a job could start first."""
        wire = self.party.wire
        waits_ms = list[int | None]()
        paused_nodes = set[NodeId]()

        async def ask(node: NodeId, offer: Capability) -> None:
            if (queue := await ask_queue(wire, node)) is None:
                waits_ms.append(self.offered_wait_ms(offer))
            else:
                waits_ms.append(expected_wait_ms(queue, wire.members.home_of(wire.me) or "", slot_count(offer)))
                if queue.paused and queue.resumes_at_ms is None:
                    paused_nodes.add(node)
            if 0 in waits_ms:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for node, offer in self.online(request).items():
                nursery.start_soon(ask, node, offer)
        wait_s = min((wait_ms // 1_000 for wait_ms in waits_ms if wait_ms is not None), default=None)
        return ExpectedStart(wait_s, is_paused=len(paused_nodes) == len(waits_ms))

    async def earliest_start_s(self, request: JobRequest) -> int:
        """Return a job's expected wait, or 0 if it is unknown. Nodes are asked only if their offers do not tell."""
        waits_ms = [self.offered_wait_ms(offer) for offer in self.online(request).values()]
        if None in waits_ms and 0 not in waits_ms:
            return (await self.expected_start(request)).wait_s or 0
        return min((wait_ms // 1_000 for wait_ms in waits_ms if wait_ms is not None), default=0)

    def offered_wait_ms(self, offer: Capability) -> int | None:
        """Return the wait that a node announces, or None if it cannot be relied on."""
        return max(0, offer.free_at_ms - self.party.wire.clock.unix_ms())

    def judge_only_nodes(self) -> frozenset[NodeId]:
        """Return the live nodes that verify, but never bid."""
        return frozenset(node for node, offer in self.presence.alive().items() if offer.judge_only)

    async def backlogs_ms(self) -> dict[NodeId, int]:
        """Return how long this buyer's open contracts keep each live node busy."""
        ledger = self.party.ledger
        contracts = [contract for contract in await ledger.contracts(ledger.signer) if contract.worker != ledger.signer]
        return own_backlogs_ms(contracts, self.presence.alive(), ledger.slot_ms)
