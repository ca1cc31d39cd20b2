"""`GET /v1/network`: the live nodes and their prices, this identity's balance, and its owner's earnings."""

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
from ..dialects.reply import json_response
from ..limits import OFFERS_LISTED_MAX
from ..routing.latency import Latency, LatencyHistory
from ..routing.market import Market
from .own_nodes import OwnNodes


async def network(market: Market, own_nodes: OwnNodes, budgets: Budgets, request: Request) -> Response:
    """Return this buyer's view of the network. Only an owner key sees the owner's nodes and the total spending."""
    key: Key = request.scope["key"]
    session = own_nodes.session
    models = await market.models()
    nodes = session.service.presence.alive()
    balance = await session.balance()
    return json_response(
        {
            "identity": base58(session.service.party.me),
            "balance_cyx": format_cyx(MicroCyx(balance.micro_cyx)),
            "locked_micro_cyx": balance.locked_micro_cyx,
            "spent_today_micro_cyx": budgets.spent(budgets.gateway_account if key.sees_all else key).today,
            "usd_per_cyx": market.usd_per_cyx or None,
            "models": [_model_json(providers, market.latencies) for providers in models],
            "nodes": [{"id": base58(node), **_node_json(offer)} for node, offer in sorted(nodes.items())],
            "own_nodes": await own_nodes.report() if key.sees_all else [],
        }
    )


def _model_json(providers: ModelProviders, latencies: LatencyHistory) -> dict[str, object]:
    """Describe a model by its lowest price, its highest throughput and its cheapest offers."""
    cheapest = nsmallest(OFFERS_LISTED_MAX, providers.nodes.items(), key=lambda item: item[1].price)
    return {
        "name": providers.name,
        "nodes": len(providers.nodes),
        "context": providers.context,
        "dimensions": providers.dimensions,
        "tokens_per_s": max(offer.tokens_per_s_micro for offer in providers.nodes.values()) / MICRO,
        "cyx_per_1000_tokens": min(offer.price for offer in providers.nodes.values()) / MICRO,
        "offers": [_offer_json(node, offer, latencies.of(providers.model, node)) for node, offer in cheapest],
    }


def _offer_json(node: NodeId, offer: ModelOffer, latency: Latency) -> dict[str, object]:
    """Describe one node's offer, with the median latency of its recent responses.

    Without measurements, the throughput is the advertised one and the time to the first token is unknown.
    """
    return {
        "node": base58(node),
        "cyx_per_1000_tokens": offer.price / MICRO,
        "tokens_per_s": latency.tokens_per_s or offer.tokens_per_s_micro / MICRO,
        "first_ms": None if latency.first_s is None else round(1_000 * latency.first_s),
    }


def _node_json(offer: Capability) -> dict[str, object]:
    return {
        "region": offer.region,
        "device": offer.device,
        "memory_mb": offer.memory_mb,
        "cyx_per_s": offer.rate_micro_per_s / MICRO,
        "models": [model.name for model in offer.models],
        "tokens_per_s": max((model.tokens_per_s_micro / MICRO for model in offer.models), default=0),
    }
