"""Chooses the node for an adapter or a hub model, and has it prepare the model. Preparing is free.

While a node prepares the model, `chat` gives up on it after ten minutes without progress, or after twelve hours.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256

import msgspec
import trio
from msgspec import structs

from ....client import limits
from ....common.text import plain, size_text
from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import CyxError, LocalError, RemoteError, TransientError
from ....protocol.limits.hosting import HOSTING_POLL_S
from ....protocol.messages.hosting import PREPARING_STATES, HostRequest, HostStatus, HubModel
from ....protocol.messages.presence import ModelOffer
from ....protocol.units import NodeId, base58
from ....scheduler.buyer.auction.sellers import Sellers
from ....scheduler.buyer.named_nodes import absence_error, find_named_nodes
from ....scheduler.buyer.service import BuyerService
from ....scheduler.wire.protocols import HOSTING
from ....scheduler.wire.supervision import plain_nursery
from ..models.on_demand import on_demand_rules
from .gated import access_proof, check_public
from .providers import FIND_TIMEOUT_S, POLL_INTERVAL_S, HostedModel, ModelProviders, Offers
from .uploads import sharing_uploads

LAST_HOST = b"chat/host/"  # the journal's prefix for the node that last served a model
GATED_MODEL = b"chat/gated/"  # and for a repository to which this buyer has proved its access
_ACTIVITIES = {
    "waiting": "waits",
    "checking": "checks {}",
    "receiving": "receives the adapter",
    "downloading": "downloads {}",
    "converting": "converts {}",
    "loading": "loads {}",
}


@dataclass(frozen=True, slots=True)
class LoadProgress:
    """What a node is doing to prepare a model. `total_bytes` is 0 if that step has no known size."""

    activity: str
    done_bytes: int = 0
    total_bytes: int = 0

    @property
    def fraction(self) -> float:
        return min(1.0, self.done_bytes / self.total_bytes) if self.total_bytes else 0.0

    @property
    def amount(self) -> str:
        return f"{size_text(self.done_bytes)} of {size_text(self.total_bytes)}" if self.total_bytes else ""


OnProgress = Callable[[LoadProgress], None]


@dataclass(slots=True)
class _Preparation:
    """The shared state of all requests for one model. Only the holder of `lock` talks to nodes."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    access: bytes | None = None
    is_public: bool = False  # The hub has said so.
    offers: dict[NodeId, ModelOffer] = field(default_factory=dict)  # of the host, if a node has prepared the model
    host_silence: str = ""  # the error message, if the host did not answer the last request for the model
    ready_at: float = -math.inf


class Preparations(BoundedDict[bytes, _Preparation]):
    """The state of the recently used models, which several `Hosts` may share."""

    def __init__(self) -> None:
        super().__init__(limits.HOSTED_MODELS_MAX)


