"""Decides who may have a node download and serve a model that its owner has not added.

With a member list, a peer is known, so a node downloads what it asks for and waits for its slow uploads. Without one,
keys are free: a node serves only what its owner allows, and only to a buyer who has put money into the escrow. The
buyer and the provider take the same object from `on_demand_rules`, so that one asks for what the other grants.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from ....protocol.errors import LocalError, TransientError
from ....protocol.hub import REPOSITORY_PATTERN
from ....protocol.limits.trade import DATA_MIN_BYTES_PER_S, QUEUED_UPLOAD_MIN_BYTES_PER_S
from ....protocol.messages.hosting import HubModel
from ....protocol.network_policy import NetworkPolicy
from ....protocol.ports.ledger import Ledger
from ....protocol.units import NodeId
from ..gguf.published import parse_published

if TYPE_CHECKING:
    from ....scheduler.buyer.service import BuyerService


class OnDemandRules(Protocol):
    @property
    def downloading_modes(self) -> tuple[str, ...]:
        """The values of the owner's setting `on_demand` with which a node downloads a model that has no adapter."""

    @property
    def upload_min_bytes_per_s(self) -> int:
        """The speed below which the upload of an adapter is given up."""

    def hub_model(self, text: str) -> HubModel | None:
        """Return the model that OWNER/NAME or hf.co/OWNER/NAME:TAG stands for, or None. Raises LocalError."""

    async def prepare_buyer(self, service: BuyerService) -> None:
        """Do what `check_buyer` requires, before the buyer asks a node."""

    def check_model(self, model: HubModel) -> None:
        """Raise LocalError if no node may be asked for this model."""

    async def check_buyer(self, ledger: Ledger, buyer: NodeId) -> None:
        """Raise TransientError if a node should not prepare a model for this buyer."""


@dataclass(frozen=True, slots=True)
class ForMembers:
    downloading_modes: tuple[str, ...] = ("auto", "all")
    upload_min_bytes_per_s: int = QUEUED_UPLOAD_MIN_BYTES_PER_S

    def hub_model(self, text: str) -> HubModel | None:
        if (published := parse_published(text)) is not None:
            repository, tag = published
            return HubModel(repository=repository, gguf=tag.upper())
        return HubModel(repository=text) if "/" in text and re.match(REPOSITORY_PATTERN, text) else None

    async def prepare_buyer(self, service: BuyerService) -> None:
        """A member needs no balance."""

    def check_model(self, model: HubModel) -> None:
        """A member may name any model."""

    async def check_buyer(self, ledger: Ledger, buyer: NodeId) -> None:
        """Only members can connect."""


@dataclass(frozen=True, slots=True)
class ForAnybody:
    downloading_modes: tuple[str, ...] = ("all",)
    upload_min_bytes_per_s: int = DATA_MIN_BYTES_PER_S

    def hub_model(self, text: str) -> HubModel | None:
        if parse_published(text) is None:
            return None
        problem = f"no node serves {text}, and nodes download a published GGUF only on a network with a member list"
        raise LocalError(problem, field="model", fix=f"have a provider run: cyxnode models add NAME --from {text}")

    async def prepare_buyer(self, service: BuyerService) -> None:
        await service.funds.open_escrow()

    def check_model(self, model: HubModel) -> None:
        if model.gguf:
            problem = "a published GGUF can be named only on a network with a member list"
            raise LocalError(problem, fix="choose a served model")

    async def check_buyer(self, ledger: Ledger, buyer: NodeId) -> None:
        purse = await ledger.purse(buyer)
        if purse is None or not purse.balance:
            raise TransientError("the node prepares models only for buyers with an escrow balance")


def on_demand_rules(policy: NetworkPolicy) -> OnDemandRules:
    return ForMembers() if policy.downloads_on_request else ForAnybody()
