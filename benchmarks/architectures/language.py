"""Models of text and of other sequences."""

from __future__ import annotations

from typing import Any

import torch
from torch import nn
from torch.nn import functional as F

from architectures.catalogue import Example, architecture
from architectures.pretrained import SMALL, Batch, add, build_example, builtin_loss


def text() -> Batch:
    """Return a batch for language modelling."""
    tokens = torch.randint(3, 99, (2, 10))
    mask = torch.ones_like(tokens)
    mask[1, 7:] = 0
    return {"input_ids": tokens, "attention_mask": mask, "labels": tokens.masked_fill(mask == 0, -100)}


def classification_batch() -> Batch:
    """Return a batch with a class for each text."""
    return {**text(), "labels": torch.randint(0, 2, (2,))}


def tagging_batch() -> Batch:
    """Return a batch with a class for each token."""
    return {**text(), "labels": torch.randint(0, 2, (2, 10))}


def question_batch() -> Batch:
    """Return a question answering batch with the start and the end of each answer."""
    batch = text()
    del batch["labels"]
    return {**batch, "start_positions": torch.tensor([1, 2]), "end_positions": torch.tensor([3, 5])}


def translation_batch() -> Batch:
    return {**text(), "labels": torch.randint(3, 99, (2, 8))}


ENCODERS = {
    "bert": ("Bert", {}),
    "distilbert": ("DistilBert", {"dim": 32, "n_layers": 2, "n_heads": 4, "hidden_dim": 64}),
    "roberta": ("Roberta", {}),
    "xlm_roberta": ("XLMRoberta", {}),
    "albert": ("Albert", {"embedding_size": 16}),
    "electra": ("Electra", {"embedding_size": 16}),
    "modernbert": ("ModernBert", {"sep_token_id": 2, "cls_token_id": 1}),
    "xlnet": ("XLNet", {"d_model": 32, "n_layer": 2, "n_head": 4, "d_inner": 64}),
    "esm_protein": ("Esm", {"mask_token_id": 3}),
    "mpnet": ("MPNet", {}),
    "squeezebert": ("SqueezeBert", {"embedding_size": 32}),
    "funnel": ("Funnel", {"block_sizes": [1, 1], "d_model": 32, "n_head": 4, "d_head": 8, "d_inner": 64}),
}  # fmt: skip
UNSUPPORTED_SETTING = {"xlnet": "max_position_embeddings", "funnel": "num_hidden_layers"}
"""The setting of SMALL that a model's configuration does not accept."""
for name, (family, settings) in ENCODERS.items():
    supported_settings = {
        key: value for key, value in {**SMALL, **settings}.items() if key != UNSUPPORTED_SETTING.get(name)
    }
    add(f"{name}_classifier", f"{family}ForSequenceClassification", classification_batch, **supported_settings)
add("bert_words", "BertForMaskedLM", text, **SMALL)
add("roberta_tags", "RobertaForTokenClassification", tagging_batch, **SMALL)
add("xlm_roberta_answers", "XLMRobertaForQuestionAnswering", question_batch, **SMALL)


def logits_loss(module: nn.Module, batch: Batch) -> torch.Tensor:
    """Return the cross entropy of the logits, for a model whose own loss branches on its labels."""
    labels = batch.pop("labels")
    return F.cross_entropy(module(**batch).logits, labels)


add("deberta_v2_classifier", "DebertaV2ForSequenceClassification", classification_batch, {"loss": logits_loss}, **SMALL)
add(
    "longformer_classifier",
    "LongformerForSequenceClassification",
    classification_batch,
    **SMALL,
    attention_window=4,
    sep_token_id=2,
)

DECODERS: dict[str, tuple[str, dict[str, Any]]] = {
    "gpt2": ("GPT2LMHeadModel", {}),
    "gpt_neo": ("GPTNeoForCausalLM", {
        "num_layers": 2, "num_heads": 4, "attention_types": [[["global", "local"], 1]], "window_size": 4,
    }),
    "gpt_neox": ("GPTNeoXForCausalLM", {}),
    "gptj": ("GPTJForCausalLM", {"n_embd": 32, "n_layer": 2, "n_head": 4, "rotary_dim": 4}),
    "opt": ("OPTForCausalLM", {"ffn_dim": 64, "word_embed_proj_dim": 32}),
    "bloom": ("BloomForCausalLM", {}),
    "llama": ("LlamaForCausalLM", {}),
    "mistral": ("MistralForCausalLM", {"num_key_value_heads": 2, "sliding_window": 4}),
    "qwen2": ("Qwen2ForCausalLM", {"num_key_value_heads": 2}),
    "qwen3": ("Qwen3ForCausalLM", {"num_key_value_heads": 2, "head_dim": 8}),
    "gemma": ("GemmaForCausalLM", {"num_key_value_heads": 1, "head_dim": 8}),
    "gemma2": ("Gemma2ForCausalLM", {"num_key_value_heads": 2, "head_dim": 8, "sliding_window": 4}),
    "gemma3": ("Gemma3ForCausalLM", {"num_key_value_heads": 2, "head_dim": 8, "sliding_window": 4}),
    "phi": ("PhiForCausalLM", {}),
    "phi3": ("Phi3ForCausalLM", {"num_key_value_heads": 2}),
    "falcon": ("FalconForCausalLM", {}),
    "olmo2": ("Olmo2ForCausalLM", {}),
    "granite": ("GraniteForCausalLM", {}),
    "smollm3": ("SmolLM3ForCausalLM", {"num_key_value_heads": 2}),
    "stablelm": ("StableLmForCausalLM", {"num_key_value_heads": 2}),
    "mamba": ("MambaForCausalLM", {"state_size": 4}),
    "mamba2": ("Mamba2ForCausalLM", {"state_size": 8, "num_heads": 8, "head_dim": 8, "n_groups": 2, "chunk_size": 4}),
}  # fmt: skip
for name, (family, settings) in DECODERS.items():
    add(name, family, text, **{**SMALL, **settings})
