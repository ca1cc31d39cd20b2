"""A merged folder differs from its base model's only by what the adapter changes."""

import json

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from safetensors.torch import load_file, save_file

import cyxnode
from support.models.chat_tokenizers import tokenizer_of
from support.models.random_adapters import TOKENS, save_adapter
from support.models.tiny_model import TEMPLATE, save_tiny_model

transformers = pytest.importorskip("transformers", reason="needs the extra finetune")
tiny_config = pytest.importorskip("support.models.tiny_families", reason="needs the extra finetune").tiny_config
pytestmark = pytest.mark.slow
load = transformers.AutoModelForCausalLM.from_pretrained
load_tokenizer = transformers.AutoTokenizer.from_pretrained


def read(path):
    return json.loads(path.read_text())


def tensors_in(folder):
    return {
        (path.name, name): tensor
        for path in folder.glob("model*.safetensors")
        for name, tensor in load_file(path).items()
    }


def rewrite_as_transformers_4(folder):
    config = read(folder / "config.json")
    del config["rope_parameters"]
    config |= {"rope_theta": 5e5, "torch_dtype": config.pop("dtype")}
    (folder / "config.json").write_text(json.dumps(config))
    special_tokens = {"eos_token": "<|end|>", "pad_token": "<|end|>", "additional_special_tokens": ["<|user|>"]}
    (folder / "special_tokens_map.json").write_text(json.dumps(special_tokens))
    added_tokens = {token.pop("id"): token for token in read(folder / "tokenizer.json")["added_tokens"]}
    config = {
        "tokenizer_class": "PreTrainedTokenizerFast",
        "chat_template": TEMPLATE,
        "added_tokens_decoder": added_tokens,
    }
    (folder / "tokenizer_config.json").write_text(json.dumps(config | special_tokens))
    (folder / "chat_template.jinja").unlink()


def differences(base, merged):
    """Return the keys that differ in JSON files, and the names of the other files that differ, except weights."""
    names = set()
    for path in merged.iterdir():
        if path.suffix == ".safetensors" or path.read_bytes() == (base / path.name).read_bytes():
            continue
        old, new = (read(base / path.name), read(path)) if path.suffix == ".json" else ({}, {})
        names |= {key for key in old | new if old.get(key) != new.get(key)} or {path.name}
    return names


@settings(max_examples=25, derandomize=True, database=None)
@given(
    dtype=st.sampled_from([torch.bfloat16, torch.float16, torch.float32]),
    traits=st.fixed_dictionaries(dict.fromkeys(["old", "tied", "sharded", "template", "eos", "token"], st.booleans())),
    targets=st.sets(st.sampled_from(["q_proj", "down_proj", "lm_head"]), min_size=1),
)
def test_only_what_the_adapter_changes_differs(tmp_path_factory, dtype, traits, targets):
    folder = tmp_path_factory.mktemp("merge")
    base = save_tiny_model(folder / "base")
    (base / "model.safetensors").unlink()
    tokenizer = load_tokenizer(base)
    config = transformers.AutoConfig.from_pretrained(
        base, tie_word_embeddings=traits["tied"], eos_token_id=tokenizer.eos_token_id
    )
    model = transformers.AutoModelForCausalLM.from_config(config, dtype=dtype)
    model.save_pretrained(base, max_shard_size="20KB" if traits["sharded"] else "1GB")
    if traits["old"]:
        rewrite_as_transformers_4(base)
    (base / "LICENSE").write_text("Keep this notice.")
    file_names = {path.name for path in base.iterdir()}
    (base / "consolidated.safetensors").write_text("a copy of the weights, which would lack the update")

    model = load(base, dtype=torch.float32)
    tokenizer = load_tokenizer(base)
    allowed = set()
    if traits["template"]:
        tokenizer.chat_template = f"Ahoy. {TEMPLATE}"
        allowed |= {"chat_template", "chat_template.jinja"}
    if traits["eos"]:
        tokenizer.eos_token = "<|system|>"
        allowed |= {"eos_token", "eos_token_id", "extra_special_tokens"}
    if traits["token"]:
        tokenizer.add_tokens(["<|tide|>"])
        model.resize_token_embeddings(len(tokenizer), mean_resizing=False)
        allowed |= {"added_tokens", "added_tokens_decoder", "vocab_size", "metadata"}
    if is_untied := traits["tied"] and "lm_head" in targets:
        allowed |= {"tie_word_embeddings", "weight_map", "metadata"}
    logits = save_adapter(model, folder / "adapter", target_modules=sorted(targets))
    tokenizer.save_pretrained(folder / "adapter")
    merged = cyxnode.export(folder / "adapter", folder / "merged").path

    assert {path.name for path in merged.iterdir()} == file_names
    assert differences(base, merged) <= allowed
    old_tensors = tensors_in(base)
    new_tensors = tensors_in(merged)
    assert [name for _, name in new_tensors.keys() - old_tensors.keys()] == ["lm_head.weight"] * is_untied
    for key, tensor in old_tensors.items():
        is_same = torch.equal(tensor.view(torch.uint8), new_tensors[key][: len(tensor)].view(torch.uint8))
        assert is_same != any(target in key[1] for target in targets), key
    assert torch.allclose(load(merged, dtype=torch.float32)(TOKENS).logits, logits, atol=0.02)
    chat = [{"role": "user", "content": "A <|tide|>"}]
    merged_tokenizer = load_tokenizer(merged)
    assert merged_tokenizer.apply_chat_template(chat) == tokenizer.apply_chat_template(chat)
    assert merged_tokenizer.eos_token == tokenizer.eos_token


