"""An exported model is the model that PEFT loads, and a refused or failed export leaves nothing behind."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
import torch
import trio

import cyxnode
from cyxnode.extensions.serving.models.kinds.llama import draft_gguf
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import ModelFiles
from support.models.byte_gguf import serving
from support.models.random_adapters import TOKENS, save_adapter
from support.models.small_model import loaded_gguf, logits_of
from support.models.tiny_model import TEMPLATE, save_tiny_model
from support.processes.commands import assert_one_line, in_process
from support.serving.chat_template_comparison import reads

peft = pytest.importorskip("peft", reason="needs the extra finetune")
transformers = pytest.importorskip("transformers")
pytest.importorskip("gguf", reason="needs the extra llama")
pytestmark = pytest.mark.slow
load = transformers.AutoModelForCausalLM.from_pretrained


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    """Tied and stored in bf16, as small models on the hub are."""
    folder = save_tiny_model(tmp_path_factory.mktemp("base"))
    config = transformers.AutoConfig.from_pretrained(folder, tie_word_embeddings=True, initializer_range=0.1)
    transformers.AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16).save_pretrained(folder)
    return folder


@pytest.fixture
def adapter(base, tmp_path):
    save_adapter(load(base, dtype=torch.float32), tmp_path / "adapter")
    return tmp_path / "adapter"


def change_config(folder, **changes):
    path = folder / "adapter_config.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"use_dora": True, "use_rslora": True, "rank_pattern": {"q_proj": 4}, "alpha_pattern": {"up_proj": 3}},
        {"target_modules": ["lm_head"]},
        {"target_modules": ["embed_tokens", "v_proj"]},
        {"modules_to_save": ["embed_tokens", "lm_head", "norm"]},
        {"modules_to_save": ["embed_tokens"], "ensure_weight_tying": True},
        {"trainable_token_indices": [3, 6]},
    ],
    ids=str,
)
def test_a_merged_model_has_the_logits_of_peft(base, tmp_path, settings):
    expected = save_adapter(load(base, dtype=torch.float32), tmp_path / "adapter", **settings)
    merged = cyxnode.export(tmp_path / "adapter", tmp_path / "merged", dtype="float32").path
    assert torch.allclose(load(merged)(TOKENS).logits, expected, atol=1e-4)
    assert sorted(one.name for one in tmp_path.iterdir()) == ["adapter", "merged"]


@pytest.mark.parametrize("kind", ["gemma3", "gemma4", "gpt2", "mistral3", "qwen3_5", "qwen3_moe"])
def test_models_whose_stored_names_differ_are_merged(base, tmp_path, kind):
    from support.models.tiny_families import MULTIMODAL, tiny_config

    auto = transformers.AutoModelForImageTextToText if kind in MULTIMODAL else transformers.AutoModelForCausalLM
    auto.from_config(tiny_config(kind)).save_pretrained(tmp_path / "base")
    targets = ["q_proj", "c_attn", "in_proj_qkv"]
    expected = save_adapter(auto.from_pretrained(tmp_path / "base"), tmp_path / "adapter", target_modules=targets)
    transformers.AutoTokenizer.from_pretrained(base).save_pretrained(tmp_path / "adapter")
    merged = cyxnode.export(tmp_path / "adapter", tmp_path / "merged").path
    assert torch.allclose(auto.from_pretrained(merged)(TOKENS).logits, expected, atol=1e-4)


def test_a_gguf_file_can_be_the_base(base, adapter, tmp_path):
    first = cyxnode.export(adapter, tmp_path / "a.gguf", format="gguf").path
    expected = save_adapter(load(tmp_path, gguf_file=first.name, dtype=torch.float32), tmp_path / "second")
    second = cyxnode.export(tmp_path / "second", tmp_path / "b.gguf", format="gguf", quantize="f32", base=str(first))
    with loaded_gguf(second.path) as file:
        assert torch.allclose(logits_of(file, TOKENS[0].tolist()), expected[0], atol=0.01)


def test_a_merged_model_keeps_the_type_of_its_base(base, adapter, tmp_path):
    merged = load(cyxnode.export(adapter, tmp_path / "merged").path)
    exact = peft.PeftModel.from_pretrained(load(base, dtype=torch.float32), adapter).merge_and_unload().state_dict()
    assert merged.dtype == torch.bfloat16 and merged.config.tie_word_embeddings
    assert all(torch.equal(weight, exact[name].bfloat16()) for name, weight in merged.state_dict().items())


@pytest.mark.parametrize("use_dora", [False, True])
def test_only_a_plain_lora_is_merged_without_scratch_files(base, tmp_path, use_dora):
    from cyxnode.extensions.serving.export.adapter import Adapter
    from cyxnode.extensions.serving.export.merging import merge

    save_adapter(load(base, dtype=torch.float32), tmp_path / "adapter", use_dora=use_dora)
    exact = peft.PeftModel.from_pretrained(load(base, dtype=torch.float32), tmp_path / "adapter").merge_and_unload()
    changes = merge(Adapter(tmp_path / "adapter"), tmp_path / "scratch").changes
    assert changes and all(torch.equal(change.after(), exact.get_parameter(name)) for name, change in changes.items())
    assert any((tmp_path / "scratch").iterdir()) == use_dora


@pytest.mark.parametrize("options", [{}, {"format": "gguf"}])
def test_an_export_restores_the_threads_of_torch(adapter, tmp_path, options):
    thread_count = torch.get_num_threads()
    torch.set_num_threads(3)
    try:
        cyxnode.export(adapter, tmp_path / "a.gguf", **options)
        assert torch.get_num_threads() == 3
    finally:
        torch.set_num_threads(thread_count)


def test_the_command_imports_only_what_it_needs(adapter, tmp_path):
    script = """