RWKV = {"attention_hidden_size": 32, "context_length": 16}
add("rwkv", "RwkvForCausalLM", text, {"rescale_every": 0}, **SMALL, **RWKV)
EXPERTS = {"num_key_value_heads": 2, "num_experts_per_tok": 2, "moe_intermediate_size": 16, "head_dim": 8}
BATCHED = {"experts_implementation": "batched_mm"}
add("mixtral", "MixtralForCausalLM", text, BATCHED, **SMALL, num_key_value_heads=2, num_local_experts=4)
add("qwen3_experts", "Qwen3MoeForCausalLM", text, BATCHED, **SMALL, **EXPERTS, num_experts=4)
add("llama_classifier", "LlamaForSequenceClassification", classification_batch, **SMALL)
add("llama_eager_attention", "LlamaForCausalLM", text, **SMALL, attn_implementation="eager")

T5 = {
    "vocab_size": 99,
    "d_model": 32,
    "d_kv": 8,
    "d_ff": 64,
    "num_layers": 2,
    "num_heads": 4,
    "decoder_start_token_id": 0,
}
BART = {
    "vocab_size": 99, "d_model": 32, "encoder_layers": 2, "decoder_layers": 2, "encoder_attention_heads": 4,
    "decoder_attention_heads": 4, "encoder_ffn_dim": 64, "decoder_ffn_dim": 64, "max_position_embeddings": 64,
    "pad_token_id": 0, "eos_token_id": 2, "bos_token_id": 1, "decoder_start_token_id": 2, "forced_eos_token_id": 2,
}  # fmt: skip
LAYER_DROP = {"encoder_layerdrop": 0.5, "decoder_layerdrop": 0.5}
add("t5", "T5ForConditionalGeneration", translation_batch, **T5)
add("bart", "BartForConditionalGeneration", translation_batch, **BART)
add(
    "bart_layer_drop",
    "BartForConditionalGeneration",
    translation_batch,
    dict.fromkeys(LAYER_DROP, 0.0),
    **BART,
    **LAYER_DROP,
)
add("pegasus", "PegasusForConditionalGeneration", translation_batch, **BART)
add("marian", "MarianMTModel", translation_batch, **BART)


@architecture
def llama_checkpointed() -> Example:
    module, loss, batch = build_example("LlamaForCausalLM", text(), **SMALL)
    module.gradient_checkpointing_enable()  # type: ignore[operator]
    return module, loss, batch


@architecture
def llama_lora() -> Example:
    from peft import LoraConfig, get_peft_model

    module, _, batch = build_example("LlamaForCausalLM", text(), **SMALL)
    return get_peft_model(module, LoraConfig(r=4, target_modules=["q_proj", "v_proj"])), builtin_loss, batch  # type: ignore[arg-type]


@architecture
def layoutlm_classifier() -> Example:
    corners = torch.randint(0, 500, (2, 10, 2))
    boxes = {"bbox": torch.cat([corners, corners + 100], -1)}
    return build_example("LayoutLMForSequenceClassification", {**classification_batch(), **boxes}, **SMALL)


@architecture
def perceiver_text() -> Example:
    settings = {"num_latents": 8, "d_latents": 32, "d_model": 32, "num_self_attends_per_block": 2}
    settings |= {"num_self_attention_heads": 4, "num_cross_attention_heads": 4, "max_position_embeddings": 10}
    batch = text()
    batch["inputs"] = batch.pop("input_ids")
    return build_example("PerceiverForMaskedLM", batch, vocab_size=99, **settings)


@architecture
def patch_time_series() -> Example:
    settings = {"num_input_channels": 2, "context_length": 16, "prediction_length": 4, "patch_length": 4}
    settings |= {"patch_stride": 4, "d_model": 16, "num_attention_heads": 4, "ffn_dim": 32, "num_hidden_layers": 2}
    batch = {"past_values": torch.randn(3, 16, 2), "future_values": torch.randn(3, 4, 2)}
    return build_example("PatchTSTForPrediction", batch, **settings)
