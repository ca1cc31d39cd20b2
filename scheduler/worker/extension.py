"""The interfaces through which an extension runs a job kind of its own on a worker."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol

from ...protocol.contract.accounts import Contract
from ...protocol.evidence.ranking import AwardAudit
from ...protocol.messages.trade import Announce, Decline
from ...protocol.order import AnyOrder
from ...protocol.ports.compute import Models, Order, WorkSession
from ...protocol.slots import DeviceSlot
from ...protocol.units import JobId, JobKind, NodeId
from ..contract.records import ContractStore
from ..contract.watcher import ContractWatcher
from ..wire.party import Party

RESTART_FIX = "with --restart, a job starts again afterwards"


@dataclass(frozen=True, slots=True)
class StopRequest:
    """Why a session has to stop. If it `is_pause`, it may be started again."""

    reason: str
    is_pause: bool


async def _keep_models(slots: Sequence[str]) -> None:
    """The default of `KindContext.make_room`, for a node without language models."""


@dataclass(slots=True)
class KindContext:
    """What a node gives to each `KindService`."""

    party: Party
    records: ContractStore
    slots: Callable[[], Sequence[DeviceSlot]]
    evict: Callable[[JobId, str], None]  # Ends a job with a reason.
    stop_request: Callable[[JobId], StopRequest]  # Says why a job's session is being stopped.
    make_room: Callable[[Sequence[str]], Awaitable[None]] = _keep_models  # Unloads the models from these slots.
    pause_occasions: Callable[[], list[str]] = list  # Returns when the owner's rules pause the node.


class Admission(Protocol):
    """The steps that a kind adds to the admission of one queued job. Both raise Unfit."""

    async def check(self, order: AnyOrder) -> None:
        """Decide on the order, before its data is downloaded."""

    async def complete(self) -> None:
        """Finish the admission, once the job has its data and its record."""


class KindService(Protocol):
    """Runs the jobs of one kind in place of the `Compute` port. The worker queues and claims them like any other."""

    def why_declined(self, buyer: NodeId, announce: Announce) -> Decline | None:
        """Return why the node does not bid for a job, or None."""

    def admission(self, award: AwardAudit) -> Admission: ...

    def work(self, order: Order) -> AbstractAsyncContextManager[WorkSession]:
        """Open a job's session on the slots of `order.placement`."""

    def suspend(self, slot: str, is_suspended: bool) -> None:
        """Freeze or thaw the job that runs on a slot, if there is one."""


class KindHost(Protocol):
    """The resources of a machine for one job kind, which are opened before its node starts."""

    @property
    def kind(self) -> JobKind: ...

    def start_service(self, context: KindContext) -> KindService: ...


class SlotLeases(Protocol):
    """The leases that an interactive job takes for each response, and gives back while its buyer is idle."""

    def take_for_prompt(self, job: JobId, kind: JobKind, pool: bytes) -> bool: ...

    def leave(self, job: JobId) -> None: ...


class InteractiveWorker(Protocol):
    """Serves the contracts whose buyer stays online and signs for each response, so that they need no claim."""

    async def serve(self, contract: Contract, order: AnyOrder, leaser: SlotLeases) -> bool:
        """Serve a contract until it is closed, and return whether its buyer has signed for every response."""

    def give_way(self, job: JobId, is_overdue: bool) -> bool:
        """Return whether a contract can do without its slot. If it `is_overdue`, its response is aborted."""

    def interrupt(self, reason: str) -> None:
        """Abort the unfinished responses, without waiting."""

    async def leave(self) -> None:
        """Accept no more prompts, and wait a short time for the last responses to be paid."""


class InteractiveSelling(ABC):
    """Starts the `InteractiveWorker` of a node that has language models."""

    @abstractmethod
    async def start(self, chain: ContractWatcher, models: Models) -> InteractiveWorker:
        """Start serving, and resume the contracts that are stored under `INTERACTIVE_PREFIX`."""
