"""Answers buyers' HostRequests: decides whom the node serves, and how long it keeps each model.

Preparing a model is unpaid, and money may be free anyway. The limits therefore count models and bytes: for each home on
a network with a member list, and for all buyers together on an open one.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from .....executor.sandbox.sandbox import SandboxChoice
from .....node.config import OnDemand
from .....node.hub import HttpHub
from .....protocol.causes import shortened
from .....protocol.envelope import codec
from .....protocol.envelope.envelope import Signed
from .....protocol.errors import CyxError, ExecutionFailed, LocalError, TransientError
from .....protocol.limits import hosting as limits
from .....protocol.limits.conversation import CONVERSATION_IDLE_S
from .....protocol.limits.data import UNPAID_BYTES_PER_DAY
from .....protocol.messages.hosting import PREPARING_STATES, HostRequest, HostStatus, HubModel, config_proof
from .....protocol.pool_ids import model_pool
from .....protocol.slots import main_slot
from .....protocol.units import JobId, NodeId, base58
from .....scheduler.node import Node
from .....scheduler.wire.protocols import HOSTING
from .....scheduler.wire.supervision import plain_nursery, supervised
from .....scheduler.worker.awards.allowance import DailyAllowance
from ...gguf.errors import NeedsGgufFile
from ...models.home_registry import PRIVATE_PREFIX
from ...models.hosted import HostedFiles, warm_up
from ...models.on_demand import on_demand_rules
from ...models.registry import ModelRegistry
from ...models.served import ServedModel
from ...models.sharing import ModelDemand, SharedProcesses
from .early_conversion import EarlyConverter
from .preparation import Preparation, Resources, check_allowance
from .private import PrivateModels
from .published import PublishedPreparation
from .repository import Repositories, Repository
from .uploaded import UploadedPreparation

_OWNER_FIX = "ask its owner to run `cyxnode up --on-demand all`"
log = structlog.get_logger()


@dataclass(slots=True, eq=False)
class HostedModel:
    """A model that the node prepares or offers. Only a hub model without an adapter can have several buyers."""

    preparation: Preparation
    demand: ModelDemand = field(default_factory=ModelDemand)
    requested_at_s: float = field(default_factory=trio.current_time)
    entry: ServedModel | None = None
    became_ready: trio.Event = field(default_factory=trio.Event)
    failure: HostStatus | None = None
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    @property
    def is_ready(self) -> bool:
        return self.became_ready.is_set()

    @property
    def idle_s(self) -> float:
        """The time since the last request or response."""
        if self.entry is not None and self.entry.users:
            return 0.0
        return trio.current_time() - max(self.requested_at_s, self.entry.used_s if self.entry else 0.0)


class HostingService:
    """Serves hub models and adapters on one node. Create it with `serve_on_demand`."""

    def __init__(self, node: Node, resources: Resources, mode: OnDemand) -> None:
        self._node = node
        self._resources = resources
        self._rules = on_demand_rules(node.party.policy)
        self._may_download = mode in self._rules.downloading_modes
        self._processes = SharedProcesses(resources.registry)
        self._members = node.party.wire.members
        self._allowances: dict[str | None, DailyAllowance] = {}
        self.models: dict[bytes, HostedModel] = {}
        self.early_converter = EarlyConverter(node, resources, self._awaited_bases)

    async def answer(self, signed: Signed[HostRequest]) -> HostStatus:
        """Report on a model, and begin to prepare it if the request says so."""
        try:
            status = await self._answer(signed.sender, signed.message)
            hosted = self.models.get(self._key(signed.sender, signed.message.model))
            if status.state not in PREPARING_STATES or hosted is None:
                return status
            with trio.move_on_after(limits.HOSTING_POLL_S):  # The buyer need not wait for its next poll.
                await hosted.became_ready.wait()
            return self._status(hosted)
        except CyxError as error:
            return _failure_status(signed.message.model, error)

    async def _answer(self, buyer: NodeId, request: HostRequest) -> HostStatus:
        key = self._key(buyer, request.model)
        if key not in self.models or buyer not in self.models[key].demand.buyers:
            repository = await self._admit(buyer, request.model)
            if repository.gated and request.access != config_proof(repository.config, buyer):
                reason = f"{repository.name} is gated, and you have not proved that you have access"
                return HostStatus(state="gated", reason=reason, fix="request access, and run `hf auth login`")
            if not request.start:
                done_bytes = repository.weight_bytes - self._resources.missing_bytes(request.model, repository)
                return HostStatus(state="available", done_bytes=done_bytes, total_bytes=repository.weight_bytes)
            if key not in self.models and not self._make_room(buyer):
                reason = f"you already use {limits.HOSTED_PER_BUYER_MAX} models on this node"
                return HostStatus(state="waiting", reason=reason)
            self._start(key, buyer, request.model, repository)
        hosted = self.models[key]
        if request.start:
            hosted.requested_at_s = trio.current_time()
            if not (request.sequential or hosted.demand.is_concurrent):
                hosted.demand.is_concurrent = True
                self._processes.regroup()
            entry = hosted.entry
            if hosted.is_ready and entry and not entry.users and self._processes.needs_shorter_context(entry):
                hosted.scope.cancel()  # The buyer's next request prepares the model again.
        return self._status(hosted)

    def _key(self, buyer: NodeId, model: HubModel) -> bytes:
        """Identify a request. The model's id follows from the key, which is signed so that it reveals nothing."""
        owner = buyer if model.adapter or model.uploaded else b""
        return sha256(self._node.party.wire.key.sign(b"cyx/hosting/key" + owner + codec.encode(model))).digest()

    async def _admit(self, buyer: NodeId, model: HubModel) -> Repository:
        """Return the model's repository if the owner's settings allow the request."""
        if model.gguf and (model.adapter or model.uploaded):
            raise LocalError("an adapter cannot run on a published GGUF", fix="name the base model of its training")
        self._rules.check_model(model)
        if model.adapter is None and not self._may_download:
            raise LocalError("the node serves only the models that its owner has added", fix=_OWNER_FIX)
        if reason := self._resources.pause_reason():
            raise TransientError(reason)
        await self._rules.check_buyer(self._node.party.ledger, buyer)
        if model.uploaded:
            repository = Repository("", model.repository, "", False, b"", (), uploader=buyer, uploaded=model.uploaded)
        else:
            charge = partial(self._charge, buyer, limits.LOOKUP_COST_BYTES)
            repository = await self._resources.repositories.find(model, charge)
        if not self._may_download and self._resources.missing_bytes(model, repository):
            fix = _OWNER_FIX if model.uploaded else f"choose the node that trained the adapter, or {_OWNER_FIX}"
            raise LocalError(f"the node does not have {repository.name}, and downloads no model for a chat", fix=fix)
        return repository

    def _allowance(self, buyer: NodeId) -> DailyAllowance:
        home = self._members.home_of(buyer)
        bytes_per_day = UNPAID_BYTES_PER_DAY if home is None else limits.MEMBER_BYTES_PER_DAY
        return self._allowances.setdefault(home, DailyAllowance(bytes_per_day))

    def _charge(self, buyer: NodeId, count: int) -> None:
        check_allowance(self._allowance(buyer))
        self._allowance(buyer).spend(count)

    def _make_room(self, buyer: NodeId) -> bool:
        """Drop an idle model if a limit is reached. Return False if the buyer has to wait for one of its own."""
        check_allowance(self._allowance(buyer))
        home = self._members.home_of(buyer)
        home_keys = {buyer} if home is None else self._members.keys_of(home)
        models = [hosted for hosted in self.models.values() if not (hosted.failure or hosted.scope.cancel_called)]
        own_models = [hosted for hosted in models if hosted.preparation.buyer in home_keys]
        if len(own_models) >= limits.HOSTED_PER_BUYER_MAX:
            return _drop_idlest(own_models, limits.OUTCOME_KEPT_S)
        if len(models) >= limits.HOSTED_MAX and not _drop_idlest(models, CONVERSATION_IDLE_S):
            raise TransientError(f"the node already serves {limits.HOSTED_MAX} models on demand: retry later")
        return True

    def _start(self, key: bytes, buyer: NodeId, model: HubModel, repository: Repository) -> None:
        self._charge(buyer, limits.LOOKUP_COST_BYTES if key in self.models else limits.PREPARATION_COST_BYTES)
        if key not in self.models:
            log.info("model_requested", model=repository.name, adapter=bool(model.adapter), peer=base58(buyer))
            kind = PublishedPreparation if model.gguf else UploadedPreparation if model.uploaded else Preparation
            preparation = kind(self._resources, key, buyer, model, repository, self._allowance(buyer))
            self.models[key] = HostedModel(preparation)
            self._node.party.nursery.start_soon(supervised, JobId(key), self._run, self.models[key])
        self.models[key].demand.buyers.add(buyer)
        self._processes.regroup()

    def _awaited_bases(self) -> list[Repository]:
        preparations = (hosted.preparation for hosted in self.models.values() if not (hosted.entry or hosted.failure))
        return [preparation.repository for preparation in preparations if not preparation.model.gguf]

    def _status(self, hosted: HostedModel) -> HostStatus:
        if hosted.failure is not None:
            return hosted.failure
        if hosted.entry is not None:
            is_usable = hosted.is_ready and hosted.preparation.has_base and not hosted.scope.cancel_called
            offer = hosted.entry.offer() if is_usable else None
            if offer is None:
                return HostStatus(state="loading", reason=shortened(hosted.entry.reason))
            return HostStatus(state="ready", offer=offer)
        status = hosted.preparation.status
        if status.state != "waiting":
            return status
        if (early_preparation := self.early_converter.preparation) and (
            early_preparation.repository == hosted.preparation.repository
        ):
            return early_preparation.status
        others = [other.preparation.status for other in self.models.values() if not (other.entry or other.failure)]
        return replace(
            status,
            done_bytes=sum(other.done_bytes for other in others),
            total_bytes=sum(other.total_bytes for other in others),
            reason="the node prepares another model first",
        )

    async def _run(self, hosted: HostedModel) -> None:
        preparation = hosted.preparation
        try:
            with hosted.scope:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self._watch, hosted)
                    await self._host(hosted)
        except (CyxError, OSError) as error:
            log.info("model_not_prepared", model=preparation.repository.name, cause=str(error))
            self._resources.verified_bases.clear()  # The cause may be a damaged file.
            hosted.failure = _failure_status(preparation.model, error)
            await trio.sleep(limits.OUTCOME_KEPT_S)
        finally:
            del self.models[preparation.key]

    async def _host(self, hosted: HostedModel) -> None:
        """Prepare a model and offer it to its buyers, until cancelled."""
        preparation = hosted.preparation
        try:
            files = await preparation.run()
            try:
                await self._offer(hosted, files)
            except ExecutionFailed as error:
                if files.text_only is None:
                    raise
                log.info("projector_not_used", model=preparation.repository.name, cause=str(error))
                await self._offer(hosted, files.text_only)
        finally:
            preparation.discard()

    async def _offer(self, hosted: HostedModel, files: HostedFiles) -> None:
        preparation = hosted.preparation
        with ExitStack() as stack:
            hosting = self._processes.hosting(preparation.repository.name, preparation.key, files, hosted.demand)
            entry = hosted.entry = stack.enter_context(hosting)
            pool = model_pool(entry.registered.id)
            self._node.bidder.private_pools[pool] = hosted.demand.buyers
            stack.callback(self._node.bidder.private_pools.pop, pool)
            self._node.update_pools()
            if not self._resources.pause_reason():
                await warm_up(self._resources.registry, entry)
            hosted.became_ready.set()
            await trio.sleep_forever()

    async def _watch(self, hosted: HostedModel) -> None:
        """Drop a model that is idle or broken. While it is not loaded, jobs may take its base's disk space."""
        while hosted.idle_s < limits.HOSTED_IDLE_S:
            if hosted.is_ready and (entry := hosted.entry) is not None:
                if not hosted.preparation.has_base:
                    break
                if entry.process.load_failure is not None:
                    raise ExecutionFailed(entry.process.reason)
                hosted.preparation.pin(with_base=bool(entry.process.loaded or entry.process.users))
            await trio.sleep(limits.HOSTING_POLL_S)
        hosted.scope.cancel()


