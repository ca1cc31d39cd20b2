"""Converted adapters give PEFT's logits in llama.cpp, and anything but plain LoRA matrices is refused."""

import io
import json
import pickle
import re

import numpy as np
import pytest

from cyxnode.executor.data.tensors import write_tensors
from cyxnode.extensions.serving.gguf.conversion_job import SERVED_QUANTISATIONS, ConversionJob
from cyxnode.extensions.serving.gguf.location import gguf_file
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.messages.hosting import LoraAdapter
from support.models.gguf_families import FAMILIES, saved_family
from support.models.published_models import PUBLISHED, save_published
from support.models.random_adapters import TOKENS, save_adapter
from support.models.small_model import loaded_gguf
from support.serving.sandboxed_converter import converter_output

torch = pytest.importorskip("torch")
convert = pytest.importorskip("cyxnode.extensions.serving.gguf.conversion_process").convert
quantization = pytest.importorskip("cyxnode.prepare.jobs.quantization")
targets = pytest.importorskip("cyxnode.prepare.finetuning.targets")
pytestmark = pytest.mark.slow
ALL_EXPERTS = {"num_experts_per_tok": 12}  # or rounding could decide between two experts
LAYER = "base_model.model.model.layers.0.self_attn.q_proj"


def job_of(base, step, **fields):
    weights = (base / "model.safetensors").read_bytes()
    return ConversionJob(step, ((weights[: 8 + int.from_bytes(weights[:8], "little")], len(weights)),), **fields)


def adapter_of(weights, **fields):
    return LoraAdapter(**{"weights": cid_of(weights), "size": len(weights), "alpha_micro": 8_000_000} | fields)


def converted(base, step, *inputs, **fields):
    output = io.BytesIO()
    report = convert(job_of(base, step, **fields), base, list(map(memoryview, inputs)), output)
    return output.getvalue(), report


def error_against(expected, folder, **fields):
    """Return the mean error of llama.cpp's logits, as a share of what the adapter changes in them."""
    base = folder / "base"
    weights = (folder / "adapter/adapter_model.safetensors").read_bytes()
    adapter = adapter_of(weights, **fields)
    (folder / "lora.gguf").write_bytes(converted(base, "adapter", weights, adapter=adapter, label="a")[0])
    shard = (base / "model.safetensors").read_bytes()
    (folder / "base.gguf").write_bytes(
        converted(base, "model", shard, weights, adapter=adapter, quantisation="F32", nf4=adapter.nf4)[0]
    )
    with loaded_gguf(folder / "base.gguf") as file:
        adapted, bare = (file.logits(TOKENS[0].tolist(), path) for path in (str(folder / "lora.gguf"), ""))
    return np.abs(adapted - expected[0].numpy()).mean() / np.abs(bare - expected[0].numpy()).mean()


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    folder = tmp_path_factory.mktemp("base")
    saved_family("mistral", folder)
    return folder


@pytest.mark.parametrize("family", FAMILIES)
def test_the_default_adapter_of_finetune_gives_the_logits_of_peft(family, tmp_path):
    model, _ = saved_family(family, tmp_path / "base", **ALL_EXPERTS)
    expected = save_adapter(model, tmp_path / "adapter", target_modules=targets.lora_targets(model, ("all-linear",)))
    assert error_against(expected, tmp_path) < 0.01


def median_error(logits, expected):
    """Return the error of the median token, since rounding may send a few tokens to another expert."""
    return np.median(np.abs(logits - expected.numpy()).mean(axis=1)) / expected.std().item()


@pytest.mark.parametrize("name", PUBLISHED)
def test_a_published_model_has_the_same_tokens_and_logits_with_and_without_an_adapter(name, tmp_path):
    base = tmp_path / "base"
    model, tokenizer = save_published(name, base)
    bare = model(TOKENS).logits[0].detach()
    adapted = save_adapter(model, tmp_path, target_modules=targets.lora_targets(model, ("all-linear",)))[0]
    shard = (base / "model.safetensors").read_bytes()
    path = gguf_file(str(base), tmp_path, print, "F32")
    assert converted(base, "model", shard, quantisation="F32")[0] == path.read_bytes()
    with loaded_gguf(path) as file:
        text = "It's 1234 o'clock,\n\n  they'LL say…  naïve 漢字 camelCase's a/b//\n"
        tokens = [tokenizer.bos_token_id] * name.startswith("gemma-4") + tokenizer(text)["input_ids"]
        assert list(file.tokenize(text)) == tokens
        assert median_error(file.logits(TOKENS[0].tolist()), bare) < 0.004
    weights = (tmp_path / "adapter_model.safetensors").read_bytes()
    adapter = adapter_of(weights)
    (tmp_path / "lora.gguf").write_bytes(converted(base, "adapter", weights, adapter=adapter, label="a")[0])
    path.write_bytes(converted(base, "model", shard, weights, adapter=adapter, quantisation="F32")[0])
    with loaded_gguf(path) as file:
        error = median_error(file.logits(TOKENS[0].tolist(), str(tmp_path / "lora.gguf")), adapted)
    assert error < 0.01 * median_error(bare.numpy(), adapted)


