"""Tiny random checkpoints of today's language models, stored as their real repositories are."""

from __future__ import annotations

import torch
import transformers

from support.models.tiny_model import save_tiny_model

TEXT = {
    "vocab_size": 272, "hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 4,
    "num_key_value_heads": 2, "head_dim": 8, "pad_token_id": 257, "bos_token_id": 257, "eos_token_id": 257,
}  # fmt: skip
VISION = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "patch_size": 8}
WINDOWS = {"sliding_window": 8, "layer_types": ["sliding_attention", "full_attention"]}
GEMMA4 = TEXT | {
    "num_hidden_layers": 4, "layer_types": 2 * WINDOWS["layer_types"], "sliding_window": 8, "num_kv_shared_layers": 2,
    "global_head_dim": 16, "vocab_size_per_layer_input": 272, "hidden_size_per_layer_input": 8,
    "final_logit_softcapping": 30.0,
}  # fmt: skip
DELTA_NET = {
    "layer_types": ["linear_attention", "full_attention"], "head_dim": 32, "linear_key_head_dim": 8,
    "linear_value_head_dim": 8, "linear_num_key_heads": 2, "linear_num_value_heads": 4,
}  # fmt: skip
QWEN_VISION = {"depth": 1, "hidden_size": 16, "intermediate_size": 16, "num_heads": 2, "out_hidden_size": 32}
LONGROPE = {"rope_type": "longrope", "short_factor": [1.0] * 4, "long_factor": [2.0] * 4, "rope_theta": 1e4}

FAMILIES = {
    "llama": ("LlamaForCausalLM", TEXT | {"tie_word_embeddings": True}, "model.embed_tokens.weight"),
    "qwen2.5": ("Qwen2ForCausalLM", TEXT, "model.layers.0.self_attn.q_proj.bias"),
    "qwen3": ("Qwen3ForCausalLM", TEXT, "model.layers.0.self_attn.q_norm.weight"),
    "qwen3-moe": (
        "Qwen3MoeForCausalLM",
        TEXT | {"num_experts": 12, "num_experts_per_tok": 2, "moe_intermediate_size": 16, "norm_topk_prob": True},
        "model.layers.0.mlp.experts.11.up_proj.weight",
    ),
    "qwen3.5": (
        "Qwen3_5ForConditionalGeneration",
        {"text_config": TEXT | DELTA_NET, "vision_config": QWEN_VISION | {"patch_size": 4}},
        "model.language_model.layers.0.linear_attn.A_log",
    ),
    "gemma3-text": ("Gemma3ForCausalLM", TEXT | WINDOWS, "model.layers.0.pre_feedforward_layernorm.weight"),
    "gemma3": (
        "Gemma3ForConditionalGeneration",
        {"text_config": TEXT | WINDOWS, "vision_config": VISION | {"image_size": 16}, "mm_tokens_per_image": 4},
        "language_model.model.embed_tokens.weight",
    ),
    "gemma4": (
        "Gemma4ForConditionalGeneration",
        {"text_config": GEMMA4, "vision_config": VISION | {"num_key_value_heads": 2, "position_embedding_size": 8}},
        "model.language_model.layers.0.layer_scalar",
    ),
    "mistral": ("MistralForCausalLM", TEXT | {"sliding_window": 8}, "lm_head.weight"),
    "mistral3": (
        "Mistral3ForConditionalGeneration",
        {
            "text_config": TEXT | {"model_type": "mistral"},
            "vision_config": VISION | {"model_type": "pixtral", "image_size": 16},
            "image_token_index": 271,
            "tie_word_embeddings": False,
        },
        "language_model.lm_head.weight",
    ),
    "phi4": ("Phi3ForCausalLM", TEXT, "model.layers.0.self_attn.qkv_proj.weight"),
    "phi-longrope": (
        "Phi3ForCausalLM",
        TEXT | {"rope_parameters": LONGROPE, "max_position_embeddings": 512, "original_max_position_embeddings": 128},
        "model.layers.0.mlp.gate_up_proj.weight",
    ),
}
"""The class that wrote the checkpoint, its configuration, and a name that the real repository's files have."""


def save_family(name: str, folder):
    """Save a checkpoint in bf16 with a byte tokenizer, in shards that split a layer's experts."""
    kind, settings, _ = FAMILIES[name]
    save_tiny_model(folder)
    (folder / "model.safetensors").unlink()
    torch.manual_seed(0)
    architecture = getattr(transformers, kind)
    architecture(architecture.config_class(**settings)).bfloat16().save_pretrained(folder, max_shard_size="24KB")
    return folder
