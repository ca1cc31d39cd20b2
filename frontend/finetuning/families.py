"""Decides which model families support packing several conversations into one row.

A family is listed only if tests compare its packed loss and gradient with the model's own. Recurrent and convolutional
layers leak state from one conversation into the next regardless of the attention mask, and an unknown model may have
them. In Qwen 3.5, `capture/fused_layers.py` replaces such layers with ones that do not leak.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

PACKED = frozenset(
    (
        "cohere", "cohere2", "gemma", "gemma2", "gemma3", "gemma3_text", "gemma4", "gemma4_text", "gpt2", "gpt_neox",
        "granite", "llama", "ministral", "ministral3", "mistral", "mistral3", "mixtral", "olmo2", "olmo3", "phi",
        "phi3", "qwen2", "qwen3", "qwen3_5", "qwen3_5_text", "qwen3_moe", "smollm3", "starcoder2",
    )
)  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class Family:
    """The properties of a model family that affect batching."""

    not_packed: str = ""  # The reason why packing is unsupported, or "" if it is supported.
    fused: bool = True  # Whether our packed attention operator may replace the model's attention.
    balances_experts: bool = False  # Whether the loss includes the routers' auxiliary loss.


def family_of(config: Any, longest: int) -> Family:
    """Classify a model by its Transformers configuration, for conversations of up to `longest` tokens."""
    text_config = config.get_text_config()
    not_packed = ""
    fused = True
    if unknown := [
        model_type for model_type in (config.model_type, text_config.model_type) if model_type not in PACKED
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
    return Family(
        not_packed=not_packed, fused=fused, balances_experts=bool(getattr(text_config, "output_router_logits", False))
    )


def _fixed_rotation_tokens(text_config: Any) -> float:
    """Return the sequence length above which LongRoPE switches frequencies for the whole batch."""
    rope = getattr(text_config, "rope_parameters", None) or {}
    return rope["original_max_position_embeddings"] if rope.get("rope_type") == "longrope" else float("inf")
