"""Random checkpoints of popular models, with the fields, towers and tensor names of their repositories.

Only sizes, depths and token ids are reduced, and fields that transformers ignores may be missing. `config.json` is
written in its published form, which is often older than the one that transformers saves. The vocabulary is learnt from
a text with the model's pre-tokenizer.

Parts of Ministral 3's configuration, some other tower and RoPE fields, and most pre-tokenizers have not been compared
with the published files.
"""

import json
import re
from copy import deepcopy
from functools import cache

from safetensors.torch import load_file, save_file

from support.models.chat_tokenizers import CONTROL_TOKEN
from support.models.gguf_families import CHATML, split_as, torch, transformers, unprefixed

# fmt: off
_SLIDING = "sliding_attention"
_FULL = "full_attention"
_SIZES = {
    "vocab_size": 608, "hidden_size": 64, "num_hidden_layers": 2, "num_attention_heads": 4, "num_key_value_heads": 2,
    "max_position_embeddings": 131_072,
}
_TEXT = _SIZES | {"intermediate_size": 96, "hidden_act": "silu", "rms_norm_eps": 1e-5}
_TOWER = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
_QWEN_TOWER = {
    "depth": 1, "hidden_act": "gelu_pytorch_tanh", "hidden_size": 16, "intermediate_size": 16, "num_heads": 2,
    "num_position_embeddings": 4, "out_hidden_size": 64, "patch_size": 4, "spatial_merge_size": 2,
    "temporal_patch_size": 2, "deepstack_visual_indexes": [],
}
_QWEN3 = _TEXT | {"attention_bias": False, "head_dim": 32, "rms_norm_eps": 1e-6}
_QWEN3_5 = _SIZES | {
    "attn_output_gate": True, "full_attention_interval": 2, "head_dim": 64, "layer_types": ["linear_attention", _FULL],
    "linear_conv_kernel_dim": 4, "linear_key_head_dim": 16, "linear_num_key_heads": 2, "linear_num_value_heads": 4,
    "linear_value_head_dim": 16, "mlp_only_layers": [], "mtp_num_hidden_layers": 1, "rms_norm_eps": 1e-6,
    "mamba_ssm_dtype": "float32", "rope_parameters": {
        "mrope_interleaved": True, "mrope_section": [3, 3, 2], "rope_type": "default", "rope_theta": 10_000_000,
        "partial_rotary_factor": 0.25,
    },
}
_GEMMA4 = _SIZES | {
    "enable_moe_block": False, "final_logit_softcapping": 30.0, "global_head_dim": 32, "head_dim": 16,
    "hidden_activation": "gelu_pytorch_tanh", "intermediate_size": 96, "num_experts": None, "rms_norm_eps": 1e-6,
    "sliding_window": 8, "tie_word_embeddings": True, "vocab_size_per_layer_input": 608, "rope_parameters": {
        _FULL: {"partial_rotary_factor": 0.25, "rope_theta": 1e6, "rope_type": "proportional"},
        _SLIDING: {"rope_theta": 1e4, "rope_type": "default"},
    },
}
_GRANITE4 = _TEXT | {
    "model_type": "granitemoehybrid", "attention_multiplier": 0.0625, "embedding_multiplier": 12,
    "layer_types": ["mamba", "attention"], "logits_scaling": 6, "mamba_chunk_size": 16, "mamba_conv_bias": True,
    "mamba_d_conv": 4, "mamba_d_head": 16, "mamba_d_state": 16, "mamba_expand": 2, "mamba_n_groups": 1,
    "mamba_n_heads": 8, "mamba_proj_bias": False, "num_experts_per_tok": 0, "num_local_experts": 0,
    "position_embedding_type": "nope", "residual_multiplier": 0.22, "rope_scaling": None, "rope_theta": 10_000,
    "router_aux_loss_coef": 0.0, "shared_intermediate_size": 32, "tie_word_embeddings": True,
}
_NEMOTRON3 = _SIZES | {
    "model_type": "nemotron_h", "auto_map": {"AutoModelForCausalLM": "modeling_nemotron_h.NemotronHForCausalLM"},
    "chunk_size": 16, "conv_kernel": 4, "expand": 2, "head_dim": 32, "hybrid_override_pattern": "M*-",
    "intermediate_size": 32, "layer_norm_epsilon": 1e-5, "mamba_head_dim": 16, "mamba_hidden_act": "silu",
    "mamba_num_heads": 6, "mlp_hidden_act": "relu2", "n_groups": 2, "num_hidden_layers": 3, "num_logits_to_keep": 1,
    "partial_rotary_factor": 1.0, "rope_theta": 10_000, "sliding_window": None, "ssm_state_size": 16,
    "tie_word_embeddings": False, "time_step_min": 0.001, "use_bias": False, "use_conv_bias": True,
}
PUBLISHED = {
    "llama-3.2": ("LlamaForCausalLM", "llama-bpe", "llama3_2", _TEXT | {
        "model_type": "llama", "head_dim": 16, "rope_theta": 5e5, "tie_word_embeddings": True, "rope_scaling": {
            "factor": 32.0, "high_freq_factor": 4.0, "low_freq_factor": 1.0, "original_max_position_embeddings": 8_192,
            "rope_type": "llama3",
        },
    }),
    "qwen3": ("Qwen3ForCausalLM", "qwen2", "qwen3", _QWEN3 | {
        "model_type": "qwen3", "max_window_layers": 2, "rope_scaling": None, "rope_theta": 1_000_000,
        "sliding_window": None, "tie_word_embeddings": False, "use_sliding_window": False,
    }),
    "qwen3-vl": ("Qwen3VLForConditionalGeneration", "qwen2", "qwen3_vl", {
        "model_type": "qwen3_vl", "tie_word_embeddings": True,
        "vision_config": _QWEN_TOWER | {"model_type": "qwen3_vl", "deepstack_visual_indexes": [0]},
        "text_config": _QWEN3 | {
            "model_type": "qwen3_vl_text", "rope_theta": 5_000_000, "tie_word_embeddings": True,
            "rope_scaling": {"mrope_interleaved": True, "mrope_section": [6, 5, 5], "rope_type": "default"},
        },
    }),
    "qwen3.5": ("Qwen3_5ForConditionalGeneration", "qwen35", "qwen3_5_think", {
        "model_type": "qwen3_5", "tie_word_embeddings": False, "vision_config": _QWEN_TOWER | {"model_type": "qwen3_5"},
        "text_config": _QWEN3_5 | {"model_type": "qwen3_5_text", "intermediate_size": 96},
    }),
    "qwen3.6-moe": ("Qwen3_5MoeForConditionalGeneration", "qwen35", "qwen3_6", {
        "model_type": "qwen3_5_moe", "tie_word_embeddings": False,
        "vision_config": _QWEN_TOWER | {"model_type": "qwen3_5_moe"},
        "text_config": _QWEN3_5 | {
            "model_type": "qwen3_5_moe_text", "moe_intermediate_size": 32, "num_experts": 4, "num_experts_per_tok": 2,
            "router_aux_loss_coef": 0.001, "shared_expert_intermediate_size": 96,
        },
    }),
    "gemma-3": ("Gemma3ForConditionalGeneration", "", "gemma3", {
        "model_type": "gemma3", "mm_tokens_per_image": 4,
        "vision_config": _TOWER | {"image_size": 28, "patch_size": 14, "vision_use_head": False},
        "text_config": _SIZES | {
            "model_type": "gemma3_text", "intermediate_size": 96, "head_dim": 16, "query_pre_attn_scalar": 16,
            "num_hidden_layers": 6, "rope_scaling": {"factor": 8.0, "rope_type": "linear"}, "sliding_window": 8,
        },
    }),
    "gemma-4-e2b": ("Gemma4ForConditionalGeneration", "", "gemma4", {
        "model_type": "gemma4", "tie_word_embeddings": True,
        "audio_config": _TOWER | {"output_proj_dims": 16, "use_clipped_linears": True},
        "vision_config": _TOWER | {"num_key_value_heads": 2, "position_embedding_size": 8, "use_clipped_linears": True},
        "text_config": _GEMMA4 | {
            "model_type": "gemma4_text", "attention_k_eq_v": False, "hidden_size_per_layer_input": 8,
            "layer_types": [_SLIDING, _FULL] * 2, "num_global_key_value_heads": None, "num_hidden_layers": 4,
            "num_kv_shared_layers": 2, "use_bidirectional_attention": None, "use_double_wide_mlp": True,
        },
    }),
    "gemma-4-12b": ("Gemma4UnifiedForConditionalGeneration", "", "gemma4", {
        "model_type": "gemma4_unified", "audio_config": {"audio_embed_dim": 16},
        "vision_config": {"mm_embed_dim": 16, "mm_posemb_size": 8, "output_proj_dims": 16, "patch_size": 2},
        "text_config": _GEMMA4 | {
            "model_type": "gemma4_unified_text", "attention_k_eq_v": True, "hidden_size_per_layer_input": 0,
            "layer_types": [_SLIDING, _FULL], "num_global_key_value_heads": 1, "num_kv_shared_layers": 0,
            "use_bidirectional_attention": "vision", "use_double_wide_mlp": False,
        },
    }),
    "ministral-3": ("Mistral3ForConditionalGeneration", "tekken", "", {
        "model_type": "mistral3", "image_token_index": 607,
        "vision_config": _TOWER | {"model_type": "pixtral", "image_size": 28, "patch_size": 14},
        "text_config": _TEXT | {
            "model_type": "ministral3", "head_dim": 32, "max_position_embeddings": 262_144, "sliding_window": None,
            "tie_word_embeddings": True, "rope_parameters": {
                "beta_fast": 32.0, "beta_slow": 1.0, "factor": 16.0, "llama_4_scaling_beta": 0.1, "mscale": 1.0,
                "mscale_all_dim": 1.0, "original_max_position_embeddings": 16_384, "rope_theta": 1e6,
                "rope_type": "yarn", "type": "yarn",
            },
        },
    }),
    "phi-4": ("Phi3ForCausalLM", "llama-bpe", "phi4", _TEXT | {
        "model_type": "phi3", "max_position_embeddings": 16_384, "original_max_position_embeddings": 16_384,
        "rope_scaling": None, "rope_theta": 250_000, "sliding_window": None, "tie_word_embeddings": False,
    }),
    "gpt-oss": ("GptOssForCausalLM", "gpt-4o", "gptoss", _TEXT | {
        "model_type": "gpt_oss", "attention_bias": True, "head_dim": 64, "layer_types": [_SLIDING, _FULL],
        "num_experts_per_tok": 2, "num_local_experts": 4, "rope_theta": 150_000, "router_aux_loss_coef": 0.9,
        "sliding_window": 8, "swiglu_limit": 7.0, "tie_word_embeddings": False, "rope_scaling": {
            "beta_fast": 32.0, "beta_slow": 1.0, "factor": 32.0, "original_max_position_embeddings": 4_096,
            "rope_type": "yarn", "truncate": False,
        },
    }),
    "lfm2.5": ("Lfm2ForCausalLM", "llama-bpe", "lfm2_2_5", _SIZES | {
        "model_type": "lfm2", "block_auto_adjust_ff_dim": True, "block_ff_dim": 128, "block_ffn_dim_multiplier": 1.0,
        "block_multiple_of": 32, "conv_L_cache": 3, "conv_bias": False, "intermediate_size": 128,
        "layer_types": ["conv", _FULL], "norm_eps": 1e-5, "rope_theta": 1e6, "tie_embedding": True,
    }),
    "granite-4-h": ("GraniteMoeHybridForCausalLM", "llama-bpe", "", _GRANITE4 | {
        "num_experts_per_tok": 2, "num_local_experts": 4,
    }),
    "granite-4-h-dense": ("GraniteMoeHybridForCausalLM", "llama-bpe", "", _GRANITE4),
    "granite-4": ("GraniteMoeHybridForCausalLM", "llama-bpe", "", _GRANITE4 | {
        "layer_types": ["attention"] * 2, "position_embedding_type": "rope",
    }),
    "muse-glimmer": ("MuseGlimmerForConditionalGeneration", "gpt-4o", "muse_glimmer", {
        "model_type": "muse_glimmer", "out_hidden_size": 64, "projector_hidden_size": 16, "vision_config": _TOWER,
        "text_config": _SIZES | {
            "model_type": "muse_glimmer_text", "final_logit_softcapping": 20.0, "head_dim": 32,
            "hidden_activation": "silu", "intermediate_size": 96, "layer_rope_theta": [5e5, 0],
            "layer_types": [_SLIDING, _FULL], "output_multiplier": 0.19611613513818404, "post_norm_eps": 1e-8,
            "qk_scale_factor": 3.87, "rms_norm_eps": 1e-5, "sliding_window": 8, "tie_word_embeddings": False,
            "rope_parameters": {"rope_type": "default", "rope_theta": 5e5},
        },
    }),
    "nemotron-3": ("NemotronHForCausalLM", "tekken", "nemotron_3_nano", _NEMOTRON3 | {
        "hybrid_override_pattern": "M*E", "moe_intermediate_size": 32, "moe_shared_expert_intermediate_size": 96,
        "n_group": 1, "n_routed_experts": 4, "n_shared_experts": 1, "norm_topk_prob": True, "num_experts_per_tok": 2,
        "routed_scaling_factor": 2.5, "topk_group": 1,
    }),
    "nemotron-3-dense": ("NemotronHForCausalLM", "tekken", "nemotron_3_nano", _NEMOTRON3),
}
"""Each model's class, its pre-tokenizer ("" is Gemma's), TRL's copy of its chat template if any, and `config.json`."""
# fmt: on
_TEMPLATE = CHATML + "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"


