"""Text generation with a captured torch model, built from its graph and weights."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from hashlib import sha256

import torch

from ....executor.data.tokens import encode_prompt
from ....executor.device.failures import translate_torch_errors
from ....executor.sandbox.extension import LoadedModel, TextGeneration
from ....protocol.errors import LocalError
from ....protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ....protocol.language_model import ModelFiles
from .decoder import Decoder, check_model
from .writing import TextGenerator, check, encode_prompts, generate

__all__ = ["TorchGenerator", "check", "generate"]


class TorchGenerator(TextGenerator):
    """A `TextGenerator` for a validated torch model and task."""

    def __init__(self, model: ModelFiles, task: InferTask, device: torch.device) -> None:
        """Load the model. Raises LocalError for an invalid model or task, and ExecutionFailed if memory runs out."""
        document, context = check_model(model)
        # Check the prompts first, because loading the weights takes longer.
        encode_prompts(task, encode_prompt, context)
        if sha256(model.weights).digest() != model.manifest.digest:
            raise LocalError("does not match the weights", field="model.digest", fix="fetch the weights again")
        with translate_torch_errors():
            super().__init__(Decoder(document, context, model.weights, device), task)


@dataclass(frozen=True, slots=True)
class _LoadedModel:
    generator: TorchGenerator

    def generate(self) -> Generator[TokensGenerated | None, None, tuple[Generated, ...]]:
        return generate(self.generator)

    def check(self, claimed: Generated) -> Generator[None, None, InferenceCheck]:
        return check(self.generator, claimed)


class TorchGeneration(TextGeneration):
    def load(self, model: ModelFiles, task: InferTask, device: torch.device) -> LoadedModel:
        return _LoadedModel(TorchGenerator(model, task, device))
