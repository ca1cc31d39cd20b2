"""Small random models of each family that the converter supports, each with a vocabulary of its kind."""

from __future__ import annotations

import json
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest

from support.models.inference_models import EXAMPLES

torch = pytest.importorskip("torch")
transformers = pytest.importorskip("transformers", reason="needs the extra finetune")
pytest.importorskip("gguf", reason="needs the extra llama")
pytest.importorskip("xllamacpp", reason="needs the extra llama")
PRE_TOKENIZERS = pytest.importorskip("cyxnode.extensions.serving.gguf.vocabulary").PRE_TOKENIZERS
MULTIMODAL = pytest.importorskip("support.models.tiny_families", reason="needs the extra finetune").MULTIMODAL

CHATML = (
    "{% for message in messages %}<|im_start|>{{ message['role'] }}\n{{ message['content'] }}<|im_end|>\n{% endfor %}"
)
SHAPE = {
    "hidden_size": 64,
    "intermediate_size": 96,
    "num_hidden_layers": 2,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "initializer_range": 0.4,
    "max_position_embeddings": 512,
}
LLAMA3 = {
    "rope_type": "llama3",
    "rope_theta": 10_000.0,
    "factor": 8.0,
    "low_freq_factor": 1.0,
    "high_freq_factor": 4.0,
    "original_max_position_embeddings": 64,
}
CHATML_TOKENS = ["<|im_start|>", "<|im_end|>"]


def byte_level(*stages: Any, regex: bool = True) -> Any:
    """Train a byte-level BPE tokenizer on a text."""
    from tokenizers import Tokenizer, decoders, models, pre_tokenizers, trainers

    tokenizer = Tokenizer(models.BPE())
    last = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=regex)
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence([*stages, last]) if stages else last
    tokenizer.decoder = decoders.ByteLevel()
    learnt = trainers.BpeTrainer(
        vocab_size=500,
        special_tokens=CHATML_TOKENS,
        initial_alphabet=pre_tokenizers.ByteLevel.alphabet(),
        show_progress=False,
    )
    tokenizer.train_from_iterator([(EXAMPLES / "tiny_lm.txt").read_text(), "1234 5678 1234 5678 they'll"], learnt)
    return _saved(tokenizer, "<|im_start|>", "<|im_end|>")


def smollm() -> Any:
    from tokenizers import pre_tokenizers

    return byte_level(pre_tokenizers.Digits(individual_digits=True))


def scored() -> Any:
    """Build a tokenizer like those of Llama 2 and Mistral: character pieces with byte fallback."""
    from tokenizers import Tokenizer, decoders, models, normalizers, pre_tokenizers, trainers

    learning = Tokenizer(models.BPE(unk_token="<unk>"))
    learning.pre_tokenizer = pre_tokenizers.Metaspace()
    learning.train_from_iterator(
        [(EXAMPLES / "tiny_lm.txt").read_text()], trainers.BpeTrainer(vocab_size=300, show_progress=False)
    )
    learnt = json.loads(learning.to_str())["model"]
    names = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256)), *learnt["vocab"]]
    merges = [tuple(merge) for merge in learnt["merges"]]
    tokenizer = Tokenizer(
        models.BPE({name: place for place, name in enumerate(names)}, merges, unk_token="<unk>", byte_fallback=True)
    )
    tokenizer.normalizer = normalizers.Sequence([normalizers.Prepend("▁"), normalizers.Replace(" ", "▁")])
    tokenizer.decoder = decoders.Sequence([decoders.Replace("▁", " "), decoders.ByteFallback(), decoders.Fuse()])
    return _saved(tokenizer, "<s>", "</s>")


def _saved(tokenizer: Any, first: str, last: str) -> Any:
    return transformers.PreTrainedTokenizerFast(
        tokenizer_object=tokenizer, bos_token=first, eos_token=last, chat_template=CHATML, add_bos_token=False
    )


def stripping() -> Any:
    """Build a tokenizer like Phi-3's, whose special tokens strip the white space after them."""
    from tokenizers import AddedToken

    words = scored()
    words.add_tokens([AddedToken(one, rstrip=True, normalized=False) for one in CHATML_TOKENS], special_tokens=True)
    words.add_tokens([AddedToken("<|endoftext|>", normalized=False)], special_tokens=True)
    return words


def unprefixed() -> Any:
    """Build a tokenizer like Gemma's: no prefix space, and runs of spaces among the added tokens."""
    from tokenizers import AddedToken, normalizers

    words = scored()
    words.backend_tokenizer.normalizer = normalizers.Replace(" ", "▁")
    words.add_tokens([AddedToken("▁▁", normalized=False), AddedToken("\n\n", normalized=False)])
    return words


def split_as(name: str) -> Callable[[], Any]:
    from tokenizers import Regex, pre_tokenizers

    (pattern,) = next(patterns for patterns, known in PRE_TOKENIZERS.items() if known == name)
    return lambda: byte_level(pre_tokenizers.Split(Regex(pattern), behavior="isolated"), regex=False)