def _drop_idlest(models: Sequence[HostedModel], min_idle_s: float) -> bool:
    idlest = max(models, key=lambda hosted: hosted.idle_s)
    if idlest.idle_s >= min_idle_s:
        idlest.scope.cancel()
    return idlest.scope.cancel_called


def _failure_status(model: HubModel, error: CyxError | OSError) -> HostStatus:
    """Describe an error for the buyer. The text of a disk error would reveal the owner's paths."""
    if isinstance(error, OSError) or (isinstance(error, LocalError) and error.field == "disk"):
        return HostStatus(state="failed", reason="the node's disk is full, or cannot be written")
    if not isinstance(error, LocalError):
        return HostStatus(state="failed", reason=shortened(str(error)))
    is_about_base = error.field == "from" and model.adapter is not None
    reason = f"base model {model.repository}: {error.message}" if is_about_base else error.message
    fix = f"{error.fix} that the node's owner adds" if isinstance(error, NeedsGgufFile) else error.fix
    return HostStatus(state="refused", reason=shortened(reason), fix=shortened(fix))


def serve_on_demand(
    node: Node,
    registry: ModelRegistry | None,
    hubs: Sequence[HttpHub],
    mode: OnDemand,
    sandbox: SandboxChoice,
    home: Path,
) -> HostingService | None:
    """Start answering HostRequests. A node that serves nothing on demand says why, and None is returned."""

    def pause_reason() -> str:
        return node.offers.pause_reason((main_slot(node.compute.slots),))

    async def answer(signed: Signed[HostRequest]) -> HostStatus:
        if registry is not None and signed.message.model.repository.startswith(PRIVATE_PREFIX):
            return await PrivateModels(node, registry, home).answer(signed.sender, signed.message.model)
        if service is None:
            return HostStatus(state="refused", reason=reason, fix=fix)
        return await service.answer(signed)

    service: HostingService | None = None
    if registry is None or not node.settings.provider:
        reason = "the node serves no language models"
        fix = "choose another node"
    elif mode == "none":
        reason = "the node serves only the models that its owner has added"
        fix = _OWNER_FIX
    elif not all(map(find_spec, ("gguf", "xllamacpp"))):
        reason = "the node lacks llama.cpp"
        fix = "ask its owner to install the extra `llama` and restart it"
    else:
        resources = Resources(node.data, Repositories(hubs, node.data), registry, sandbox, pause_reason)
        service = HostingService(node, resources, mode)
        node.party.nursery.start_soon(service.early_converter.run)
    node.party.wire.serve(HOSTING, HostRequest, answer)
    return service
