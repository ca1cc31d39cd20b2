"""Serves the private models of a node's registry to the identities of its own home.

They are a gateway's fine-tunes that cannot travel as adapters, for example because their base is a local folder. As
with an adapter, the buyer gets the offer in answer to a HostRequest, and nobody else sees or buys it.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import trio

from .....executor.limits import MODEL_POLL_INTERVAL_S
from .....protocol.causes import shortened
from .....protocol.messages.hosting import HostStatus, HubModel
from .....protocol.pool_ids import model_pool
from .....protocol.units import NodeId
from .....scheduler.node import Node
from ...models.home_registry import PRIVATE_PREFIX, home_identities
from ...models.registry import ModelRegistry
from ...models.served import ServedModel


@dataclass(frozen=True, slots=True)
class PrivateModels:
    """The private models of one node. The keys of those who may use them lie in `home`."""

    node: Node
    registry: ModelRegistry
    home: Path

    async def answer(self, buyer: NodeId, model: HubModel) -> HostStatus:
        """Return the status of a private model, and from then on sell it to this buyer."""
        identities = home_identities(self.home)
        if buyer in identities and ((entry := self._find(model)) is None or entry.reason):
            await self.registry.refresh()  # The record may be newer than the last refresh.
        if buyer not in identities or (entry := self._find(model)) is None:
            return HostStatus(state="refused", reason="the node has no such model", fix="see cyxnode models list")
        if (offer := entry.offer()) is None:
            return HostStatus(state="failed", reason=shortened(entry.reason))
        self.node.bidder.private_pools[model_pool(offer.model)] = identities
        if not entry.is_requested:
            entry.is_requested = True
            self.node.party.nursery.start_soon(self._release_when_published, entry)
        self.node.update_pools()
        return HostStatus(state="ready", offer=offer)

    def _find(self, model: HubModel) -> ServedModel | None:
        entries = (entry for entry in self.registry.served if entry.is_private)
        return next(
            (entry for entry in entries if PRIVATE_PREFIX + entry.registered.id.hex() == model.repository), None
        )

    async def _release_when_published(self, entry: ServedModel) -> None:
        """Drop the limit on a model's pool once the model is removed, or `models add` has made it a public one."""
        model = entry.registered.id
        while self._is_private(model):  # noqa: ASYNC110 -- the registry polls its folder too
            await trio.sleep(MODEL_POLL_INTERVAL_S)
        entry.is_requested = False
        self.node.bidder.private_pools.pop(model_pool(model), None)

    def _is_private(self, model: bytes) -> bool:
        return any(entry.registered.id == model and entry.is_private for entry in self.registry.served)
