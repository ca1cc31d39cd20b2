"""The interface through which an extension generates text inside the sandboxed worker."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Generator
from typing import TYPE_CHECKING, Protocol

from ...protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ...protocol.language_model import ModelFiles

if TYPE_CHECKING:
    import torch


class LoadedModel(Protocol):
    """A model with its task. Its generators yield often, so that the worker can send heartbeats."""

    def generate(self) -> Generator[TokensGenerated | None, None, tuple[Generated, ...]]: ...

    def check(self, claimed: Generated) -> Generator[None, None, InferenceCheck]: ...


class TextGeneration(ABC):
    """Loads captured language models."""

    @abstractmethod
    def load(self, model: ModelFiles, task: InferTask, device: torch.device) -> LoadedModel:
        """Raises LocalError for an invalid model or task, and ExecutionFailed if memory runs out."""
