"""Which models live nodes serve, and who of them is to answer.

Who sells nothing hears no gossip, so nodes are asked when somebody wants to know.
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
from ..limits import FASTEST_ASKED, SOUGHT_AGAIN_S
from ..refusals import Refused
from .latency import LatencyHistory
from .token_estimator import TokenEstimator

MEANT = b"gateway/model/"  # the model that a name meant when it was asked first


@dataclass(frozen=True, slots=True)
class Market:
    """As one buyer sees it. `only` are those from whom it buys, if there are any. Who of them answers is the cheapest,
    or the `fastest`, unless the name of a model says otherwise: after a colon it may have `cheapest`, `fastest`, or the
    id of a node. `usd_per_cyx` is what the buyer says that a CYX is worth; 0: nothing is said in dollars."""

    service: BuyerService
    only: frozenset[NodeId] = frozenset()
    fastest: bool = False
    usd_per_cyx: float = 0.0
    token_estimator: TokenEstimator = field(default_factory=TokenEstimator)
    paces: LatencyHistory = field(default_factory=LatencyHistory)
    _seeking: trio.Lock = field(default_factory=trio.Lock)
    _sought: Cache[None, bool] = field(default_factory=lambda: Cache(1, SOUGHT_AGAIN_S))

    async def look(self) -> None:
        """Ask who is there, unless that was a moment ago."""
        if not self.service.presence.exchange.is_fresh(b""):
            await self.service.presence.exchange.survey()

    async def models(self) -> tuple[ModelProviders, ...]:
        """All that can be asked, by name."""
        await self.look()
        return served(self._offers())

    async def find(self, name: str, *, vectors: bool | None = None, judged: bool = False) -> ModelProviders:
        """The model of this name or id, and who is to answer. Refused with the names that there are; LocalError for a
        name of several, and for a model that answers in words where `vectors` are wanted, or the other way round, or
        cannot be `judged`."""
        found = self._wanted(name)
        if found is None:  # it may be new
            await self._seek()
            found = self._wanted(name)
        if found is None:
            raise Refused(
                404,
                f"no node serves {name[:96]!r}",
                field="model",
                fix=alternative_models(self._offers(), vectors=bool(vectors)),
            )
        return found if vectors is None else check_model_kind(found, self._offers(), vectors=vectors, judged=judged)

    async def _seek(self) -> None:
        """Ask who is there, once for all who want to know just now: nodes slow down whoever asks without a pause."""
        async with self._seeking:
            if not self._sought.get(None):
                await self.service.presence.exchange.survey()
                self._sought.put(None, True)

    def _wanted(self, name: str) -> ModelProviders | None:
        offers = self._offers()
        if (found := self._named(name, offers)) is not None:
            return self._sold(found, fastest=self.fastest)
        name, _, way = name.removesuffix(":latest").rpartition(":")
        if way in ("cheapest", "fastest"):
            found = self._named(name, offers)
            return None if found is None else self._sold(found, fastest=way == "fastest")
        node = _node(way)
        found = model_named(name, {node: offers[node]}) if node in offers else None
        return None if found is None else replace(found, sellers=Sellers(only=frozenset(found.nodes)))

    def _named(self, name: str, offers: Offers) -> ModelProviders | None:
        """As at the first time, also after a restart: who serves something else by the same name takes nobody in, and
        keeps nobody from the model."""
        journal = self.service.party.journal
        key = MEANT + name.encode(errors="replace")
        meant = journal.get(key)
        alias = latest_alias(name)
        exact = any(one.name == name for offer in offers.values() for one in offer.models)
        inherited = None if exact else journal.get(MEANT + alias.encode(errors="replace"))
        found = model_named(name, offers, meant or inherited or b"")
        if found is not None and meant is None and any(one.name in (name, alias) for one in found.nodes.values()):
            journal.put(key, found.model)
        return found

    def _sold(self, found: ModelProviders, *, fastest: bool) -> ModelProviders:
        first = self.paces.fastest(found)[:FASTEST_ASKED] if fastest else ()
        return replace(found, sellers=Sellers(only=self.only, first=first))

    def _offers(self) -> Offers:
        return restrict_to(self.service.presence.alive(), self.only)


def served(offers: Offers) -> tuple[ModelProviders, ...]:
    """Models with their nodes, by name."""
    found = dict[bytes, dict[NodeId, ModelOffer]]()
    for node, offer in offers.items():
        for one in offer.models:
            found.setdefault(one.model, {})[node] = one
    # by what most call it
    models = [ModelProviders(mode(one.name for one in nodes.values()), model, nodes) for model, nodes in found.items()]
    return tuple(sorted(models, key=lambda model: (model.name, model.model)))


def _node(name: str) -> NodeId:
    """Of that id, or nobody."""
    try:
        return NodeId(parse_id(name, field="model"))
    except LocalError:
        return NodeId(b"")