@dataclass(slots=True)
class Hosts:
    """One buyer's view of the nodes that prepare models on request."""

    service: BuyerService
    _preparations: Preparations = field(default_factory=Preparations)

    async def store(self, model: HostedModel) -> HostedModel:
        """Move an adapter's weights from memory into the blob store, from which the chosen node downloads them."""
        if model.weights:
            await self.service.purchases.records.data.store.put(model.weights, until_ms=self._kept_until_ms())
        return replace(model, weights=b"")

    def known(self, model: HostedModel, sellers: Sellers) -> ModelProviders:
        """Return a model with its latest offer, or without nodes if it was never prepared. No node is asked."""
        preparation = self._preparations.get(_key(model))
        offers = {} if preparation is None else preparation.offers
        model_id = next((offer.model for offer in offers.values()), _key(model))
        return ModelProviders(model.name, model_id, offers, sellers, model)

    def forget(self, model: HostedModel) -> None:
        """Make the next `prepare` ask again, because the node has failed or may have dropped the model."""
        self._preparation_of(model).ready_at = -math.inf

    async def refresh(self) -> None:
        """Survey the live nodes unless that was done just now. A buyer gets no gossip, so its list of them expires."""
        presence = self.service.presence
        if not presence.exchange.is_fresh(b"") or not presence.alive():
            await presence.exchange.survey()

    async def check(self, model: HostedModel, sellers: Sellers) -> None:
        """Raise the error of `prepare` if no node is willing to serve a model. Nothing is sent or loaded."""
        errors = list[CyxError]()
        if not await self._willing_nodes(model, await self._candidates(model, sellers), errors):
            raise _most_hopeful(errors)

    async def best_node(self, model: HostedModel, sellers: Sellers) -> NodeId:
        """Return the node that `prepare` would try first, even if it is paused. Nothing is sent or loaded.

        Raises LocalError if all nodes refuse the model, and TransientError if none is online.
        """
        candidates = await self._candidates(model, sellers)
        errors = list[CyxError]()
        nodes = self._familiar_nodes(model, candidates) or await self._willing_nodes(model, candidates, errors)
        if not nodes and all(isinstance(error, LocalError) for error in errors):
            raise errors[0]
        return next(iter(nodes or candidates))

    async def prepare(
        self, model: HostedModel, sellers: Sellers, on_progress: OnProgress = lambda progress: None
    ) -> ModelProviders:
        """Wait until one node is ready to sell conversations with a stored model, and return its offer.

        Raises LocalError if all nodes refuse the model, and TransientError if a later attempt may succeed.
        """
        preparation = self._preparation_of(model)
        async with preparation.lock:
            is_fresh = trio.current_time() < preparation.ready_at + limits.HOST_READY_TTL_S
            if not is_fresh or not all(map(limited_sellers(model, sellers).admit, preparation.offers)):
                node, offer = await self._prepare_anywhere(model, sellers, on_progress)
                journal = self.service.party.journal
                if node != journal.get(LAST_HOST + _key(model)):
                    journal.put(LAST_HOST + _key(model), node)
                preparation.offers = {node: offer}
                preparation.host_silence = ""
                preparation.ready_at = trio.current_time()
            ((node, offer),) = preparation.offers.items()
        self.service.providers.private_offers[node, offer.model] = offer
        return ModelProviders(model.name, offer.model, {node: offer}, Sellers(only=frozenset({node})), model)

    async def _prepare_anywhere(
        self, model: HostedModel, sellers: Sellers, on_progress: OnProgress
    ) -> tuple[NodeId, ModelOffer]:
        """Try the nodes that already know the adapter, and only then tell other nodes about it.

        The host, which has served the model to this router, comes last if it has failed or its heartbeats are missing.
        It may only have stood still, and may be the one node with the base model. Once it has not answered, it is asked
        only while it is listed as alive.
        """
        preparation = self._preparation_of(model)
        hosts = list(filter(limited_sellers(model, sellers).admit, preparation.offers))
        errors = list[CyxError]()
        try:
            candidates = await self._candidates(model, sellers)
        except TransientError as error:
            errors.append(error)
            candidates = {}

        async def first_ready(nodes: list[NodeId]) -> tuple[NodeId, ModelOffer] | None:
            for node in nodes:
                try:
                    return node, await self._prepare_on(node, model, on_progress)
                except CyxError as error:
                    errors.append(error)
                    if node in hosts:
                        preparation.host_silence = error.message if isinstance(error, _NoAnswer) else ""
            return None

        known = dict.fromkeys(self._familiar_nodes(model, candidates) + hosts)
        familiar = [node for node in known if node in candidates and node not in sellers.last]
        if ready := await first_ready(familiar):
            return ready
        others = {node: offer for node, offer in candidates.items() if node not in familiar + hosts}
        willing = sorted(await self._willing_nodes(model, others, errors), key=sellers.turn)
        last = [node for node in hosts if node not in familiar and (node in candidates or not preparation.host_silence)]
        if ready := await first_ready(willing[: limits.HOSTS_TRIED_MAX - len(familiar)] + last):
            return ready
        if hosts and preparation.host_silence:
            errors.append(_HostAway(preparation.host_silence))
        raise _most_hopeful(errors)

    def _familiar_nodes(self, model: HostedModel, candidates: Offers) -> list[NodeId]:
        """Return the node that has served a model last and the one that has trained it, if they are candidates."""
        last_host = NodeId(self.service.party.journal.get(LAST_HOST + _key(model)) or b"")
        return [node for node in dict.fromkeys((last_host, model.trainer)) if node and node in candidates]

    async def _candidates(self, model: HostedModel, sellers: Sellers) -> Offers:
        presence = self.service.presence
        only = limited_sellers(model, sellers).only
        await self.refresh()
        # A bootstrap node's list may be outdated and show only a juror. The next survey asks that juror.
        with trio.move_on_after(FIND_TIMEOUT_S):
            while not only and all(offer.judge_only for offer in presence.alive().values()):
                await trio.sleep(POLL_INTERVAL_S)
                await presence.exchange.survey()
        if only.isdisjoint(presence.alive()):
            await find_named_nodes(presence, only)
        if (absence := absence_error(only, presence.alive())) is not None:
            if model.is_private:
                raise TransientError(f"only a node of this home serves {plain(model.name)}", fix="run cyxnode up")
            note = "" if sellers.only else "; the fine-tuning was limited to it, so name another node to use that"
            raise TransientError(f"{absence.message}{note}")
        providers = {
            node: offer
            for node, offer in presence.alive().items()
            if limited_sellers(model, sellers).admit(node) and not offer.judge_only
        }
        if not providers:
            raise TransientError(f"no provider is online to serve {plain(model.name)}")
        await on_demand_rules(self.service.party.policy).prepare_buyer(self.service)
        return providers

    async def _willing_nodes(self, model: HostedModel, candidates: Offers, errors: list[CyxError]) -> list[NodeId]:
        """Return the nodes that would serve a model, the best first, and add the others' reasons to `errors`."""
        source = model.source
        if source.adapter is not None:  # A template may hold a confidential system prompt.
            source = structs.replace(source, adapter=structs.replace(source.adapter, chat_template=""))
        now_ms = self.service.party.wire.clock.unix_ms()
        statuses = dict[NodeId, HostStatus]()

        async def probe(node: NodeId) -> None:
            try:
                statuses[node] = await self._ask(node, model, source, start=False, within_s=limits.HOST_ANSWER_S)
                timeout.deadline = min(timeout.deadline, trio.current_time() + limits.HOST_PROBE_GRACE_S)
            except CyxError as error:
                errors.append(error)

        def rank(node: NodeId) -> tuple[bool, bool, bool, bool, int]:
            offer = candidates[node]
            status = statuses.get(node, HostStatus(state="available"))
            has_base = 0 < status.total_bytes <= status.done_bytes
            is_training = offer.free_at_ms > now_ms
            return (
                status.state == "available",
                is_training,
                offer.device != "cuda",
                not has_base,
                offer.rate_micro_per_s,
            )

        with trio.CancelScope() as timeout:
            async with plain_nursery() as nursery:
                for node in sorted(candidates, key=rank)[: limits.HOSTS_PROBED_MAX]:
                    nursery.start_soon(probe, node)
        return sorted(statuses, key=rank)

    async def _prepare_on(self, node: NodeId, model: HostedModel, on_progress: OnProgress) -> ModelOffer:
        """Let one node download the model's files from this process, and wait for its offer."""
        probe = partial(self._ask, node, model, model.source, start=False, within_s=limits.HOST_ANSWER_S)
        async with sharing_uploads(self.service, node, model, self._kept_until_ms(), probe):
            return await self._poll(node, model, on_progress)

    async def _poll(self, node: NodeId, model: HostedModel, on_progress: OnProgress) -> ModelOffer:
        """Repeat the request for as long as the node advances. One that has begun gets more time to reconnect."""
        within_s = limits.HOST_ANSWER_S
        latest_end = trio.current_time() + limits.HOST_PREPARATION_MAX_S
        previous_status = None
        polled_at = trio.current_time()
        node_name = self.name_of(node)  # Its record expires during a long wait.
        with trio.move_on_after(limits.HOST_STALLED_S) as timeout:
            while (status := await self._ask(node, model, model.source, start=True, within_s=within_s)).offer is None:
                within_s = limits.HOST_RECONNECT_S
                if status != previous_status and status.state in PREPARING_STATES:
                    previous_status = status
                    timeout.deadline = min(latest_end, trio.current_time() + limits.HOST_STALLED_S)
                    activity = f"{node_name} {_ACTIVITIES[status.state].format(model.source.repository)}"
                    activity += f": {plain(status.reason)}" if status.reason else ""
                    on_progress(LoadProgress(activity, status.done_bytes, status.total_bytes))
                await trio.sleep_until(polled_at + HOSTING_POLL_S)
                polled_at = trio.current_time()
            return status.offer
        raise TransientError(f"{node_name} has stalled while it prepared {plain(model.name)}")

    async def _ask(
        self, node: NodeId, model: HostedModel, source: HubModel, *, start: bool, within_s: float
    ) -> HostStatus:
        """Return a node's status for a model. Raises if the node refuses it or has failed."""
        preparation = self._preparation_of(model)
        sequential = model.is_sequential or msgspec.UNSET
        request = HostRequest(model=source, start=start, access=preparation.access, sequential=sequential)
        journal = self.service.party.journal
        gated_key = GATED_MODEL + source.repository.lower().encode()
        if journal.get(gated_key):  # A node that has seen the proof does not ask for it again.
            await self._check_permitted(model)
        status = await self._send(node, request, within_s)
        if status.state == "gated":
            await self._check_permitted(model)
            journal.put(gated_key, b"1")
            preparation.access = await trio.to_thread.run_sync(access_proof, source, self.service.party.me)
            status = await self._send(node, structs.replace(request, access=preparation.access), within_s)
        problem = plain(f"{self.name_of(node)} cannot serve {model.name}: {status.reason}")
        if status.state in ("refused", "gated"):
            raise LocalError(problem, field="model", fix=plain(status.fix))
        if status.state == "failed":
            raise TransientError(problem, fix=plain(status.fix))
        return status

    async def _check_permitted(self, model: HostedModel) -> None:
        """Raise LocalError if a model that may not use the buyer's token needs it."""
        preparation = self._preparation_of(model)
        if not (model.may_use_token or preparation.is_public):
            await trio.to_thread.run_sync(check_public, model.source.repository)
            preparation.is_public = True

    async def _send(self, node: NodeId, request: HostRequest, within_s: float) -> HostStatus:
        try:
            return (await self.service.party.wire.ask(node, HOSTING, request, HostStatus, within_s=within_s)).message
        except (TransientError, RemoteError) as error:
            raise _NoAnswer(f"{self.name_of(node)} does not answer the request for a model: {error}") from None

    def _preparation_of(self, model: HostedModel) -> _Preparation:
        preparation = self._preparations.get(_key(model)) or _Preparation()
        self._preparations[_key(model)] = preparation
        return preparation

    def name_of(self, node: NodeId) -> str:
        offer = self.service.presence.alive().get(node)
        display_name = "" if offer is None else offer.display_name
        return plain(self.service.party.wire.members.home_of(node) or display_name or base58(node)[:8])

    def _kept_until_ms(self) -> int:
        return self.service.party.wire.clock.unix_ms() + round(1_000 * limits.ADAPTER_STORED_S)


class _NoAnswer(TransientError):
    """A node is unreachable, which says nothing about the model."""


class _HostAway(TransientError):
    """The node that has served a model is unreachable, and will probably serve it again."""


def _key(model: HostedModel) -> bytes:
    return sha256(msgspec.msgpack.encode(model.source) + (b"" if model.may_use_token else b"public")).digest()


def limited_sellers(model: HostedModel, sellers: Sellers) -> Sellers:
    """Keep an adapter on the nodes to which its training was limited, unless the user names nodes.

    No node of another home is ever asked for a private model.
    """
    return replace(sellers, only=model.only if model.is_private else sellers.only or model.only)


def is_buyers_fault(error: CyxError) -> bool:
    """Return whether only the buyer can mend an error, which is not true of a node's refusal of the model."""
    return isinstance(error, LocalError) and error.field != "model"


def _most_hopeful(errors: list[CyxError]) -> CyxError:
    """Choose the error that says most about how the model can still be served."""

    def rank(error: CyxError) -> int:
        match error:
            case _NoAnswer():
                return 4
            case LocalError():
                return 1 if is_buyers_fault(error) else 3
            case _HostAway():
                return 2
            case _:  # A willing node has failed for now.
                return 0

    return min(errors, key=rank)
