"""Fetches the fields of model offers that gossip leaves out, and a context length above GOSSIPED_CONTEXT_MAX."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import structlog
import trio
from msgspec import UNSET
from msgspec.structs import fields, replace

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.envelope import open_as
from ...protocol.errors import CyxError
from ...protocol.limits.presence import DETAILS_AGE_MAX_S, DETAILS_AT_ONCE, DETAILS_TIMEOUT_S
from ...protocol.limits.shared import PEERS_KNOWN_MAX
from ...protocol.messages.presence import Capability, ModelOffer
from ...protocol.units import NodeId, base58
from ..wire.protocols import OFFERS
from ..wire.wire import Wire

GOSSIPED_CONTEXT_MAX = 65_536
_ABSENT_FIELDS: dict[str, Any] = {info.name: UNSET for info in fields(ModelOffer) if info.default is UNSET}
log = structlog.get_logger()


def without_details(capability: Capability) -> Capability:
    """Return a capability record as protocol 3 gossips it."""
    offers = (
        replace(offer, context_length=min(offer.context_length, GOSSIPED_CONTEXT_MAX), **_ABSENT_FIELDS)
        for offer in capability.models
    )
    return replace(capability, models=tuple(offers))


@dataclass(slots=True)
class _NodeDetails:
    offers: dict[bytes, ModelOffer] = field(default_factory=dict)  # The whole offers, by model id.
    states: dict[bytes, tuple[bytes, bool]] = field(default_factory=dict)  # `_model_states` at the last request.
    due_s: float = 0.0
    retry_delay_s: float = DETAILS_TIMEOUT_S


@dataclass(slots=True)
class ModelDetails:
    """A buyer's cache of the providers' whole offers."""

    wire: Wire
    _nodes: BoundedDict[NodeId, _NodeDetails] = field(default_factory=lambda: BoundedDict(PEERS_KNOWN_MAX))
    _is_used: bool = False

    def completed(self, node: NodeId, capability: Capability) -> Capability:
        """Return a gossiped record with its offers' details. A new model is left out until the next `refresh`."""
        if not (self._is_used and capability.models):
            return capability
        details = self._nodes.get(node) or _NodeDetails()
        offers = (
            _with_details(offer, details.offers.get(offer.model, offer))
            for offer in capability.models
            if offer.model in details.states
        )
        return replace(capability, models=tuple(offers))

    def has_new_models(self, capabilities: Mapping[NodeId, Capability]) -> bool:
        """Return whether `completed` leaves out any model of these records."""
        return any(
            len(self.completed(node, record).models) < len(record.models) for node, record in capabilities.items()
        )

    async def refresh(self, capabilities: Mapping[NodeId, Capability]) -> None:
        """Ask up to DETAILS_AT_ONCE providers whose details are missing or outdated, the longest due first."""
        self._is_used = True
        due_times = {node: self._due_s(node, record) for node, record in capabilities.items() if record.models}
        async with trio.open_nursery() as nursery:
            for node in sorted(due_times, key=due_times.__getitem__)[:DETAILS_AT_ONCE]:
                if due_times[node] <= trio.current_time():
                    nursery.start_soon(self._fetch, node, capabilities[node])

    def _due_s(self, node: NodeId, capability: Capability) -> float:
        details = self._nodes.get(node)
        return details.due_s if details is not None and details.states == _model_states(capability) else 0.0

    async def _fetch(self, node: NodeId, capability: Capability) -> None:
        details = self._nodes.get(node) or _NodeDetails()
        try:
            response = await self.wire.transport.request(node, OFFERS, b"", timeout_s=DETAILS_TIMEOUT_S)
            offers = open_as(response, self.wire.genesis, Capability).message.models
        except CyxError as error:
            log.info("could not read a node's model offers", peer=base58(node), cause=str(error))
            details.due_s = trio.current_time() + details.retry_delay_s
            details.retry_delay_s = min(2 * details.retry_delay_s, DETAILS_AGE_MAX_S)
        else:
            details = _NodeDetails({offer.model: offer for offer in offers})
            is_complete = all(offer.model in details.offers for offer in capability.models)
            details.due_s = trio.current_time() + (DETAILS_AGE_MAX_S if is_complete else details.retry_delay_s)
        details.states = _model_states(capability)
        self._nodes[node] = details


def _model_states(capability: Capability) -> dict[bytes, tuple[bytes, bool]]:
    """Return each model's back end and whether it is loaded. Its details may change along with either."""
    return {offer.model: (offer.backend, offer.warm) for offer in capability.models}


def _with_details(offer: ModelOffer, whole_offer: ModelOffer) -> ModelOffer:
    return replace(offer, **{name: getattr(whole_offer, name) for name in ("context_length", *_ABSENT_FIELDS)})
