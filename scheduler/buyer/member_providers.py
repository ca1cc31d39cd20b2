"""Tells a job that fits no member from one that only has to wait until a provider is online or free."""

from __future__ import annotations

from collections.abc import Iterable

import trio
from msgspec import structs

from ...common.records import reporting_damage
from ...protocol import stored
from ...protocol.contract.accounts import Registration
from ...protocol.contract.statements import FLOAT32
from ...protocol.errors import CauseCode, LocalError
from ...protocol.limits.job import QUEUE_ASKED_S
from ...protocol.messages.presence import Capability
from ...protocol.order import SlotOrder
from ...protocol.units import NodeId, base58
from ..contract.ports import registered_nodes
from .capacity import misplacement, shortfall
from .named_nodes import IDS_SHOWN_MAX
from .providers import NOBODY_ONLINE, Absence, Providers
from .request import JobRequest

PREFIX = b"provider/"  # The journal keeps each member's latest offer, for the time when it is switched off.


class MemberProviders(Providers):
    """The providers on a member list, which a buyer knows all, also while they are switched off."""

    async def are_all_online(self) -> bool:
        # A buyer that has just joined hears of the providers before its presence has read the registry.
        nodes = self.presence.state.staked or (await registered_nodes(self.party.ledger, FLOAT32))[0]
        return bool(nodes) and nodes <= self.presence.alive().keys()

    async def silent_members(self, nodes: Iterable[NodeId]) -> set[NodeId]:
        silent_nodes = set[NodeId]()

        async def ask(node: NodeId) -> None:
            if not await self.presence.exchange.ask(node, within_s=QUEUE_ASKED_S):
                silent_nodes.add(node)

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(ask, node)
        return silent_nodes

    def remember(self) -> None:
        for node, offer in self.presence.alive(FLOAT32).items():
            if self.party.wire.members.home_of(node) is not None:
                self.party.journal.note(PREFIX + node, stored.encode(structs.replace(offer, addresses=(), models=())))

    def last_offers(self) -> dict[NodeId, Capability]:
        offers = {}
        for key, value in self.party.journal.items(PREFIX):
            node = NodeId(key.removeprefix(PREFIX))
            if self.party.wire.members.home_of(node) is not None:
                with reporting_damage():  # The juror registry still describes that node.
                    offers[node] = stored.decode(value, Capability, "a provider's offer")
        return offers

    def offered_wait_ms(self, offer: Capability) -> int | None:
        """Return 0 for a free node, and otherwise None, since its wait may be only the time limit of a script."""
        return None if super().offered_wait_ms(offer) else 0

    def likely_workers(self, request: JobRequest, price_limit: int) -> dict[NodeId, Capability]:
        return {node: offer for node, offer in self.online(request).items() if request.price_at(offer) <= price_limit}

    def misplacement(self, request: JobRequest) -> LocalError | None:
        terms = request.terms
        if not isinstance(request.order, SlotOrder) or terms.sellers.only:
            return None
        alive = self.presence.alive(FLOAT32).items()
        offers = [offer for node, offer in alive if terms.sellers.admit(node) and not offer.judge_only]
        return misplacement(terms.device, terms.region, offers)

    async def offline_fit(self, request: JobRequest) -> LocalError | None:
        absence = await self.absence(request) if self.presence.alive() else None
        if absence is None or not absence.has_offline_fit:
            return None
        fix = "ask its owner to start it, and give a wait such as 12h"
        return LocalError(absence.text, field="wait", fix=fix).caused_by(CauseCode.NO_PROVIDER)

    async def absence(self, request: JobRequest) -> Absence | None:
        """Return for whom a job has to wait, or None if the live nodes decide whether it can run.

        Raises LocalError if nobody is online, and the job is too large for all known members.
        """
        members = self.party.wire.members
        if self._is_decided_now(request):
            return None
        # A node may appear during this read, so nothing is awaited after it.
        registrations, pool_registrations = await self._registrations(request.pool)
        if self._is_decided_now(request):
            return None
        sellers = request.terms.sellers
        alive = self.presence.alive()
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
        if self._is_anybody_online(request) or sellers.only:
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
