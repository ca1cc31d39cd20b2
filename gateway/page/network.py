"""`GET /v1/network`: the live nodes and their prices, this identity's balance, and its owner's earnings."""

from __future__ import annotations

import math
from dataclasses import replace
from heapq import nsmallest

from msgspec import Struct

from ...extensions.serving.router.latency import Latency, LatencyHistory
from ...extensions.serving.router.providers import ModelProviders
from ...protocol.limits.shared import MICRO
from ...protocol.messages.presence import Capability, ModelOffer
from ...protocol.units import MicroCyx, NodeId, base58, format_cyx
from ..auth.budgets import Budgets
from ..auth.keys import Key
from ..limits import OFFERS_LISTED_MAX
from ..routes.declaration import route
from ..routing.market import Market
from .own_nodes import OwnNode, OwnNodes


class MarketOffer(Struct, kw_only=True):
    node: str
    cyx_per_1000_tokens: float
    tokens_per_s: float
    first_ms: int | None


class MarketModel(Struct, kw_only=True):
    name: str
    nodes: int
    context: int
    dimensions: int
    tokens_per_s: float
    cyx_per_1000_tokens: float
    offers: list[MarketOffer]


class MarketNode(Struct, kw_only=True):
    id: str
    region: str
    device: str
    memory_mb: int
    cyx_per_s: float
    models: list[str]
    tokens_per_s: float


class MarketReport(Struct, kw_only=True):
    identity: str
    balance_cyx: str | None
    locked_micro_cyx: int | None
    budget_left_micro_cyx: int | None
    spent_today_micro_cyx: int
    usd_per_cyx: float | None
    models: list[MarketModel]
    nodes: list[MarketNode]
    own_nodes: list[OwnNode]


@route("GET", "/v1/network")
async def network(market: Market, own_nodes: OwnNodes, budgets: Budgets, key: Key) -> MarketReport:
    """Return the market, and what is left of the key's budget, or null if it has none.

    Only an owner key sees the wallet's balance, the owner's nodes and the total spending.
    """
    session = own_nodes.session
    models = await replace(market, own_models=None).models()  # A key's own fine-tunes have no offers.
    nodes = session.service.presence.alive()
    balance = await session.balance() if key.sees_all else None
    budget_left = budgets.remaining(key)
    return MarketReport(
        identity=base58(session.service.party.me),
        balance_cyx=None if balance is None else format_cyx(MicroCyx(balance.micro_cyx)),
        locked_micro_cyx=None if balance is None else balance.locked_micro_cyx,
        budget_left_micro_cyx=None if budget_left == math.inf else max(0, int(budget_left)),
        spent_today_micro_cyx=budgets.spent(budgets.gateway_account if key.sees_all else key).today,
        usd_per_cyx=market.usd_per_cyx or None,
        models=[_market_model(providers, market.latencies) for providers in models],
        nodes=[_market_node(node, offer) for node, offer in sorted(nodes.items())],
        own_nodes=await own_nodes.report() if key.sees_all else [],
    )


def _market_model(providers: ModelProviders, latencies: LatencyHistory) -> MarketModel:
    """Describe a model by its lowest price, its highest throughput and its cheapest offers."""
    cheapest = nsmallest(OFFERS_LISTED_MAX, providers.nodes.items(), key=lambda item: item[1].price)
    return MarketModel(
        name=providers.name,
        nodes=len(providers.nodes),
        context=providers.context,
        dimensions=providers.dimensions,
        tokens_per_s=max(offer.tokens_per_s_micro for offer in providers.nodes.values()) / MICRO,
        cyx_per_1000_tokens=min(offer.price for offer in providers.nodes.values()) / MICRO,
        offers=[_market_offer(node, offer, latencies.of(providers.model, node)) for node, offer in cheapest],
    )


def _market_offer(node: NodeId, offer: ModelOffer, latency: Latency) -> MarketOffer:
    """Describe one node's offer, with the median latency of its recent responses.

    Without measurements, the throughput is the advertised one and the time to the first token is unknown.
    """
    return MarketOffer(
        node=base58(node),
        cyx_per_1000_tokens=offer.price / MICRO,
        tokens_per_s=latency.tokens_per_s or offer.tokens_per_s_micro / MICRO,
        first_ms=None if latency.first_s is None else round(1_000 * latency.first_s),
    )


def _market_node(node: NodeId, offer: Capability) -> MarketNode:
    return MarketNode(
        id=base58(node),
        region=offer.region,
        device=offer.device,
        memory_mb=offer.memory_mb,
        cyx_per_s=offer.rate_micro_per_s / MICRO,
        models=[model.name for model in offer.models],
        tokens_per_s=max((model.tokens_per_s_micro / MICRO for model in offer.models), default=0),
    )
