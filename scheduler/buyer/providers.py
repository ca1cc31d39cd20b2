"""Tells a job that fits no member from one that only has to wait until a provider is online or free."""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass, field

import trio
from msgspec import structs

from ...common.records import reporting_damage
from ...protocol import stored
from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import Registration
from ...protocol.contract.statements import FLOAT32
from ...protocol.errors import CauseCode, LocalError
from ...protocol.limits.job import QUEUE_ASKED_S
from ...protocol.messages.presence import Capability, ModelOffer
from ...protocol.order import ClaimedOrder, SlotOrder
from ...protocol.units import NodeId, base58
from ..peers.service import PresenceService
from ..wire.party import Party
from .capacity import shortfall
from .named_nodes import IDS_SHOWN_MAX
from .queues import ask_queue, expected_wait_ms, own_backlogs_ms, slot_count
from .request import JobRequest

PREFIX = b"provider/"  # The journal keeps each member's latest offer, for the time when it is switched off.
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


@dataclass(slots=True)
class Providers:
    """What a buyer knows about the providers, including those that are switched off."""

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

    async def any_responds(self, request: JobRequest, declined_nodes: Container[NodeId]) -> bool:
        """Return whether a suitable node answers. One that has just lost power still looks alive."""
        for node in sorted(self.online(request)):
            if node in declined_nodes or await self.presence.exchange.ask(node, within_s=QUEUE_ASKED_S):
                return True
        return False

    async def silent_members(self, nodes: Iterable[NodeId]) -> set[NodeId]:
        """Return those of `nodes` that do not answer. A market's nodes are not asked, since few can be dialled."""
        silent_nodes = set[NodeId]()

        async def ask(node: NodeId) -> None:
            if not await self.presence.exchange.ask(node, within_s=QUEUE_ASKED_S):
                silent_nodes.add(node)

        async with trio.open_nursery() as nursery:
            for node in nodes if self.party.policy.knows_members else ():
                nursery.start_soon(ask, node)
        return silent_nodes

    def remember(self) -> None:
        """Store the offers of the members that are online."""
        if not self.party.policy.knows_members:
            return
        for node, offer in self.presence.alive(FLOAT32).items():
            if self.party.wire.members.home_of(node) is not None:
                self.party.journal.note(PREFIX + node, stored.encode(structs.replace(offer, addresses=(), models=())))

    def last_offers(self) -> dict[NodeId, Capability]:
        """Return the latest known offer of each member."""
        offers = {}
        for key, value in self.party.journal.items(PREFIX):
            node = NodeId(key.removeprefix(PREFIX))
            if self.party.wire.members.home_of(node) is not None:
                with reporting_damage():  # The juror registry still describes that node.
                    offers[node] = stored.decode(value, Capability, "a provider's offer")
        return offers

    async def absence(self, request: JobRequest) -> Absence | None:
        """Return for whom a job has to wait, or None if the live nodes decide whether it can run.

        Raises LocalError if nobody is online, and the job is too large for all known members.
        """
        members = self.party.wire.members
        if not isinstance(request.order, SlotOrder) or self.online(request):
            return None
        # A node may appear during this read, so nothing is awaited after it.
        registrations, pool_registrations = await self._registrations(request.pool)
        if self.online(request) or self.presence.exchange.release_mismatch():
            return None
        sellers = request.terms.sellers
        alive = self.presence.alive()
        is_anybody_online = any(sellers.admit(node) and not offer.judge_only for node, offer in alive.items())
        if not self.party.policy.knows_members:
            return None if is_anybody_online else Absence(NOBODY_ONLINE)
        offers = {node: offer for node, offer in self.last_offers().items() if self._is_away(request, node)}
        nodes = {node for node, offer in offers.items() if _may_take(request, node, offer)}
        for entry in pool_registrations:
            node = entry.key
            is_offer_outdated = node not in offers or offers[node].memory_mb < request.memory_mb
            if is_offer_outdated and entry.memory_mb >= request.memory_mb and self._is_away(request, node):
                nodes.add(node)
        if nodes:
            names = ", ".join(sorted({members.home_of(node) or base58(node)[:8] for node in nodes})[:IDS_SHOWN_MAX])
            subject = "no provider that can take the job" if alive else "no provider"
            text = f"{subject} is online (no answer from {names})"
            return Absence(text, has_offline_fit=True)
        if is_anybody_online or sellers.only:
            return None
        workers = [offer for offer in offers.values() if not offer.judge_only]
        memory_sizes = [
            *(entry.memory_mb for entry in registrations if self._is_away(request, entry.key)),
            *(offer.memory_mb for offer in workers),
        ]
        if memory_sizes:
            raise _fits_no_member(request, workers, max(memory_sizes)).caused_by(CauseCode.NO_PROVIDER)
        return Absence(NOBODY_ONLINE)

    def _is_away(self, request: JobRequest, node: NodeId) -> bool:
        is_allowed = self.party.wire.members.admits(node) and request.terms.sellers.admit(node)
        return is_allowed and node not in self.presence.state.alive()

    async def _registrations(self, pool: bytes) -> tuple[list[Registration], list[Registration]]:
        """Return the registrations of all providers, also expired ones, and those of the nodes that may be in `pool`.

        A node that is starting joins its pools one by one, so any current registration counts.
        """
        ledger = self.party.ledger
        slot = await ledger.slot()
        registrations = list((await ledger.roll(FLOAT32)).places)
        in_pool = registrations if pool == FLOAT32 else (await ledger.roll(pool)).places
        return registrations, [*in_pool, *(entry for entry in registrations if entry.until >= slot)]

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
        """Return the wait that a node announces, or None if that may be only the time limit of a script."""
        wait_ms = max(0, offer.free_at_ms - self.party.wire.clock.unix_ms())
        return None if wait_ms and self.party.policy.runs_scripts else wait_ms

    def judge_only_nodes(self) -> frozenset[NodeId]:
        """Return the live nodes that verify, but never bid."""
        return frozenset(node for node, offer in self.presence.alive().items() if offer.judge_only)

    async def backlogs_ms(self) -> dict[NodeId, int]:
        """Return how long this buyer's open contracts keep each live node busy."""
        ledger = self.party.ledger
        contracts = [contract for contract in await ledger.contracts(ledger.signer) if contract.worker != ledger.signer]
        return own_backlogs_ms(contracts, self.presence.alive(), ledger.slot_ms)


def _may_take(request: JobRequest, node: NodeId, offer: Capability) -> bool:
    return request.terms.sellers.admit(node) and not offer.judge_only and request.fits(offer)


def _fits_no_member(request: JobRequest, offers: list[Capability], largest_mb: int) -> LocalError:
    headline = f"{NOBODY_ONLINE}, and the job fits none of those that were"
    if request.memory_mb > largest_mb:
        message = f"{headline}: it needs {request.memory_mb:,} MB of memory, and the largest had {largest_mb:,} MB"
        memory = next(need for need in request.requirements if need.field == "memory_mb")
        return LocalError(message, field=memory.field, fix=memory.fix(largest_mb))
    if (refusal := shortfall(request.requirements, offers)) is not None:
        return LocalError(f"{headline}: {refusal.message}", field=refusal.field, fix=refusal.fix)
    message = f"{headline}: none had its device, region, precision or speed"
    return LocalError(message, field="job", fix="change those settings, or start a provider that has them")
