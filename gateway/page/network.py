"""`GET /v1/network`: who is there and at which price, what this identity can spend, and what its owner's nodes earn."""

from __future__ import annotations

from heapq import nsmallest

from starlette.requests import Request
from starlette.responses import Response

from ...client.asking import ModelProviders
from ...protocol.limits.shared import MICRO
from ...protocol.messages.presence import Capability, ModelOffer
from ...protocol.units import MicroCyx, NodeId, base58, format_cyx
from ..auth.budgets import Budgets
from ..auth.keys import Key
from ..dialects.reply import written
from ..limits import OFFERS_LISTED_MAX
from ..routing.latency import Latency, LatencyHistory
from ..routing.market import Market
from .own_nodes import OwnNodes


async def network(market: Market, own: OwnNodes, budgets: Budgets, request: Request) -> Response:
    """As this buyer sees it now. Only who sees all hears of the owner's nodes, and what the gateway has spent."""
    key: Key = request.scope["key"]
    session = own.session
    models = await market.models()
    nodes = session.service.presence.alive()
    balance = await session.balance()
    return written(
        {
            "identity": base58(session.service.party.me),
            "balance_cyx": format_cyx(MicroCyx(balance.micro_cyx)),
            "locked_micro_cyx": balance.locked_micro_cyx,
            "spent_today_micro_cyx": budgets.spent(budgets.whole if key.sees_all else key).today,
            "usd_per_cyx": market.usd_per_cyx or None,
            "models": [_model(served, market.paces) for served in models],
            "nodes": [{"id": base58(node), **_told(offer)} for node, offer in sorted(nodes.items())],
            "own_nodes": await own.told() if key.sees_all else [],
        }
    )


def _model(served: ModelProviders, paces: LatencyHistory) -> dict[str, object]:
    """At the cheapest node, and the pace of the fastest; then the cheapest nodes one by one."""
    cheapest = nsmallest(OFFERS_LISTED_MAX, served.nodes.items(), key=lambda one: one[1].price)
    return {
        "name": served.name,
        "nodes": len(served.nodes),
        "context": served.context,
        "dimensions": served.dimensions,
        "tokens_per_s": max(offer.tokens_per_s_micro for offer in served.nodes.values()) / MICRO,
        "cyx_per_1000_tokens": min(offer.price for offer in served.nodes.values()) / MICRO,
        "offers": [_offer(node, offer, paces.of(served.model, node)) for node, offer in cheapest],
    }


def _offer(node: NodeId, offer: ModelOffer, pace: Latency) -> dict[str, object]:
    """Its pace as this gateway has measured it, in the middle of its last answers; before the first one, as the node
    says, and nobody knows how long it takes to begin."""
    return {
        "node": base58(node),
        "cyx_per_1000_tokens": offer.price / MICRO,
        "tokens_per_s": pace.tokens_per_s or offer.tokens_per_s_micro / MICRO,
        "first_ms": None if pace.first_s is None else round(1_000 * pace.first_s),
    }


def _told(offer: Capability) -> dict[str, object]:
    return {
        "region": offer.region,
        "device": offer.device,
        "memory_mb": offer.memory_mb,
        "cyx_per_s": offer.rate_micro_per_s / MICRO,
        "models": [one.name for one in offer.models],
        "tokens_per_s": max((one.tokens_per_s_micro / MICRO for one in offer.models), default=0),
    }
