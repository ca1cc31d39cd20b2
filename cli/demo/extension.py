"""The interface through which an extension provides `cyxnode demo --infer`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ...client.local.network import DemoNetwork
    from ...protocol.inference import InferTask
    from ...scheduler.buyer.request import JobRequest
    from ...scheduler.buyer.service import BuyerService

MODEL = "tiny-lm"


class InferenceDemo(ABC):
    """Serves a model that the demo's network has trained, under the name MODEL."""

    @abstractmethod
    def task(self, prompt: str | None) -> InferTask:
        """Return the demo's inference task. Raises LocalError if the prompt is invalid."""

    @abstractmethod
    async def prepare(
        self,
        network: DemoNetwork,
        service: BuyerService,
        training: JobRequest,
        task: InferTask,
        report: Callable[[str], None],
    ) -> JobRequest:
        """Train the model, wait until all nodes serve it, and return the job request that runs `task` on it."""
