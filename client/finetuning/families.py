"""Which models can be packed, and how their logits follow from their hidden states.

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
_CAPPED = ("gemma2", "gemma3_text", "gemma4", "gemma4_text")


@dataclass(frozen=True, slots=True, kw_only=True)
class Family:
    """What is known of a model."""

    not_packed: str = ""  # why not; empty if it can be packed
    fused: bool = True  # whether our operators may replace its attention and its loss
    logit_scale: float | None = None
    logit_softcap: float | None = None
    balances_experts: bool = False  # whether its loss has the routers' auxiliary loss in it


def family_of(config: Any, longest: int, *, wide_rows: bool) -> Family:
    """By the configuration of a model of transformers, for conversations of up to `longest` tokens.
    `wide_rows`: a packed row would have many of them."""
    kind, text = config.model_type, config.get_text_config()
    if unknown := [one for one in (kind, text.model_type) if one not in PACKED]:
        return Family(not_packed=f"packing has not been verified for {unknown[0]} models", fused=False)
    if getattr(text, "use_bidirectional_attention", None) in (True, "all") or not getattr(text, "is_causal", True):
        return Family(not_packed="the model's attention is not causal", fused=False)
    balances = bool(getattr(text, "output_router_logits", False))
    if balances and kind not in ("mixtral", "qwen3_moe"):
        return Family(not_packed=f"packing has not been verified for the router loss of {kind} models", fused=False)
    not_packed = ""
    if longest > _fixed_rotation_tokens(text):
        not_packed = "the model's rotary embedding depends on the longest conversation of a batch"
    elif wide_rows and any(getattr(text, name, None) for name in ("attention_dropout", "attn_pdrop")):
        not_packed = "attention with dropout holds a matrix that would grow with the square of batch_size"
    scale = text.logit_scale if kind in ("cohere", "cohere2") else None
    return Family(
        not_packed=not_packed,
        logit_scale=1 / text.logits_scaling if kind == "granite" else scale,
        logit_softcap=text.final_logit_softcapping if kind in _CAPPED else None,
        balances_experts=balances,
    )


def _fixed_rotation_tokens(text: Any) -> float:
    """Beyond so many tokens, LongRoPE takes other frequencies for the whole batch."""
    rope = getattr(text, "rope_parameters", None) or {}
    return rope["original_max_position_embeddings"] if rope.get("rope_type") == "longrope" else float("inf")
