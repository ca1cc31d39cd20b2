"""Decides how a model's conversations can be batched, by its family and its configuration."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from ...executor.families import find_family


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchSupport:
    """The properties of a model that affect batching."""

    not_packed: str = ""  # The reason why packing is unsupported, or "" if it is supported.
    fused: bool = True  # Whether our packed attention operator may replace the model's attention.
    balances_experts: bool = False  # Whether the loss includes the routers' auxiliary loss.


def batch_support(config: Any, longest: int) -> BatchSupport:
    """Classify a model by its Transformers configuration, for conversations of up to `longest` tokens."""
    text_config = config.get_text_config()
    not_packed = ""
    fused = True
    if unknown := [
        model_type for model_type in (config.model_type, text_config.model_type) if not find_family(model_type).packs
    ]:
        not_packed = f"packing has not been verified for {unknown[0]} models"
        fused = False
    elif getattr(text_config, "use_bidirectional_attention", None) in (True, "all") or not getattr(
        text_config, "is_causal", True
    ):
        not_packed = "the model's attention is not causal"
        fused = False
    elif longest > _fixed_rotation_tokens(text_config):
        not_packed = "the model's rotary embedding depends on the longest conversation of a batch"
    return BatchSupport(
        not_packed=not_packed, fused=fused, balances_experts=bool(getattr(text_config, "output_router_logits", False))
    )


def _fixed_rotation_tokens(text_config: Any) -> float:
    """Return the sequence length above which LongRoPE switches frequencies for the whole batch."""
    rope = getattr(text_config, "rope_parameters", None) or {}
    return rope["original_max_position_embeddings"] if rope.get("rope_type") == "longrope" else float("inf")
