"""The interfaces through which an extension adds slots, models or a job kind to a running provider."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Protocol

from ..executor.local_slots import SlotPlan
from ..executor.sandbox.runner import ProcessRunner
from ..executor.slot_set import SlotSet
from ..protocol.ports.compute import Models
from ..scheduler.node import Node, Ports
from ..scheduler.worker.extension import KindHost
from .config import ProviderConfig
from .hub import HttpHub


class RemoteSlots(ABC):
    """Opens slots on other machines, which a node sells instead of its own."""

    @abstractmethod
    def open(
        self, config: ProviderConfig, plan: SlotPlan, notify: Callable[[str], None]
    ) -> AbstractAsyncContextManager[tuple[SlotSet, list[ProcessRunner]]]:
        """Open the slots, as `open_local_slots` does. The runners are those of this machine."""


class ServedModels(Protocol):
    """The language models of a running provider, which share a device with its jobs."""

    @property
    def models(self) -> Models: ...

    def share_with(self, node: Node) -> None:
        """Let the models and the node's jobs take each other's memory into account."""

    def used_servers(self) -> set[str]:
        """Return the URLs of the model servers that have worked since the last call. Any thread may call this."""

    def set_paused(self, is_paused: bool) -> None: ...

    async def unload_idle(self) -> None: ...

    def report_lines(self) -> list[str]:
        """Describe each model for the node's ready message."""

    def report_json(self) -> list[dict[str, Any]]: ...


class ModelServing(ABC):
    """Serves language models on a provider."""

    @abstractmethod
    def open(
        self, config: ProviderConfig, runner: ProcessRunner, plan: SlotPlan
    ) -> AbstractAsyncContextManager[ServedModels]:
        """Open the models of the node's identity and of its home, on the slot of `runner`."""

    @abstractmethod
    def start(self, config: ProviderConfig, node: Node, served: ServedModels | None, hubs: Sequence[HttpHub]) -> None:
        """Answer buyers' requests for further models. `served` is None if the node serves none."""


class KindHosting(ABC):
    """Opens what a provider needs to run an extension's job kind."""

    @abstractmethod
    def open(self, config: ProviderConfig, folder: Path, ports: Ports) -> AbstractAsyncContextManager[KindHost]:
        """`folder` is that of the node's identity."""
