"""Builds tiny models of `transformers` from configurations, with random weights and without downloads."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import transformers
from torch import Tensor, nn

from architectures.catalogue import ARCHITECTURES, CHANGED, Example

Batch = dict[str, Tensor]
BatchFactory = Callable[[], Batch]
SMALL = {
    "vocab_size": 99, "hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 4, "intermediate_size": 64,
    "max_position_embeddings": 64, "pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2,
}  # fmt: skip


def builtin_loss(module: nn.Module, batch: Batch) -> Tensor:
    """Return the loss that the model computes itself."""
    return module(**batch).loss  # type: ignore[no-any-return]


def build_example(model: str, batch: Batch, loss: Callable[..., Any] = builtin_loss, **settings: Any) -> Example:
    """Build an example from the name of a model class and the settings of its configuration."""
    model_class = getattr(transformers, model)
    return model_class(model_class.config_class(**settings)), loss, batch


def add(name: str, model: str, batch: BatchFactory, change: Mapping[str, Any] | None = None, **settings: Any) -> None:
    """Register a model. `change` holds the settings or the loss to use if the original is refused."""
    ARCHITECTURES[name] = _maker(model, batch, settings)
    if change is not None:
        CHANGED[name] = _maker(model, batch, {**settings, **change})


def _maker(model: str, batch: BatchFactory, settings: Mapping[str, Any]) -> Callable[[], Example]:
    def maker() -> Example:
        return build_example(model, batch(), **settings)

    maker.__module__ = __name__
    return maker
