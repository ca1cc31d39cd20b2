"""Which models can be packed.

Only what the tests compare with the model's own loss and gradient is listed. A recurrent or convolutional layer carries
state from one conversation into the next whatever attention does, and a new model may have one. Those of Qwen 3.5
are replaced by ours, which do not (`jobs/fused_layers.py`).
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
    """What is known of a model."""

    not_packed: str = ""  # why not; empty if it can be packed
    fused: bool = True  # whether our operator may replace its attention
    balances_experts: bool = False  # whether its loss has the routers' auxiliary loss in it


def family_of(config: Any, longest: int) -> Family:
    """By the configuration of a model of transformers, for conversations of up to `longest` tokens."""
    text = config.get_text_config()
    not_packed = ""
    fused = True
    if unknown := [one for one in (config.model_type, text.model_type) if one not in PACKED]:
        not_packed = f"packing has not been verified for {unknown[0]} models"
        fused = False
    elif getattr(text, "use_bidirectional_attention", None) in (True, "all") or not getattr(text, "is_causal", True):
        not_packed = "the model's attention is not causal"
        fused = False
    elif longest > _fixed_rotation_tokens(text):
        not_packed = "the model's rotary embedding depends on the longest conversation of a batch"
    return Family(
        not_packed=not_packed, fused=fused, balances_experts=bool(getattr(text, "output_router_logits", False))
    )


def _fixed_rotation_tokens(text: Any) -> float:
    """Beyond so many tokens, LongRoPE takes other frequencies for the whole batch."""
    rope = getattr(text, "rope_parameters", None) or {}
    return rope["original_max_position_embeddings"] if rope.get("rope_type") == "longrope" else float("inf")