@cache
def _tokenizer(pre_tokenizer):
    if pre_tokenizer:
        return split_as(pre_tokenizer)()
    tokenizer = unprefixed()
    tokenizer.add_special_tokens({"eos_token": "<eos>"})  # For Gemma 4, llama.cpp takes </s> for ordinary text.
    return tokenizer


def load_published(name, folder):
    """Load a checkpoint in float32 with the class that its repository names."""
    return getattr(transformers, PUBLISHED[name][0]).from_pretrained(folder, dtype=torch.float32)


def save_published(name, folder, template=None, **text_changes):
    """Write a repository in bf16, and return its model and its tokenizer."""
    class_name, pre_tokenizer, _, config = deepcopy(PUBLISHED[name])
    tokenizer = deepcopy(_tokenizer(pre_tokenizer))
    tokenizer.chat_template = re.sub(r"strftime_now\(.*?\)", "'2026-01-01'", template or _TEMPLATE)
    tokenizer.add_tokens(sorted(set(CONTROL_TOKEN.findall(tokenizer.chat_template))), special_tokens=True)
    token_ids = {"bos_token_id": tokenizer.bos_token_id, "eos_token_id": tokenizer.eos_token_id, "pad_token_id": 606}
    config.get("text_config", config).update(token_ids | text_changes)
    config_text = json.dumps(config | {"architectures": [class_name], "torch_dtype": "bfloat16"})
    architecture = getattr(transformers, class_name)
    torch.manual_seed(0)
    model = architecture(architecture.config_class.from_dict(json.loads(config_text)))
    for tensor in model.state_dict().values():  # Norms and biases must differ from their initial values too.
        if tensor.dim() == 1:
            tensor += 0.2 * torch.randn_like(tensor)
        elif tensor.dim() > 1:
            tensor.normal_(std=0.12)
    if name.startswith("granite"):  # Its constant factors would otherwise hide what the layers compute.
        model.model.embed_tokens.weight.data /= 48
        model.model.norm.weight.data *= 48 * 6
    model.bfloat16().save_pretrained(folder, save_original_format=name != "qwen3.6-moe")  # Its experts are stacked.
    if "mtp_num_hidden_layers" in config_text:
        tensors = {key: tensor.clone() for key, tensor in load_file(folder / "model.safetensors").items()}
        save_file(tensors | {"mtp.norm.weight": torch.ones(64)}, folder / "model.safetensors", {"format": "pt"})
    tokenizer.save_pretrained(folder)
    (folder / "config.json").write_text(config_text)
    return load_published(name, folder), tokenizer
