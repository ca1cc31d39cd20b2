"""Models converted to GGUF give the same output in llama.cpp as in transformers.

The tests use a small untrained model of each family with its kind of vocabulary, and SmolLM2 if a hub is reachable.
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import httpx
import pytest

from cyxnode.extensions.serving.backends.llama import LlamaInference
from cyxnode.extensions.serving.gguf.location import gguf_file
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.language_model import ModelFiles
from support.harness.patience import HANG_S
from support.models.gguf_families import FAMILIES, saved_family
from support.models.inference_models import Heard, ask
from support.models.small_model import REPOSITORY, loaded_gguf, logits_of, small_model
from support.programs.ollama_server import ollama_server, run_ollama

torch = pytest.importorskip("torch")
transformers = pytest.importorskip("transformers", reason="needs the extra finetune")
pytestmark = pytest.mark.slow

PROMPTS = ("A harbour at night", "It's 1234 o'clock,\n\n  they'LL say…  naïve 漢字 🦆")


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
    path = gguf_file(str(tmp_path / "model"), tmp_path, print, "F32")
    text = " ".join(PROMPTS[::-1] * 2)
    for prompt in (text[:end] for end in range(len(text), 0, -1)):  # until the next token is one that Ollama prints
        tokens = tokens_of(family, words, prompt)
        likeliest = model(torch.tensor([tokens])).logits[0, -1].log_softmax(-1).topk(5)
        if re.fullmatch(r" ?[a-zA-Z]+", words.decode(likeliest.indices[:1])):
            break
    lines = f"FROM {path}", "TEMPLATE {{ .Prompt }}!", "PARAMETER num_thread 1", "PARAMETER num_ctx 256"
    (tmp_path / "Modelfile").write_text("\n".join(lines))
    with ollama_server(tmp_path) as url:
        run_ollama(tmp_path, url, "create", "tiny", "-f", str(tmp_path / "Modelfile"))

        def generate(**fields: Any) -> Any:
            fields |= {
                "model": "tiny",
                "prompt": prompt,
                "stream": False,
                "options": {"temperature": 0, "num_predict": 1},
            }
            return httpx.post(f"{url}/api/generate", json=fields, trust_env=False, timeout=HANG_S).json()

        response = generate(raw=True, logprobs=True, top_logprobs=5)
        rendered = generate(_debug_render_only=True)
    assert response.get("prompt_eval_count") == len(tokens), response
    expected = likeliest.values.tolist()
    assert [one["logprob"] for one in response["logprobs"][0]["top_logprobs"]] == pytest.approx(expected, abs=0.05)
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
async def test_smollm2_completions_match_transformers() -> None:
    files = small_model(512, "F32")
    words = transformers.AutoTokenizer.from_pretrained(REPOSITORY)
    model = transformers.AutoModelForCausalLM.from_pretrained(REPOSITORY, dtype=torch.float32)
    await same_answers(files, model, words)


async def same_answers(files: ModelFiles, model: Any, words: Any) -> None:
    """Compare 24 greedy tokens and their log-probabilities for each prompt."""
    for prompt in PROMPTS:
        input_ids = torch.tensor([words(prompt, add_special_tokens=False)["input_ids"]])
        output = model.generate(
            input_ids, attention_mask=torch.ones_like(input_ids), max_new_tokens=24, do_sample=False, pad_token_id=0
        )
        collector = Heard()
        async with LlamaInference().inference_session(
            files, ask(prompt, plain=True, num_predict=24, logprobs=3)
        ) as session:
            (answer,) = await session.generate(collector)
        assert answer.prompt_tokens == input_ids.shape[1]
        assert list(answer.tokens) == output[0, input_ids.shape[1] :].tolist()
        with torch.no_grad():
            places = model(output).logits[0, input_ids.shape[1] - 1 : -1].log_softmax(-1).topk(3).values
        logprobs = [[micro / 1e6 for _, micro in odds] for event in collector.events for odds in event.logprobs]
        assert [chosen for chosen, *_ in logprobs] == [best for _, best, *_ in logprobs], "the likeliest is chosen"
        assert torch.allclose(torch.tensor([likeliest for _, *likeliest in logprobs]), places, atol=0.05)


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"head_dim": 2**31 - 1}, "do not match its config.json"),  # 16 GiB for its frequencies alone
        ({}, "configuration cannot be stored in a GGUF file"),
    ],
)
def test_a_hostile_config_is_refused_without_exhausting_memory(
    change: dict[str, Any], problem: str, tmp_path: Path
) -> None:
    from safetensors.torch import save_file

    config = {"model_type": "llama", "vocab_size": 8, "hidden_size": 4, "intermediate_size": 4, "num_hidden_layers": 1}
    config |= {"num_attention_heads": 1, "rms_norm_eps": 1e-5, "rope_scaling": {"rope_type": "llama3"}, **change}
    (tmp_path / "config.json").write_text(json.dumps(config))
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
def test_an_invalid_model_folder_is_refused(files: dict[str, str], problem: str, tmp_path: Path) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    with pytest.raises(LocalError, match=problem) as caught:
        gguf_file(str(tmp_path), tmp_path, print)
    assert caught.value.field == "from"
