"""Finds the models that live nodes serve, and decides which nodes may answer a request.

A buyer receives no gossip, so the nodes are surveyed on demand.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from statistics import mode

import trio

from ...client.asking import (
    ModelProviders,
    Offers,
    alternative_models,
    check_model_kind,
    latest_alias,
    model_named,
    restrict_to,
)
from ...client.cache import Cache
from ...protocol.errors import LocalError
from ...protocol.messages.presence import ModelOffer
from ...protocol.units import NodeId, parse_id
from ...scheduler.buyer.auction.sellers import Sellers
from ...scheduler.buyer.service import BuyerService
from ..limits import FASTEST_RANKED_MAX, MODEL_SEARCH_INTERVAL_S
from ..refusals import Refused
from .latency import LatencyHistory
from .token_estimator import TokenEstimator

PINNED_MODEL = b"gateway/model/"  # journal prefix for the model id that a name first resolved to


@dataclass(frozen=True, slots=True)
class Market:
    """One buyer's view of the models on offer.

    If `only` is not empty, only those nodes are used. The cheapest node is preferred, or with `fastest` the fastest. A
    model name can override this with the suffix `:cheapest`, `:fastest` or `:NODE_ID`. `usd_per_cyx` is the exchange
    rate that the buyer configured; 0 hides all dollar amounts.
    """

    service: BuyerService
    only: frozenset[NodeId] = frozenset()
    fastest: bool = False
    usd_per_cyx: float = 0.0
    token_estimator: TokenEstimator = field(default_factory=TokenEstimator)
    latencies: LatencyHistory = field(default_factory=LatencyHistory)
    _survey_lock: trio.Lock = field(default_factory=trio.Lock)
    _recent_survey: Cache[None, bool] = field(default_factory=lambda: Cache(1, MODEL_SEARCH_INTERVAL_S))

    async def refresh(self) -> None:
        """Survey the live nodes, unless the last survey is still fresh."""
        if not self.service.presence.exchange.is_fresh(b""):
            await self.service.presence.exchange.survey()

    async def models(self) -> tuple[ModelProviders, ...]:
        """Return all available models, sorted by name."""
        await self.refresh()
        return group_by_model(self._offers())

    async def find(self, name: str, *, vectors: bool | None = None, judged: bool = False) -> ModelProviders:
        """Return the model with this name or id, and the nodes that may serve it.

        Raises Refused, listing the available names, if no node serves it. Raises LocalError if the name is ambiguous,
        if `vectors` disagrees with whether it is an embedding model, or if `judged` is set and jurors cannot verify it.
        """
        await self.service.presence.refresh_models()
        providers = self._resolve(name)
        if providers is None:  # the model may be newer than the last survey
            await self._force_survey()
            providers = self._resolve(name)
        if providers is None:
            raise Refused(
                404,
                f"no node serves {name[:96]!r}",
                field="model",
                fix=alternative_models(self._offers(), vectors=bool(vectors)),
            )
        return (
            providers
            if vectors is None
            else check_model_kind(providers, self._offers(), vectors=vectors, judged=judged)
        )

    async def _force_survey(self) -> None:
        """Run one survey for all concurrent callers, because nodes rate-limit a peer that keeps asking."""
        async with self._survey_lock:
            if not self._recent_survey.get(None):
                await self.service.presence.exchange.survey()
                self._recent_survey.put(None, True)

    def _resolve(self, name: str) -> ModelProviders | None:
        offers = self._offers()
        if (providers := self._resolve_pinned(name, offers)) is not None:
            return self._with_sellers(providers, fastest=self.fastest)
        name, _, suffix = name.removesuffix(":latest").rpartition(":")
        if suffix in ("cheapest", "fastest"):
            providers = self._resolve_pinned(name, offers)
            return None if providers is None else self._with_sellers(providers, fastest=suffix == "fastest")
        node = _parse_node_id(suffix)
        providers = model_named(name, {node: offers[node]}) if node in offers else None
        return None if providers is None else replace(providers, sellers=Sellers(only=frozenset(providers.nodes)))

    def _resolve_pinned(self, name: str, offers: Offers) -> ModelProviders | None:
        """Resolve a name to the same model as on its first use, even after a restart.

        A node that serves another model under that name can thus neither deceive users nor make the name ambiguous.
        """
        journal = self.service.party.journal
        key = PINNED_MODEL + name.encode(errors="replace")
        pinned_id = journal.get(key)
        alias = latest_alias(name)
        exact = any(model_offer.name == name for offer in offers.values() for model_offer in offer.models)
        inherited = None if exact else journal.get(PINNED_MODEL + alias.encode(errors="replace"))
        providers = model_named(name, offers, pinned_id or inherited or b"")
        if (
            providers is not None
            and pinned_id is None
            and any(model_offer.name in (name, alias) for model_offer in providers.nodes.values())
        ):
            journal.put(key, providers.model)
        return providers

    def _with_sellers(self, providers: ModelProviders, *, fastest: bool) -> ModelProviders:
        ranking = self.latencies.fastest(providers)[:FASTEST_RANKED_MAX] if fastest else ()
        return replace(providers, sellers=Sellers(only=self.only, first=ranking))

    def _offers(self) -> Offers:
        return restrict_to(self.service.presence.alive(), self.only)


def group_by_model(offers: Offers) -> tuple[ModelProviders, ...]:
    """Group the offers by model, sorted by name."""
    by_model = dict[bytes, dict[NodeId, ModelOffer]]()
    for node, offer in offers.items():
        for model_offer in offer.models:
            by_model.setdefault(model_offer.model, {})[node] = model_offer
    # Each model gets the name that most of its nodes use.
    models = [
        ModelProviders(mode(model_offer.name for model_offer in nodes.values()), model, nodes)
        for model, nodes in by_model.items()
    ]
    return tuple(sorted(models, key=lambda model: (model.name, model.model)))


def _parse_node_id(name: str) -> NodeId:
    """Parse a node id. An invalid one yields the empty id, which matches no node."""
    try:
        return NodeId(parse_id(name, field="model"))
    except LocalError:
        return NodeId(b"")
