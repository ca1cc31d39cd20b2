"""Models of each family, written as GGUF files, say in llama.cpp what they say in transformers: small untrained ones,
each with a vocabulary of its kind, and SmolLM2 where there is a hub."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path
from typing import Any

import httpx
import pytest

from cyxnode.executor.gguf.location import gguf_file
from cyxnode.executor.serving.backends.llama import LlamaInference
from cyxnode.executor.text.model import ModelFiles
from cyxnode.protocol.errors import LocalError
from inference_models import EXAMPLES, Heard, ask
from ollama_server import ollama_server, run_ollama
from patience import HANG_S
from small_model import REPOSITORY, loaded_gguf, logits_of, small_model

torch = pytest.importorskip("torch")
transformers = pytest.importorskip("transformers", reason="needs the extra finetune")
pytest.importorskip("gguf", reason="needs the extra llama")
pytest.importorskip("xllamacpp", reason="needs the extra llama")
PRE_TOKENIZERS = pytest.importorskip("cyxnode.executor.gguf.vocabulary").PRE_TOKENIZERS
MULTIMODAL = pytest.importorskip("tiny_families", reason="needs the extra finetune").MULTIMODAL
pytestmark = pytest.mark.slow

PROMPTS = ("A harbour at night", "It's 1234 o'clock,\n\n  they'LL say…  naïve 漢字 🦆")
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
    """A vocabulary of pieces of bytes, learnt from a text."""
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
    """As of Llama 2 and Mistral: pieces of letters, with bytes for what has none."""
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
    """As of Phi-3, whose special tokens swallow the white space after them."""
    from tokenizers import AddedToken

    words = scored()
    words.add_tokens([AddedToken(one, rstrip=True, normalized=False) for one in CHATML_TOKENS], special_tokens=True)
    words.add_tokens([AddedToken("<|endoftext|>", normalized=False)], special_tokens=True)
    return words


def unprefixed() -> Any:
    """As of Gemma: no space before a text, and runs of spaces among the added tokens."""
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
        auto, (text, vision) = transformers.AutoModelForImageTextToText, MULTIMODAL[kind]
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


def tokens_of(family: str, words: Any, text: str) -> list[int]:
    """llama.cpp begins every text of Gemma 4 with the BOS token, as the model's own template does."""
    return [words.bos_token_id] * family.startswith("gemma4") + words(text, add_special_tokens=False)["input_ids"]