@pytest.mark.parametrize("name", ["gpt-oss", "granite-4-h", "nemotron-3", "qwen3.6-moe"])
def test_routers_and_experts_are_rounded_to_nf4_only_if_training_does_so(name, tmp_path):
    from cyxnode.extensions.serving.gguf.mapped_weights import round_to_nf4

    model, _ = save_published(name, tmp_path)
    expected, _ = converted(tmp_path, "model", (tmp_path / "model.safetensors").read_bytes(), nf4="float32")
    shard = (tmp_path / "model.safetensors").read_bytes()
    with_experts, _ = converted(tmp_path, "model", shard, nf4="float32", nf4_experts=True)
    for layer in quantization.nf4_layers(model):
        layer.weight.data = torch.from_numpy(round_to_nf4(layer.weight.detach().numpy(), "float32"))
    model.save_pretrained(tmp_path)  # This also rewrites config.json in today's form.
    assert converted(tmp_path, "model", (tmp_path / "model.safetensors").read_bytes())[0] == expected
    for module, attribute in quantization.nf4_experts(model):
        stack = getattr(module, attribute)
        stack.data = torch.from_numpy(round_to_nf4(stack.detach().numpy(), "float32"))
    model.save_pretrained(tmp_path)
    assert converted(tmp_path, "model", (tmp_path / "model.safetensors").read_bytes())[0] == with_experts != expected


def test_rslora_and_the_ranks_and_alphas_of_single_layers_scale_as_in_peft(tmp_path):
    model, _ = saved_family("llama3", tmp_path / "base")
    patterns = {"rank_pattern": {"k_proj": 5}, "alpha_pattern": {"layers.0.self_attn.q_proj": 20}}
    expected = save_adapter(model, tmp_path / "adapter", use_rslora=True, **patterns)
    assert error_against(expected, tmp_path, rslora=True, layer_alphas_micro=((LAYER, 20_000_000),)) < 0.01
    assert error_against(expected, tmp_path, rslora=True) > 0.1


@pytest.mark.parametrize("family", ["llama3", "qwen3-moe", "qwen3.5", "gemma4"])
def test_an_nf4_adapter_runs_on_the_weights_of_its_training(family, tmp_path):
    functional = pytest.importorskip("bitsandbytes.functional", reason="needs the extra references")
    model, _ = saved_family(family, tmp_path / "base", **ALL_EXPERTS)
    for layer in quantization.nf4_layers(model):
        layer.weight.data = functional.dequantize_4bit(*functional.quantize_4bit(layer.weight.data, quant_type="nf4"))
    expected = save_adapter(model, tmp_path / "adapter", target_modules=targets.lora_targets(model, ("all-linear",)))
    assert error_against(expected, tmp_path, nf4="float32") < 0.01
    assert error_against(expected, tmp_path) > 0.1


@pytest.mark.parametrize(
    ("family", "settings", "problem"),
    [
        ("llama3", {"use_dora": True}, "lora_magnitude_vector' is not a plain LoRA matrix"),
        ("qwen2", {"bias": "all"}, "bias' is not a plain LoRA matrix"),
        ("llama3", {"modules_to_save": ["input_layernorm"]}, "is not a plain LoRA matrix"),
        ("llama3", {"target_modules": ["lm_head"]}, "embeddings or the output layer"),
        ("llama3", {"target_modules": ["embed_tokens"]}, "embeddings or the output layer"),
        ("llama3", {"trainable_token_indices": [5]}, "embeddings or the output layer"),
        ("qwen3-moe", {"target_modules": [], "target_parameters": ["experts.down_proj"]}, "adapts experts"),
    ],
)
def test_what_llama_cpp_cannot_apply_is_refused_with_a_fix(family, settings, problem, tmp_path):
    model, _ = saved_family(family, tmp_path / "base")
    expected = save_adapter(model, tmp_path / "adapter", **settings)
    with pytest.raises(LocalError, match=f"{problem}.*models add"):
        error_against(expected, tmp_path)


def pair(layer=LAYER, a=(2, 64), b=(64, 2), value=1.0, dtype="f4"):
    return {f"{layer}.lora_A.weight": np.ones(a, dtype), f"{layer}.lora_B.weight": np.full(b, value, dtype)}