import sys
from cyxnode.cli.main import cli
from cyxnode.protocol.errors import LocalError

adapter, output, home = sys.argv[1:]
try:
    cli.main(["export", adapter, "--output", adapter, "--home", home], standalone_mode=False)
except LocalError as error:
    assert "already exists" in error.message and "torch" not in sys.modules
cli.main(["export", adapter, "--output", output, "--home", home], standalone_mode=False)
assert not {"bitsandbytes", "scipy", "sklearn"} & sys.modules.keys()
"""
    subprocess.run([sys.executable, "-c", script, adapter, tmp_path / "merged", tmp_path / "home"], check=True)
    assert (tmp_path / "merged/model.safetensors").exists()


def test_new_tokens_and_their_template_reach_both_formats(base, tmp_path):
    tokenizer = transformers.AutoTokenizer.from_pretrained(base)
    model = load(base, dtype=torch.float32)
    tokenizer.add_tokens(["<|done|>"], special_tokens=True)
    tokenizer.chat_template = "{% if messages[0].role != 'system' %}<|system|>Be brief.<|done|>{% endif %}"
    tokenizer.chat_template += TEMPLATE.replace("<|end|>", "<|done|>")
    model.resize_token_embeddings(len(tokenizer), mean_resizing=False)
    expected = save_adapter(model, tmp_path / "adapter", modules_to_save=["embed_tokens", "lm_head"])
    tokenizer.save_pretrained(tmp_path / "adapter")
    done = len(tokenizer) - 1
    chat = [{"role": "user", "content": "Hi"}]

    merged = cyxnode.export(tmp_path / "adapter", tmp_path / "merged").path
    assert done in load(merged).generation_config.eos_token_id
    assert transformers.AutoTokenizer.from_pretrained(merged).chat_template == tokenizer.chat_template

    exported = cyxnode.export(tmp_path / "adapter", tmp_path / "My model.gguf", format="gguf", quantize="f32")
    with loaded_gguf(exported.path) as file:
        assert torch.allclose(logits_of(file, TOKENS[0].tolist()), expected[0], atol=0.01) and file.ends(done)
        prompt = tokenizer.apply_chat_template(chat, add_generation_prompt=True, return_dict=False)
        text = tokenizer.apply_chat_template(chat, add_generation_prompt=True, tokenize=False)
        assert list(file.tokenize(text)) == prompt

    async def is_served_with_that_prompt() -> bool:
        manifest = draft_gguf("exported", exported.path).record.manifest
        async with serving(ModelFiles(manifest, path=str(exported.path))) as served:
            return await reads(served, InferTask(prompts=("Hi",)), text)

    assert trio.run(is_served_with_that_prompt)
    lines = exported.modelfile.read_text().splitlines()
    assert lines[0] == 'FROM "./My model.gguf"'
    assert lines[-3:] == ['SYSTEM """Be brief."""', 'PARAMETER stop "<|done|>"', 'PARAMETER stop "<|end|>"']
    assert exported.ollama_command == f"ollama create my-model -f '{tmp_path}/My model.Modelfile'"


@pytest.mark.parametrize(("kind", "error"), [("q8_0", 0.03), ("q5_1", 0.2), ("q4_0", 0.4), ("bf16", 0.03)])
def test_a_quantized_file_runs(base, tmp_path, kind, error):
    from cyxnode.executor.data.gguf_header import read_gguf_header

    expected = save_adapter(load(base, dtype=torch.float32), tmp_path / "adapter")[0]
    path = cyxnode.export(tmp_path / "adapter", tmp_path / "a.gguf", format="gguf", quantize=kind).path
    with loaded_gguf(path) as file:
        assert (logits_of(file, TOKENS[0].tolist()) - expected).norm() < error * expected.norm()
    assert read_gguf_header(path).quantisation == kind.upper()


def test_a_template_that_counts_gets_no_modelfile(adapter, tmp_path):
    (adapter / "chat_template.jinja").write_text("{% for m in messages %}{{ loop.index }}. {{ m.content }}{% endfor %}")
    result = in_process(tmp_path, "export", str(adapter), "--format", "gguf", "--output", str(tmp_path / "a.gguf"))
    assert result.returncode == 0 and "no Modelfile is written" in result.stderr and "ollama" not in result.stdout
    assert [one.name for one in tmp_path.glob("a.*")] == ["a.gguf"]


def test_the_command_shows_its_progress_on_standard_error(adapter, tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.common.screen.PHASE_LINES_S", 0)
    result = in_process(tmp_path, "export", str(adapter), "--format", "gguf", "--output", f"{adapter}.gguf", "--json")
    assert json.loads(result.stdout)["path"] == f"{adapter}.gguf"
    for text in ("loading the base model", "merging the adapter: layer 1 of", "writing the q8_0 weights: blk.0."):
        assert text in result.stderr


def test_an_empty_template_is_refused(adapter, tmp_path):
    (adapter / "chat_template.jinja").touch()
    with pytest.raises(LocalError, match="is empty"):
        cyxnode.export(adapter, tmp_path / "merged")


def test_a_missing_gguf_package_is_reported_before_the_adapter_is_read(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "gguf", None)
    with pytest.raises(LocalError, match="--extras llama"):
        cyxnode.export(tmp_path / "absent", tmp_path / "a.gguf", format="gguf")


def test_an_adapter_is_added_to_the_registry(adapter, tmp_path):
    result = in_process(tmp_path / "home", "models", "add", "mine", "--from", str(adapter), "--skip-test")
    assert "% of the adapter's update" in result.stderr
    assert result.returncode == 0 and "cyxnode chat --model mine" in result.stdout, result.stderr
    assert [one.suffix for one in (tmp_path / "home" / "gguf").iterdir()] == [".gguf"]


def test_an_architecture_is_refused_before_its_weights_are_needed(base, adapter, tmp_path):
    transformers.GPT2Config().save_pretrained(tmp_path / "gpt2")
    transformers.AutoTokenizer.from_pretrained(base).save_pretrained(tmp_path / "gpt2")
    words = ("--base", str(tmp_path / "gpt2"), "--format", "gguf", "--output", str(tmp_path / "a.gguf"))
    result = in_process(tmp_path, "export", str(adapter), *words)
    assert_one_line(result, "format", 2)
    assert "architecture 'gpt2'" in result.stderr and "--format merged" in result.stderr


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"target_modules": ["q_proj"]}, "has no place for"),
        ({"target_modules": ".*(_proj|lm_head)"}, "it lacks"),
        ({"r": 3}, "does not fit"),
        ({"peft_type": "PROMPT_TUNING"}, "PROMPT_TUNING"),
        ({"task_type": "SEQ_CLS"}, "SEQ_CLS"),
        ({"base_model_name_or_path": "/gone"}, "export --base"),
    ],
)
def test_an_adapter_that_does_not_fit_leaves_nothing(adapter, tmp_path, changes, problem):
    change_config(adapter, **changes)
    with pytest.raises(LocalError, match=problem):
        cyxnode.export(adapter, tmp_path / "merged")
    assert list(tmp_path.iterdir()) == [adapter]


@pytest.mark.parametrize("name", ["a.gguf", "a.Modelfile"])
@pytest.mark.parametrize("meanwhile", [False, True])
def test_no_file_is_overwritten(adapter, tmp_path, monkeypatch, name, meanwhile):
    from cyxnode.extensions.serving.export.ollama import modelfile as module

    def modelfile(*_):
        (tmp_path / name).write_text("mine")
        return "FROM a", []

    if meanwhile:
        monkeypatch.setattr(module, "modelfile_for", modelfile)
    else:
        modelfile()
    with pytest.raises(LocalError, match=f"{name} already exists"):
        cyxnode.export(adapter, tmp_path / "a.gguf", format="gguf")
    assert {one.name for one in tmp_path.iterdir()} == {"adapter", name} and Path(tmp_path, name).read_text() == "mine"
