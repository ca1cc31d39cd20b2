"""Inference in the caller's own process: real torch, no process, no sandbox. For tests and for trusted local use.

It computes synchronously and yields to trio between tokens, so that it also works in virtual time.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, TypeVar

import torch
import trio

from cyxnode.executor.device.class_digest import class_digest
from cyxnode.executor.device.description import describe
from cyxnode.executor.device.determinism import DeviceChoice, choose_device, pin_torch
from cyxnode.extensions.serving.text import generation
from cyxnode.protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from cyxnode.protocol.language_model import ModelFiles

T = TypeVar("T")


async def drive(steps: Generator[Any, None, T], emit: Callable[[Any], Awaitable[None]] | None = None) -> T:
    """Run a computation here, a checkpoint between its steps; its events go to `emit`."""
    while True:
        await trio.lowlevel.checkpoint()
        try:
            event = next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result
        if event is not None and emit is not None:
            await emit(event)


class ComputesHere:
    """Base class for computing in the caller's process. It changes torch's global settings and RNG."""

    def __init__(self, device: DeviceChoice = "cpu") -> None:
        pin_torch()
        self.device = choose_device(device)
        described = describe(self.device)
        self._class = class_digest(described)
        self._description = {**described, "device": str(self.device), "sandbox": "none"}

    @property
    def execution_class(self) -> bytes:
        """Return the hardware fingerprint."""
        return self._class

    @property
    def description(self) -> dict[str, str]:
        """Describe the compute environment, including `device` and `sandbox` (none)."""
        return dict(self._description)


class InProcessInferenceSession:
    """A session for one model and one task, which are validated at the first command."""

    def __init__(self, model: ModelFiles, task: InferTask, device: torch.device) -> None:
        self._model = model
        self._task = task
        self._device = device
        self._writer: generation.TorchGenerator | None = None

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        """Answer every prompt; pieces go to `emit` as they come."""
        return await drive(generation.generate(self._loaded()), emit)

    async def check(self, generated: Generated) -> InferenceCheck:
        """Judge a claim by one prefill over prompt and claimed tokens."""
        return await drive(generation.check(self._loaded(), generated))

    def _loaded(self) -> generation.TorchGenerator:
        if self._writer is None:
            self._writer = generation.TorchGenerator(self._model, self._task, self._device)
        return self._writer


class InProcessInference(ComputesHere):
    """Opens in-process inference sessions, with the same hardware fingerprint as a training runner."""

    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[InProcessInferenceSession]:
        """Open a session. Their number is not limited."""
        return self._inference_session(model, task)

    @asynccontextmanager
    async def _inference_session(self, model: ModelFiles, task: InferTask) -> AsyncIterator[InProcessInferenceSession]:
        yield InProcessInferenceSession(model, task, self.device)