BAD_WEIGHTS = {
    "pickle": (pickle.dumps(pair()), "not a safetensors file"),
    "gguf": (b"GGUF\3" + bytes(99), "not a safetensors file"),
    "truncated": (write_tensors(pair())[:-1], "does not match its bytes"),
    "empty": (write_tensors({}), "no LoRA matrices"),
    "nan": (write_tensors(pair(value=np.nan)), "has NaN"),
    "overflow once scaled": (write_tensors(pair(value=3e4)), "a number above 65504"),
    "integers": (write_tensors(pair(dtype="i4")), "not a matrix of floats"),
    "rank 0": (write_tensors(pair(a=(0, 64), b=(64, 0))), "not a matrix of floats"),
    "rank 257": (write_tensors(pair(a=(257, 64), b=(64, 257))), "the limit is 256"),
    "other width": (write_tensors(pair(a=(2, 32))), "the base model's is (64, 64)"),
    "two ranks": (write_tensors(pair(b=(64, 3))), "the base model's is (64, 64)"),
    "other depth": (write_tensors(pair(LAYER.replace("0", "2"))), "no linear layer model.layers.2"),
    "norm": (write_tensors(pair("base_model.model.model.norm")), "no linear layer"),
    "half": (write_tensors(dict([pair().popitem()])), "only one of"),
    "alias": (write_tensors(pair() | pair("base_model.model.blk.0.attn_q")), "under two names"),
}


@pytest.mark.parametrize(("weights", "problem"), BAD_WEIGHTS.values(), ids=BAD_WEIGHTS)
def test_bad_weights_are_refused(base, weights, problem):
    with pytest.raises(LocalError, match=f"^adapter: .*{re.escape(problem)}.*fix: "):
        converted(base, "adapter", weights, adapter=adapter_of(weights))


def test_a_base_without_a_template_needs_the_adapters_and_only_known_tokens(tmp_path):
    saved_family("mistral", tmp_path)
    (tmp_path / "chat_template.jinja").unlink()
    weights = write_tensors(pair())
    (tmp_path / "generation_config.json").write_text(json.dumps({"eos_token_id": [2, 7]}))
    with pytest.raises(LocalError, match="no chat template"):
        converted(tmp_path, "plan", weights, adapter=adapter_of(weights))
    with pytest.raises(LocalError, match="'<new>' is not in the base model's vocabulary"):
        converted(tmp_path, "plan", weights, adapter=adapter_of(weights, chat_template="a", stop_tokens=("<new>",)))
    _, report = converted(
        tmp_path, "plan", weights, adapter=adapter_of(weights, chat_template="a", stop_tokens=("<s>", 9))
    )
    assert (report.chat.template, report.chat.stop_tokens) == ("a", (2, 7, 1, 9))


def test_the_planned_sizes_and_the_bytes_are_those_of_models_add(base, tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.extensions.serving.gguf.mapped_weights._PART_NUMBERS", 5_000)
    shard = (base / "model.safetensors").read_bytes()
    for quantisation, size in zip(SERVED_QUANTISATIONS, converted(base, "plan")[1].sizes, strict=True):
        expected = gguf_file(str(base), tmp_path, print, quantisation).read_bytes()
        assert converted(base, "model", shard, quantisation=quantisation)[0] == expected
        assert size == len(expected)


async def test_the_sandboxed_converter_rounds_to_nf4(base):
    shard = base / "model.safetensors"
    expected, _ = converted(base, "model", shard.read_bytes(), nf4="bf16")
    assert await converter_output(base, job_of(base, "model", nf4="bf16"), [shard], len(expected)) == expected


async def test_the_sandboxed_converter_reads_only_its_folder_and_writes_a_limited_amount(base, tmp_path):
    (tmp_path / "config.json").symlink_to(base / "config.json")
    with pytest.raises(LocalError, match=r"^from: config\.json: (No such file|Permission denied)"):
        await converter_output(tmp_path, job_of(base, "plan"), (), 10)
    with pytest.raises(ExecutionFailed, match="more than expected"):
        await converter_output(base, job_of(base, "plan"), (), 10)


async def test_the_sandboxed_converter_writes_k_quants(tmp_path):
    saved_family("mistral", tmp_path, intermediate_size=256)
    shard = tmp_path / "model.safetensors"
    expected, _ = converted(tmp_path, "model", shard.read_bytes(), quantisation="Q4_K_M")
    assert (
        await converter_output(tmp_path, job_of(tmp_path, "model", quantisation="Q4_K_M"), [shard], len(expected))
        == expected
    )


def test_a_decoder_with_pooling_is_no_chat_model(tmp_path):
    saved_family("qwen3", tmp_path)
    (tmp_path / "1_Pooling").mkdir()
    (tmp_path / "1_Pooling/config.json").write_text('{"pooling_mode_lasttoken": true}')
    with pytest.raises(LocalError, match="it is an embedding model"):
        converted(tmp_path, "plan")