@pytest.mark.parametrize(("family", "context"), [*((family, 256) for family in FAMILIES), ("phi4-mini", 512)])
def test_a_family_has_the_same_tokens_and_logits_in_both(family: str, context: int, tmp_path: Path) -> None:
    """The text fills more than half the context, so LongRoPE takes its long factors in the larger one."""
    model, words = saved_family(family, tmp_path / "model")
    with loaded_gguf(gguf_file(str(tmp_path / "model"), tmp_path, print, "F32"), context) as file:
        for text in (*PROMPTS, "camelCase's a/b//\ne\u0301", "<|im_start|>\n a harbour<|im_end|>\n"):
            assert list(file.tokenize(text)) == tokens_of(family, words, text)
        tokens = torch.randint(3, len(words), (context // 2 + 8,)).tolist()
        with torch.no_grad():
            expected = model(torch.tensor([tokens])).logits[0]
        assert (logits_of(file, tokens) - expected).abs().mean() < 0.004 * expected.std()


@pytest.mark.long
@pytest.mark.soak
@pytest.mark.parametrize("family", FAMILIES)
def test_a_family_predicts_the_same_in_the_real_ollama(family: str, tmp_path: Path) -> None:
    """Ollama has its own implementation of most families. Its sliding window is one token wider."""
    model, words = saved_family(family, tmp_path / "model", **{"sliding_window": 256} if "gemma" in family else {})
    path, text = gguf_file(str(tmp_path / "model"), tmp_path, print, "F32"), " ".join(PROMPTS[::-1] * 2)
    for prompt in (text[:end] for end in range(len(text), 0, -1)):  # until the next token is one that Ollama prints
        tokens = tokens_of(family, words, prompt)
        likeliest = model(torch.tensor([tokens])).logits[0, -1].log_softmax(-1).topk(5)
        if re.fullmatch(r" ?[a-zA-Z]+", words.decode(likeliest.indices[:1])):
            break
    lines = f"FROM {path}", "TEMPLATE {{ .Prompt }}!", "PARAMETER num_thread 1", "PARAMETER num_ctx 256"
    (tmp_path / "Modelfile").write_text("\n".join(lines))
    with ollama_server(tmp_path) as url:
        run_ollama(tmp_path, url, "create", "tiny", "-f", str(tmp_path / "Modelfile"))

        def generate(**asked: Any) -> Any:
            asked |= {
                "model": "tiny",
                "prompt": prompt,
                "stream": False,
                "options": {"temperature": 0, "num_predict": 1},
            }
            return httpx.post(f"{url}/api/generate", json=asked, trust_env=False, timeout=HANG_S).json()

        said, rendered = generate(raw=True, logprobs=True, top_logprobs=5), generate(_debug_render_only=True)
    assert said.get("prompt_eval_count") == len(tokens), said
    expected = likeliest.values.tolist()
    assert [one["logprob"] for one in said["logprobs"][0]["top_logprobs"]] == pytest.approx(expected, abs=0.05)
    follows_template = rendered["_debug_info"]["rendered_template"] == f"{prompt}!"
    assert follows_template != family.startswith("gemma4"), "`export` says so of Gemma 4 alone"


@pytest.mark.parametrize(
    ("family", "change", "problem"),
    [
        ("gemma3-text", {"query_pre_attn_scalar": 5}, "query_pre_attn_scalar"),
        ("gemma3-text", {"layer_types": ["full_attention"] * 7}, "layer_types"),
        ("qwen3-moe", {"norm_topk_prob": False}, "norm_topk_prob"),
        ("qwen3", {"rope_parameters": {"rope_type": "dynamic", "factor": 2.0}}, "RoPE type 'dynamic'"),
    ],
)
def test_what_llama_cpp_would_compute_differently_is_refused(family, change, problem, tmp_path: Path) -> None:
    saved_family(family, tmp_path, **change)
    with pytest.raises(LocalError, match=problem):
        gguf_file(str(tmp_path), tmp_path, print)


@pytest.mark.long
async def test_smollm2_says_the_same_in_both() -> None:
    files = small_model(512, "F32")
    words = transformers.AutoTokenizer.from_pretrained(REPOSITORY)
    model = transformers.AutoModelForCausalLM.from_pretrained(REPOSITORY, dtype=torch.float32)
    await same_answers(files, model, words)


async def same_answers(files: ModelFiles, model: Any, words: Any) -> None:
    """24 tokens of each prompt, without chance, and how likely they were."""
    for prompt in PROMPTS:
        asked = torch.tensor([words(prompt, add_special_tokens=False)["input_ids"]])
        said = model.generate(
            asked, attention_mask=torch.ones_like(asked), max_new_tokens=24, do_sample=False, pad_token_id=0
        )
        heard = Heard()
        async with LlamaInference().inference_session(
            files, ask(prompt, plain=True, num_predict=24, logprobs=3)
        ) as session:
            (answer,) = await session.generate(heard)
        assert answer.prompt_tokens == asked.shape[1]
        assert list(answer.tokens) == said[0, asked.shape[1] :].tolist()
        with torch.no_grad():
            places = model(said).logits[0, asked.shape[1] - 1 : -1].log_softmax(-1).topk(3).values
        told = [[micro / 1e6 for _, micro in odds] for event in heard.events for odds in event.logprobs]
        assert [chosen for chosen, *_ in told] == [best for _, best, *_ in told], "the likeliest is chosen"
        assert torch.allclose(torch.tensor([likeliest for _, *likeliest in told]), places, atol=0.05)


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"head_dim": 2**31 - 1}, "do not match its config.json"),  # 16 GiB for its frequencies alone
        ({}, "configuration cannot be stored in a GGUF file"),
    ],
)
def test_texts_of_a_stranger_take_no_memory_and_are_no_defect(
    change: dict[str, Any], problem: str, tmp_path: Path
) -> None:
    from safetensors.torch import save_file

    said = {"model_type": "llama", "vocab_size": 8, "hidden_size": 4, "intermediate_size": 4, "num_hidden_layers": 1}
    said |= {"num_attention_heads": 1, "rms_norm_eps": 1e-5, "rope_scaling": {"rope_type": "llama3"}, **change}
    (tmp_path / "config.json").write_text(json.dumps(said))
    words = {"model": {"vocab": {}, "merges": []}, "pre_tokenizer": {"type": "ByteLevel"}}
    (tmp_path / "tokenizer.json").write_text(json.dumps(words))
    (tmp_path / "tokenizer_config.json").write_text('{"chat_template": ["none"]}')
    layer = "model.layers.0.self_attn"
    sizes = {"model.embed_tokens.weight": (8, 4), f"{layer}.q_proj.weight": (4, 4), f"{layer}.k_proj.weight": (4, 4)}
    save_file({name: torch.zeros(size) for name, size in sizes.items()}, tmp_path / "model.safetensors")
    with pytest.raises(LocalError, match=problem):
        gguf_file(str(tmp_path), tmp_path, print)


@pytest.mark.parametrize(
    ("files", "problem"),
    [
        ({}, "No such file"),
        ({"config.json": "{"}, "does not belong to a language model"),
        ({"config.json": '{"model_type": "gpt2"}'}, "architecture 'gpt2'"),
        ({"config.json": '{"model_type": "llama"}'}, "missing required field"),
    ],
)
def test_a_folder_that_is_none(files: dict[str, str], problem: str, tmp_path: Path) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with pytest.raises(LocalError, match=problem) as caught:
        gguf_file(str(tmp_path), tmp_path, print)
    assert caught.value.field == "from"