def export_and_compare(folder, **lora_settings):
    """Export an adapter of the model in `folder / "base"`, check its logits, and return the merged folder."""
    logits = save_adapter(load(folder / "base", dtype=torch.float32), folder / "adapter", **lora_settings)
    merged = cyxnode.export(folder / "adapter", folder / "merged").path
    assert torch.allclose(load(merged)(TOKENS).logits, logits, atol=1e-4)
    return merged


@pytest.mark.parametrize(
    ("kind", "lora_settings"),
    [
        ("qwen3_moe", {"target_modules": ["q_proj"], "target_parameters": ["gate_up_proj", "down_proj"]}),
        ("mixtral", {"target_modules": ["q_proj"], "target_parameters": ["gate_up_proj"]}),
        ("qwen3_5", {}),
        ("gemma3", {"target_modules": ["q_proj", "lm_head"]}),
        ("qwen2", {"bias": "all"}),
        ("gpt_neox", {}),
    ],
)
def test_tensors_that_loading_rearranges_or_skips_keep_their_names(tmp_path, kind, lora_settings):
    auto = transformers.AutoModelForImageTextToText if kind == "qwen3_5" else transformers.AutoModelForCausalLM
    auto.from_config(tiny_config(kind)).save_pretrained(save_tiny_model(tmp_path / "base"))
    merged = export_and_compare(tmp_path, **lora_settings)
    new_names = {name for _, name in tensors_in(merged).keys() ^ tensors_in(tmp_path / "base").keys()}
    assert new_names == ({"lm_head.weight"} if kind == "gemma3" else set())


def test_names_without_the_prefix_and_unused_tensors_stay(tmp_path):
    path = save_tiny_model(tmp_path / "base") / "model.safetensors"
    tensors = {name.removeprefix("model."): tensor.clone() for name, tensor in load_file(path).items()}
    save_file(tensors | {"steps": torch.tensor(7)}, path)
    assert load_file(export_and_compare(tmp_path) / path.name).keys() == {*tensors, "steps"}


def test_a_pickled_base_becomes_safetensors(tmp_path):
    path = save_tiny_model(tmp_path / "base") / "model.safetensors"
    torch.save(load_file(path), path.with_name("pytorch_model.bin"))
    path.unlink()
    assert not (export_and_compare(tmp_path) / "pytorch_model.bin").exists()


def test_an_unrelated_tokenizer_is_saved_in_a_form_that_transformers_4_reads(tmp_path):
    save_tiny_model(tmp_path / "base")
    tokenizer = tokenizer_of("smollm2")
    tokenizer.save_pretrained(tmp_path / "adapter")
    merged = export_and_compare(tmp_path)
    config = read(merged / "tokenizer_config.json")
    assert (config["tokenizer_class"], config["chat_template"]) == ("PreTrainedTokenizerFast", tokenizer.chat_template)
    assert load_tokenizer(merged).get_vocab() == tokenizer.get_vocab()
