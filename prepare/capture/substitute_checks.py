"""Compares fused layers, packed rows and the layer shortcut with Transformers' own forward pass, on a reduced copy."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from torch import Tensor, nn

from ...protocol.errors import LocalError
from ..datasets.notes import warn
from .equal_layers import has_equal_layers, repeated_layers
from .fused_layers import fuse_layers, has_fused_layers
from .reduced_model import are_close, language_model_in, own_logits, passes_on_reduced_copy


def check_fused_layers(model: nn.Module) -> None:
    """Raise LocalError if a language model has fused layers that change its logits."""
    if has_fused_layers(model) and language_model_in(model) is not None:
        check_substitute(model, own_logits, "fused layers")


def check_substitute(model: nn.Module, logits_of: Callable[[Any], Tensor], name: str) -> None:
    """Raise LocalError unless `gives_own_logits`, and warn if that cannot be checked."""
    if (agrees := gives_own_logits(model, logits_of)) is None:
        warn(
            "model", [f"cyxnode's {name} could not be compared with transformers' forward pass for this configuration"]
        )
    elif not agrees:
        message = f"gives other results with cyxnode's {name} than in transformers"
        raise LocalError(message, field="model", fix="use another model, and report its config.json")


def gives_own_logits(model: nn.Module, logits_of: Callable[[Any], Tensor]) -> bool | None:
    """Return whether `logits_of(copy)` with fused layers equals `own_logits(copy)` without them, or None if unknown."""

    def agrees(copy: Any) -> bool:
        fuse_layers(copy)
        return are_close(logits_of(copy), copy.expected_logits)

    return passes_on_reduced_copy(model, agrees)


def can_omit_layers(model: nn.Module) -> bool:
    """Return whether the model has equal layers. Of a language model, a reduced copy must confirm that."""

    def agrees(copy: Any) -> bool:
        with repeated_layers(copy):
            return are_close(own_logits(copy), copy.expected_logits)

    return has_equal_layers(model) and (language_model_in(model) is None or bool(passes_on_reduced_copy(model, agrees)))
