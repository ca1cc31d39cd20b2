"""A PEFT folder becomes the settings that a node needs, or an error before the network is joined."""

import json
import math

import numpy as np
import pytest

from cyxnode.extensions.serving.buyer.chat.adapter_folder import read_adapter
from cyxnode.extensions.serving.buyer.chat.naming import read_folder
from cyxnode.protocol.limits.hosting import ADAPTER_RANK_MAX
from support.serving.scripted_hosts import LAYER, lora_tensors, save_adapter

REFUSED_SETTINGS = {
    "use_dora=True": {"use_dora": True},
    "peft_type='IA3'": {"peft_type": "IA3"},
    "init_lora_weights='pissa'": {"init_lora_weights": "pissa"},
    "/models/tiny is neither on the hub": {"base_model_name_or_path": "/models/tiny"},
    "names no base model": {"base_model_name_or_path": None},
    "has rank 2, but adapter_config.json says 4": {"r": 4},
    "lora_alpha": {"lora_alpha": math.nan},
    "adapter_config.json is invalid": {"alpha_pattern": {"(": 2}},
    "revision": {"revision": "refs/pr/1"},
    "NaN": {"tensors": lora_tensors(math.nan)},
    "no LoRA layers": {"tensors": {}},
    "'lm_head.weight' is not a LoRA matrix": {"tensors": lora_tensors() | {"lm_head.weight": np.ones((2, 2), "f4")}},
    f"nodes accept {ADAPTER_RANK_MAX}": {"tensors": lora_tensors(rank=ADAPTER_RANK_MAX + 1)},
}


@pytest.mark.parametrize("cause", REFUSED_SETTINGS)
def test_an_unsupported_adapter_is_refused_without_a_network(command, tmp_path, cause):
    result = command("chat", "--model", str(save_adapter(tmp_path / "a", **REFUSED_SETTINGS[cause])))
    assert result.code == 2 and cause in result.err and "(fix: " in result.err


@pytest.mark.parametrize(
    ("removed", "added", "cause"),
    [
        ("adapter_model.safetensors", "adapter_model.bin", "is a pickle"),
        ("adapter_model.safetensors", "notes.txt", "has no adapter_model.safetensors"),
        ("adapter_model.safetensors", "adapter_model.safetensors", "is not valid safetensors"),
        ("adapter_config.json", "lora.gguf", "is GGUF"),
        ("adapter_config.json", "config.json", "is a whole model"),
        ("adapter_config.json", "notes.txt", "is not a folder with adapter_config.json"),
    ],
)
def test_other_files_are_named_for_what_they_are(command, tmp_path, removed, added, cause):
    folder = save_adapter(tmp_path / "a")
    (folder / removed).unlink()
    (folder / added).write_text("something else")
    result = command("chat", "--model", str(folder))
    assert result.code == 2 and cause in result.err


def test_the_settings_of_the_training_go_with_the_adapter(tmp_path):
    save_adapter(tmp_path, revision="a" * 40)
    documents = {
        "tokenizer_config": {
            "eos_token": {"content": "<end>"},
            "chat_template": [{"name": "default", "template": "A"}],
        },
        "generation_config": {"eos_token_id": 0},
        "prompting": {"stop_tokens": ["<stop>"], "template_arguments": {"enable_thinking": False}},
        "base_quantization": {"quantize": "nf4", "precision": "bf16"},
    }
    for name, document in documents.items():
        (tmp_path / f"{name}.json").write_text(json.dumps(document))
    model = read_adapter(tmp_path, "mine")
    adapter = model.source.adapter
    assert (model.source.repository, model.source.revision, model.thinking) == ("me/Tiny", "a" * 40, False)
    assert (adapter.chat_template, adapter.eos_token, adapter.stop_tokens) == ("A", "<end>", (0, "<stop>"))
    assert adapter.nf4 == "bf16"
    (tmp_path / "chat_template.jinja").write_text("B")
    assert read_adapter(tmp_path, "mine").source.adapter.chat_template == "B"


def test_a_suffix_selects_the_checkpoint_or_the_base(tmp_path):
    save_adapter(tmp_path, revision="v2")
    checkpoint = save_adapter(tmp_path / "checkpoint-4", lora_tensors(2))
    assert read_folder(f"{tmp_path}:checkpoint-4").weights == (checkpoint / "adapter_model.safetensors").read_bytes()
    base = read_folder(f"{tmp_path}:base")
    assert (base.source.revision, base.source.adapter, base.weights) == ("v2", None, b"")


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The following alpha_pattern keys did not match")  # "proj" is only part of a name.
@pytest.mark.parametrize("rslora", [False, True])
def test_each_layer_has_the_scale_that_peft_gives_it(tmp_path, rslora):
    import peft
    from transformers import LlamaConfig, LlamaForCausalLM

    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 2, "num_hidden_layers": 2}
    base = LlamaForCausalLM(LlamaConfig(vocab_size=8, **sizes))
    base.name_or_path = "me/Tiny"
    alphas = {"^model.layers.1.mlp.up_proj": 7, "proj": 9, "q_proj": 3}
    settings = {"rank_pattern": {"v_proj": 4}, "alpha_pattern": alphas, "use_rslora": rslora}
    model = peft.get_peft_model(base, peft.LoraConfig(r=2, lora_alpha=5, target_modules="all-linear", **settings))
    model.save_pretrained(tmp_path, save_embedding_layers=False)
    adapter = read_adapter(tmp_path, "mine").source.adapter
    layers = {name: layer for name, layer in model.named_modules() if hasattr(layer, "lora_A")}
    assert LAYER in layers and len(adapter.layer_alphas_micro) == 3
    for name, layer in layers.items():
        alpha = dict(adapter.layer_alphas_micro).get(name, adapter.alpha_micro) / 1e6
        assert alpha / layer.r["default"] ** (0.5 if adapter.rslora else 1) == pytest.approx(layer.scaling["default"])


def test_nf4_runs_of_any_rank_and_scale_have_one_base(tmp_path):
    def base_with(rank, **config):
        folder = save_adapter(tmp_path / str(rank), lora_tensors(rank=rank), r=rank, **config)
        (folder / "base_quantization.json").write_text('{"quantize": "nf4", "precision": "float32"}')
        return read_folder(f"{folder}:base").source

    assert base_with(2) == base_with(4, lora_alpha=8, use_rslora=True) == base_with(8, alpha_pattern={"q_proj": 3})
