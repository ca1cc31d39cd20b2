"""Compares a job with each known provider: whether it fits, and when, how fast and at what cost it would run."""

from __future__ import annotations

from dataclasses import dataclass

import trio

from ....client.requester.estimate import duration_on, hardware_text, queued_start
from ....protocol.messages.presence import Capability
from ....protocol.order import ProgramOrder
from ....protocol.units import NodeId, base58
from ....scheduler.buyer.auction.sellers import Sellers
from ....scheduler.buyer.queues import slot_count
from ....scheduler.buyer.request import JobRequest
from ....scheduler.buyer.service import BuyerService
from ...limits import OFFERS_LISTED_MAX

_SHORTAGES = {  # by the field of the `Requirement` that is not met
    "precision": "does not support this precision",
    "memory_mb": "has too little memory",
    "batch_size": "is too slow for steps of this size",
    "data": "has too little disk space",
    "model": "has too slow an uplink",
}


@dataclass(slots=True)
class ProviderFit:
    """One provider's prospects for one job. `obstacle` is empty if the job fits."""

    id: str
    member: str | None
    name: str
    hardware: str
    memory_mb: int
    is_online: bool
    obstacle: str
    cost_micro_cyx: int | None = None
    duration_s: tuple[int, int] | None = None
    starts_in_s: int | None = None  # None if that is unknown: it is offline, is paused or runs a script


async def provider_fits(service: BuyerService, request: JobRequest) -> list[ProviderFit]:
    """Describe the live providers and the members that are switched off, beginning with the cheapest that fit."""
    wire = service.party.wire
    alive = dict(service.presence.alive())
    fits = {}
    for node, offer in (service.providers.last_offers() | alive).items():
        hardware = hardware_text(offer)
        obstacle = _obstacle(request, node, offer)
        member = wire.members.home_of(node)
        fit = ProviderFit(base58(node), member, offer.display_name, hardware, offer.memory_mb, node in alive, obstacle)
        if not obstacle:
            fit.cost_micro_cyx = request.cost_at(offer)
            fit.duration_s = duration_on(service, request, offer)
        fits[node] = fit
    nodes = sorted(fits, key=lambda node: _rank(fits[node]))[:OFFERS_LISTED_MAX]

    async def find_start(node: NodeId) -> None:
        job = request.with_terms(sellers=Sellers(only=frozenset({node})))
        start = await queued_start(service, job)
        fits[node].starts_in_s = service.starts_in_s(job) if start is None else start.wait_s

    async with trio.open_nursery() as nursery:
        for node in nodes:
            if not fits[node].obstacle:
                nursery.start_soon(find_start, node)
    return [fits[node] for node in nodes]


def has_enough_gpus(request: JobRequest, offer: Capability) -> bool:
    """Return whether a node has the slots for all of a job's GPUs. One that lists no hardware may have them."""
    return not (isinstance(request.order, ProgramOrder) and offer.hardware) or slot_count(offer) >= request.order.ranks


def _rank(fit: ProviderFit) -> tuple[bool, bool, int, int, str]:
    return bool(fit.obstacle), not fit.is_online, fit.cost_micro_cyx or 0, -fit.memory_mb, fit.id


def _obstacle(request: JobRequest, node: NodeId, offer: Capability) -> str:
    if offer.judge_only:
        return "only verifies"
    if not request.terms.sellers.admit(node):
        return "is not among the chosen nodes"
    if not request.is_placed(offer):
        return "has another device or region"
    if request.fits(offer):
        return "" if has_enough_gpus(request, offer) else "has too few GPUs"
    shortages = (_SHORTAGES[need.field] for need in request.requirements if not need.is_met(offer))
    return next(shortages, "does not train")