LONGROPE = {
    "rope_type": "longrope", "rope_theta": 1e4, "partial_rotary_factor": 0.75, "original_max_position_embeddings": 256,
    "short_factor": [1.0, 1.5, 2.0, 2.5, 3.0, 3.5], "long_factor": [2.0, 4.0, 6.0, 8.0, 10.0, 12.0],
}  # fmt: skip
YARN = {
    "rope_type": "yarn", "rope_theta": 1e4, "factor": 16.0, "original_max_position_embeddings": 32, "beta_fast": 32.0,
    "beta_slow": 1.0, "mscale": 1.0, "mscale_all_dim": 1.0, "llama_4_scaling_beta": 0.5,
}  # fmt: skip
GEMMA3 = {"num_hidden_layers": 7, "head_dim": 32, "query_pre_attn_scalar": 32, "sliding_window": 8}
GEMMA3 |= {"rope_scaling": {"rope_type": "linear", "factor": 8.0}}
GEMMA4 = {
    "num_hidden_layers": 4, "head_dim": 16, "global_head_dim": 32, "sliding_window": 8, "final_logit_softcapping": 9.0,
    "layer_types": ["sliding_attention", "full_attention"] * 2, "hidden_size_per_layer_input": 0,
}  # fmt: skip
SHARING = {"num_kv_shared_layers": 2, "use_double_wide_mlp": True, "hidden_size_per_layer_input": 8}
QWEN3_5 = {
    "head_dim": 64, "layer_types": ["linear_attention", "full_attention"], "linear_key_head_dim": 16,
    "linear_value_head_dim": 16, "linear_num_key_heads": 2, "linear_num_value_heads": 6,
}  # fmt: skip
EXPERTS = {"num_experts": 12, "num_experts_per_tok": 2, "moe_intermediate_size": 32, "norm_topk_prob": True}
PHI = {"original_max_position_embeddings": 256, "rope_parameters": LONGROPE}
GRANITE = {"attention_multiplier": 0.1, "embedding_multiplier": 3.0, "residual_multiplier": 0.5, "logits_scaling": 2.0}
GEMMA2 = {
    "head_dim": 32, "query_pre_attn_scalar": 32, "sliding_window": 8, "final_logit_softcapping": 9.0,
    "attn_logit_softcapping": 2.0, "attn_implementation": "eager",
}  # fmt: skip
FAMILIES = {
    "smollm": ("llama", smollm, {"tie_word_embeddings": True}),
    "llama3": ("llama", split_as("llama-bpe"), {"rope_parameters": LLAMA3, "head_dim": 32}),
    "mistral": ("mistral", scored, {"sliding_window": 256}),
    "mistral3": ("mistral3", split_as("tekken"), {"head_dim": 32}),
    "ministral3": ("ministral3", split_as("tekken"), {"head_dim": 32, "rope_parameters": YARN}),
    "qwen2": ("qwen2", split_as("qwen2"), {}),
    "qwen3": ("qwen3", split_as("qwen2"), {"head_dim": 32}),
    "qwen3-moe": ("qwen3_moe", split_as("qwen2"), EXPERTS),
    "qwen3.5": ("qwen3_5", split_as("qwen35"), QWEN3_5),
    "phi3": ("phi3", stripping, {}),
    "phi4-mini": ("phi3", split_as("gpt-4o"), PHI | {"tie_word_embeddings": True}),
    "smollm3": ("smollm3", split_as("llama-bpe"), {"num_hidden_layers": 5}),
    "granite": ("granite", smollm, GRANITE | {"tie_word_embeddings": True}),
    "olmo2": ("olmo2", split_as("llama-bpe"), {}),
    "gemma2": ("gemma2", unprefixed, GEMMA2),
    "gemma3": ("gemma3", unprefixed, GEMMA3),
    "gemma3-text": ("gemma3_text", unprefixed, GEMMA3 | {"final_logit_softcapping": 9.0}),
    "gemma4": ("gemma4", unprefixed, GEMMA4 | SHARING),
    "gemma4-text": ("gemma4_text", unprefixed, GEMMA4 | {"attention_k_eq_v": True, "num_global_key_value_heads": 1}),
}


def saved_family(family: str, folder: Path, **changes: Any) -> tuple[Any, Any]:
    """A random model, in which also norms and biases differ from their initial values, and its tokenizer."""
    kind, tokenizer, more = FAMILIES[family]
    torch.manual_seed(3)
    words = tokenizer()
    sizes = {"vocab_size": len(words) + 5, "eos_token_id": words.eos_token_id, "pad_token_id": 0, "bos_token_id": 1}
    sizes |= SHAPE | deepcopy(more) | changes
    if kind.startswith("gemma4"):
        sizes["vocab_size_per_layer_input"] = sizes["vocab_size"]
    auto = transformers.AutoModelForCausalLM
    if kind in MULTIMODAL:
        auto = transformers.AutoModelForImageTextToText
        text, vision = MULTIMODAL[kind]
        sizes = {"text_config": sizes | {"model_type": text}, "vision_config": vision}
    model = auto.from_config(transformers.AutoConfig.for_model(kind, **sizes)).eval()
    with torch.no_grad():
        for name, parameter in model.state_dict().items():
            if parameter.dim() == 1:
                parameter += 0.2 * torch.randn_like(parameter)
            elif "embed_tokens" not in name and "lm_head" not in name:
                parameter.normal_(std=0.12)
    model.save_pretrained(folder)
    words.save_pretrained(folder)
    return model, words
