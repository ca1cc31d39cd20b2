"""Tiny random language models of each family, with the options that packing has to get right."""

import torch
import transformers
from peft import LoraConfig, get_peft_model

SIZES = {
    "vocab_size": 96, "hidden_size": 32, "intermediate_size": 48, "num_hidden_layers": 2, "num_attention_heads": 4,
    "num_key_value_heads": 2, "max_position_embeddings": 64, "initializer_range": 0.2, "pad_token_id": 0,
    "bos_token_id": 1, "eos_token_id": 2,
}  # fmt: skip
_HEADS = {"head_dim": 8}
_MIXED = {"sliding_window": 5, "layer_types": ["sliding_attention", "full_attention"]}
_GEMMA3 = _HEADS | _MIXED | {"query_pre_attn_scalar": 5, "final_logit_softcapping": 3.0}
_GEMMA4 = _HEADS | {
    "sliding_window": 5, "final_logit_softcapping": 3.0, "global_head_dim": 16, "num_hidden_layers": 4,
    "layer_types": ["sliding_attention", "full_attention"] * 2, "num_kv_shared_layers": 2,
    "vocab_size_per_layer_input": 96, "hidden_size_per_layer_input": 8,
}  # fmt: skip
_EXPERTS = {"num_experts_per_tok": 2, "output_router_logits": True, "router_aux_loss_coef": 0.5, "sliding_window": 5}
_QWEN3_5 = _HEADS | {
    "layer_types": ["linear_attention", "full_attention"], "linear_key_head_dim": 8, "linear_value_head_dim": 8,
    "linear_num_key_heads": 2, "linear_num_value_heads": 2,
}  # fmt: skip
TEXT = {
    "cohere": {"logit_scale": 0.3},
    "cohere2": _MIXED | {"logit_scale": 0.3},
    "gemma": _HEADS,
    "gemma2": _GEMMA3 | {"attn_logit_softcapping": 1.0},
    "gemma3_text": _GEMMA3,
    "gemma4_text": _GEMMA4,
    "gemma4_unified_text": _HEADS | _MIXED | {"global_head_dim": 16, "attention_k_eq_v": True},
    "muse_glimmer_text": _HEADS | _MIXED,
    "qwen3_vl_text": _HEADS,
    "qwen3_5_moe_text": _QWEN3_5 | _EXPERTS | {
        "num_experts": 4, "moe_intermediate_size": 16, "shared_expert_intermediate_size": 16,
    },
    "gpt2": {"attn_pdrop": 0.0, "resid_pdrop": 0.0, "embd_pdrop": 0.0, "scale_attn_by_inverse_layer_idx": True},
    "gpt_neox": {},
    "granite": {"logits_scaling": 3.0, "attention_multiplier": 0.2, "embedding_multiplier": 2.0},
    "llama": {"tie_word_embeddings": True},
    "ministral": _HEADS | _MIXED,
    "ministral3": _HEADS | {"sliding_window": 5, "rope_parameters": {
        "rope_type": "yarn", "rope_theta": 1e4, "factor": 8.0, "original_max_position_embeddings": 8,
        "llama_4_scaling_beta": 0.5,
    }},
    "mistral": {"sliding_window": 5},
    "mixtral": _EXPERTS | {"num_local_experts": 4},
    "olmo2": {},
    "olmo3": _MIXED,
    "phi": {},
    "phi3": {"sliding_window": 5},
    "qwen2": _MIXED | {"use_sliding_window": True},
    "qwen3": _HEADS | _MIXED | {"use_sliding_window": True},
    "qwen3_5_text": _QWEN3_5,
    "qwen3_moe": _HEADS | _EXPERTS | {"num_experts": 4, "moe_intermediate_size": 16, "use_sliding_window": True},
    "smollm3": _MIXED | {"use_sliding_window": True, "no_rope_layers": [1, 0]},
    "starcoder2": {"sliding_window": 5},
    "lfm2": {"layer_types": ["conv", "full_attention"]},
    "granitemoe": _EXPERTS | {"num_local_experts": 4, "logits_scaling": 3.0},
    "nanochat": {"final_logit_softcapping": 3.0},
    "opt": {"dropout": 0.0, "ffn_dim": 48, "word_embed_proj_dim": 16},
    "gptj": {"rotary_dim": 4},
    "bamba": {"attn_layer_indices": [0, 1], "z_loss_coefficient": 0.1, "mamba_n_heads": 4},
}  # fmt: skip
_VISION = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
_QWEN_VISION = {"depth": 1, "hidden_size": 16, "intermediate_size": 16, "num_heads": 2}
MULTIMODAL = {
    "gemma3": ("gemma3_text", _VISION | {"image_size": 28, "patch_size": 14}),
    "gemma4": ("gemma4_text", None),
    "mistral3": ("mistral", _VISION | {"model_type": "pixtral"}),
    "qwen3_5": ("qwen3_5_text", _QWEN_VISION),
    "qwen3_5_moe": ("qwen3_5_moe_text", _QWEN_VISION),
    "qwen3_vl": ("qwen3_vl_text", _QWEN_VISION),
    "gemma4_unified": ("gemma4_unified_text", None),
    "muse_glimmer": ("muse_glimmer_text", _VISION),
}


def tiny_config(kind, **changes):
    if kind in MULTIMODAL:
        text, vision = MULTIMODAL[kind]
        text_config = SIZES | TEXT[text] | changes | {"model_type": text}
        projector = {"out_hidden_size": 64, "projector_hidden_size": 16} if kind == "muse_glimmer" else {}
        return transformers.AutoConfig.for_model(kind, text_config=text_config, vision_config=vision, **projector)
    return transformers.AutoConfig.for_model(kind, **SIZES | TEXT[kind] | changes)


def tiny_adapted(config, targets=None):
    """Return a model with the reference attention of transformers and a non-zero adapter."""
    torch.manual_seed(0)
    multimodal = config.model_type in MULTIMODAL
    auto = transformers.AutoModelForImageTextToText if multimodal else transformers.AutoModelForCausalLM
    model = auto.from_config(config, attn_implementation="eager")
    if (bias := model.get_output_embeddings().bias) is not None:
        torch.nn.init.normal_(bias)
    targets = targets or [
        "q_proj",
        "v_proj",
        "o_proj",
        "qkv_proj",
        "c_attn",
        "query_key_value",
        "in_proj_qkv",
        "in_proj_a",
    ]
    lora = LoraConfig(r=2, target_modules=targets, init_lora_weights=False, fan_in_fan_out=config.model_type == "gpt2")
    return get_peft_model(model, lora).train()
