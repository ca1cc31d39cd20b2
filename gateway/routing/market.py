"""Finds the models that live nodes serve, and decides which nodes may answer a request.

A buyer receives no gossip, so the nodes are surveyed on demand.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from hashlib import sha256
from statistics import mode
from typing import Protocol

import trio

from ...client.cache import Cache
from ...extensions.serving.buyer.asking import (
    OWN_MODEL_HINT,
    alternative_models,
    check_model_kind,
    latest_alias,
    model_named,
    restrict_to,
)
from ...extensions.serving.buyer.chat.naming import hub_model
from ...extensions.serving.router.hosts import Hosts, Preparations
from ...extensions.serving.router.latency import LatencyHistory
from ...extensions.serving.router.providers import HostedModel, ModelProviders, Offers
from ...protocol.errors import LocalError
from ...protocol.messages.presence import ModelOffer
from ...protocol.units import NodeId, parse_id
from ...scheduler.buyer.auction.sellers import Sellers
from ...scheduler.buyer.service import BuyerService
from ..limits import FASTEST_RANKED_MAX, MODEL_SEARCH_INTERVAL_S
from ..refusals import Refused
from .token_estimator import TokenEstimator

PINNED_MODEL = b"gateway/model/"  # journal prefix for the model id that a name first resolved to


class OwnModels(Protocol):
    """The fine-tuned models of one API key."""

    def names(self) -> Mapping[str, HostedModel | None]:
        """Return their names, each with its model if that has been read."""

    async def find(self, text: str, *, may_be_public: bool = True) -> HostedModel | str | None:
        """Return the model of this name, or None. For one that its owner has published, return its id."""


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
    own_models: OwnModels | None = None  # set in the copy that serves one request
    may_use_token: bool = True  # whether that request's key may use the owner's Hugging Face token
    _preparations: Preparations = field(default_factory=Preparations)
    _survey_lock: trio.Lock = field(default_factory=trio.Lock)
    _recent_survey: Cache[None, bool] = field(default_factory=lambda: Cache(1, MODEL_SEARCH_INTERVAL_S))

    @property
    def hosts(self) -> Hosts:
        return Hosts(self.service, self._preparations)

    async def refresh(self) -> None:
        """Survey the live nodes unless the last survey is still fresh, and wait for one that is running."""
        presence = self.service.presence
        if self._survey_lock.locked() or not (presence.exchange.is_fresh(b"") and presence.alive()):
            await self._force_survey()

    async def models(self) -> tuple[ModelProviders, ...]:
        """Return the served models sorted by name, and then the key's own."""
        await self.refresh()
        models = list(group_by_model(self._offers()))
        served_names = {model.name for model in models}
        for name, adapter in ({} if self.own_models is None else self.own_models.names()).items():
            if name not in served_names:
                nodes = {} if adapter is None else self._known(adapter, Sellers()).nodes
                models.append(ModelProviders(name, sha256(name.encode()).digest(), nodes))
        return tuple(models)

    async def find(
        self, name: str, *, vectors: bool | None = None, judged: bool = False, for_job: bool = False
    ) -> ModelProviders:
        """Return the model with this name or id, and the nodes that may serve it.

        Raises Refused, listing the available names, if no node serves it. Raises LocalError if the name is ambiguous,
        if `vectors` disagrees with whether it is an embedding model, or if `judged` is set and jurors cannot verify it.
        With `for_job`, the hub is not searched. The key's own models come before served ones of the same name.
        """
        stem, sellers = self._split_node(name)
        own_model = None if self.own_models is None else await self.own_models.find(stem)
        if isinstance(own_model, str):
            name = own_model + name.removesuffix(":latest").removeprefix(stem)
        providers = self._hosted(own_model, sellers) if isinstance(own_model, HostedModel) else self._resolve(name)
        if providers is None:  # the model may be newer than the last survey
            await self._force_survey()
            providers = self._resolve(name) or (None if vectors or for_job else await self._find_on_hub(name))
        if providers is None:
            fix = alternative_models(self._offers(), vectors=bool(vectors))
            if self.own_models is not None and not vectors:
                fix += f"; {OWN_MODEL_HINT}"
            raise Refused(404, f"no node serves {name[:96]!r}", field="model", fix=fix)
        return (
            providers
            if vectors is None
            else check_model_kind(providers, self._offers(), vectors=vectors, judged=judged)
        )

    async def find_own(self, name: str) -> tuple[HostedModel, Sellers]:
        """Return one of the key's own models, and the nodes that may serve it. Raises LocalError."""
        model = None if self.own_models is None else await self.own_models.find(name, may_be_public=False)
        if not isinstance(model, HostedModel):
            raise Refused(404, f"{name[:96]!r} is no fine-tuning of yours", field="model", fix="see GET /v1/models")
        return replace(model, may_use_token=self.may_use_token), self._hosted(model, Sellers()).sellers

    async def _find_on_hub(self, name: str) -> ModelProviders | None:
        name, sellers = self._split_node(name)
        try:
            if (model := hub_model(name, self.service.party.policy)) is None:
                return None
            providers = self._hosted(model, sellers)
            if not providers.nodes and providers.hosted is not None:
                await self.hosts.check(providers.hosted, providers.sellers)
        except LocalError as error:
            raise Refused(404, error.message, field="model", fix=error.fix) from None
        return providers

    def _hosted(self, model: HostedModel, sellers: Sellers) -> ModelProviders:
        """Return a hosted model for the request's node, or else for the permitted nodes that its training had."""
        if model.is_private and any(nodes and nodes.isdisjoint(model.only) for nodes in (sellers.only, self.only)):
            raise LocalError(
                "is served only by the nodes of the gateway's home", field="model", fix="permit one of them"
            )
        sellers = Sellers(only=sellers.only or model.only & self.only)
        return self._known(model, sellers.restricted_to(self.only))

    def _known(self, model: HostedModel, sellers: Sellers) -> ModelProviders:
        return self.hosts.known(replace(model, may_use_token=self.may_use_token), sellers)

    @staticmethod
    def _split_node(name: str) -> tuple[str, Sellers]:
        """Remove the routing suffix of a hosted model's name. One node serves it, so only a node's id has an effect."""
        name = name.removesuffix(":latest")
        stem, _, suffix = name.rpartition(":")
        if stem and (node := _parse_node_id(suffix)):
            return stem, Sellers(only=frozenset({node}))
        return stem if stem and suffix in ("cheapest", "fastest") else name, Sellers()

    async def _force_survey(self) -> None:
        """Run one survey for all concurrent callers, because nodes rate-limit a peer that keeps asking."""
        async with self._survey_lock:
            if not self._recent_survey.get(None):
                await self.service.presence.exchange.survey()
                self._recent_survey[None] = True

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
