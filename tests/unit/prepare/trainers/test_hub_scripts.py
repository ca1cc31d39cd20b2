"""A script's quantized weights stay on the hub until it uses them, and its packed rows are right or refused."""

from __future__ import annotations

import copy
import json

import pytest
import torch
from peft import LoraConfig, PeftModel
from transformers import AutoModelForCausalLM, BitsAndBytesConfig

import cyxnode
from cyxnode.client.requester.result import Result
from cyxnode.client.training.trainers import continue_script
from cyxnode.executor.program.document import decode_document
from cyxnode.executor.program.stored_weights import materialized
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.capture.placeholders import has_values
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.prepare.jobs.script_loading import load_for_nodes
from cyxnode.prepare.jobs.shapes import with_few_shapes
from cyxnode.prepare.request import read_training
from cyxnode.prepare.trainers.interception import intercepting
from cyxnode.prepare.trainers.settings import trainer_settings
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.hubs.hub_server import serving, use_hub
from support.models.model_families import DELTA_NET
from support.models.quantized_models import quantize_folder
from support.training.trainer_jobs import language_model, prepare_trainer, sft_trainer
from support.training.training_orders import CPU, finished

pytestmark = pytest.mark.slow
SCRIPT = """
import torch
from datasets import Dataset
from peft import LoraConfig, prepare_model_for_kbit_training
from transformers import AutoModelForCausalLM, BitsAndBytesConfig
from trl import SFTTrainer
from support.training.trainer_jobs import sft_trainer

model = AutoModelForCausalLM.from_pretrained("me/model", {loading})
parts = dict(model=model, peft_config=LoraConfig(r=2, task_type="CAUSAL_LM"))
{preparation}
trainer = sft_trainer("output", SFTTrainer, parts, {arguments})
trainer.train()
trainer.model.merge_and_unload().save_pretrained("merged")
"""
NF4 = 'quantization_config=BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_quant_type="nf4")'


@pytest.fixture(autouse=True)
def hub(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    language_model(hidden_size=64).bfloat16().save_pretrained(tmp_path / "hub/me/model")
    with serving(tmp_path / "hub") as server:
        use_hub(server, monkeypatch)
        monkeypatch.setattr("huggingface_hub.hf_api.api.endpoint", server.url)  # PEFT asks it when it saves.
        yield server


def write_script(folder, loading="", preparation="", arguments=""):
    path = folder / "script.py"
    path.write_text(SCRIPT.format(loading=loading, preparation=preparation, arguments=arguments))
    return path


def outcome_on_node(hub, prepared):
    files = {file.cid: (hub.folder / "me/model" / file.path).read_bytes() for file in prepared.order.hub_files}
    return finished(check_order(prepared.order, {**prepared.blobs, **files}))[2]


def test_a_qlora_script_downloads_its_weights_only_to_merge_them(hub, tmp_path, capsys) -> None:
    loading = NF4 + ', device_map={"": 0}, attn_implementation="flash_attention_2", dtype=torch.float16'
    preparation = "model.activation_checkpointing_enable(); prepare_model_for_kbit_training(model)"
    arguments = 'fp16=True, optim="paged_adamw_8bit", max_steps=2'
    prepared, _ = read_training(write_script(tmp_path, loading, preparation, arguments))
    notes = capsys.readouterr().err + " ".join(prepared.notes)
    assert all(name in notes for name in ("NF4", "device_map", "flash_attention_2", "fp16", "paged_adamw_8bit"))
    assert (prepared.order.precision, len(decode_document(prepared.captured.document).nf4)) == ("bf16", 7)
    assert hub.sent_bytes < 2_000

    weights = bytes(outcome_on_node(hub, prepared).weights)
    continue_script(prepared, Result("job", Outcome.COMPLETED, "", 1, weights, (), None), [])
    assert json.loads((tmp_path / "output/base_quantization.json").read_text())["quantize"] == "nf4"
    base = AutoModelForCausalLM.from_pretrained("me/model", dtype=torch.float32)
    expected = PeftModel.from_pretrained(copy.deepcopy(base), "output").merge_and_unload().state_dict()
    torch.testing.assert_close(AutoModelForCausalLM.from_pretrained("merged").state_dict(), expected, rtol=0, atol=0)
    assert any(not torch.equal(weight, expected[name]) for name, weight in base.state_dict().items())


GPU_CHECK = """
import torch
if not torch.cuda.is_available():
    raise SystemExit("QLoRA needs a GPU")
"""
GPU_HABITS = """
import bitsandbytes as bnb
assert torch.cuda.get_device_capability(torch.cuda.current_device())[0] >= 8
model = model.to("cuda").cuda()
assert (torch.ones(2, device="cuda:0") + torch.ones(2).to(0)).tolist() == [2, 2]
layers = [name for name, layer in model.named_modules() if isinstance(layer, bnb.nn.Linear4bit)]
parts["peft_config"] = LoraConfig(r=2, task_type="CAUSAL_LM", target_modules=layers)
"""


def test_a_script_may_use_cuda_and_find_its_targets_by_the_class_of_bitsandbytes(hub, tmp_path, capsys) -> None:
    script = write_script(tmp_path, NF4, GPU_HABITS)
    script.write_text(GPU_CHECK + script.read_text())
    job, _ = read_job(script)
    assert sum(".lora_A." in name for name, _ in job.model.named_parameters()) == 7
    assert capsys.readouterr().err.count("no CUDA device") == (not torch.cuda.is_available())
    assert torch.cuda.is_available() or hub.sent_bytes < 2_000


@pytest.mark.long
def test_a_script_uploads_a_four_bit_folder_as_it_is_stored_except_for_what_it_changes(hub, tmp_path) -> None:
    pytest.importorskip("bitsandbytes")
    (hub.folder / "me").rename(tmp_path / "me")
    values = quantize_folder(tmp_path / "me/model", "dynamic")
    preparation = """prepare_model_for_kbit_training(model, use_gradient_checkpointing=False)
model.model.layers[0].mlp(torch.ones(64))
model.model.layers[0].mlp.up_proj.weight.data *= 2"""
    values["model.layers.0.mlp.up_proj.weight"] *= 2
    prepared, _ = read_training(write_script(tmp_path, NF4, preparation, "max_steps=1"))
    checked = check_order(prepared.order, prepared.blobs)
    assert len(checked.program.document.quantized) == 6 and not checked.program.document.nf4
    frozen = {name.replace(".base_layer", ""): weight for name, weight in checked.frozen.on(CPU).items()}
    for name, expected in values.items():
        assert torch.equal(materialized(frozen[f"base_model.model.{name}"]), expected.float()), name


def test_a_script_with_a_fallback_for_the_cpu_sees_the_real_machine(tmp_path) -> None:
    job, _ = read_job(write_script(tmp_path, NF4, "model.has_seen_gpu = torch.cuda.is_available()"))
    assert job.model.has_seen_gpu == torch.cuda.is_available()


def test_an_unquantized_model_is_uploaded_so_that_nodes_need_no_hub(tmp_path) -> None:
    prepared, _ = read_training(write_script(tmp_path, arguments="max_steps=1"))
    assert not prepared.order.hub_files and prepared.order.fixed in prepared.blobs


def test_a_quantized_model_without_an_adapter_is_refused(tmp_path) -> None:
    with pytest.raises(LocalError, match="has no adapter"):
        read_job(write_script(tmp_path, NF4, 'del parts["peft_config"]'))


def test_batches_are_padded_to_few_shapes_without_the_weights(tmp_path) -> None:
    texts = 'parts["train_dataset"] = Dataset.from_dict(dict(text=["a" * n for n in range(2, 12)]))'
    job, _ = read_job(write_script(tmp_path, NF4, texts, "pad_to_multiple_of=1, per_device_train_batch_size=1"))
    _, (note,) = with_few_shapes(job.model, job.loss, job.data.train.columns, job.data.train.plan)
    assert "10 shapes are padded" in note
    assert not has_values(job.model.get_input_embeddings().weight)


USES = {
    "generate": lambda model: model.generate(torch.tensor([[5, 6]]), max_new_tokens=2),
    "backward": lambda model: torch.autograd.grad(model(torch.tensor([[5]])).logits.sum(), model.lm_head.weight),
    "resize": lambda model: model.resize_token_embeddings(300, mean_resizing=False).weight,
    "write": lambda model: model.float().lm_head.weight.data[3].zero_(),
    "assign": lambda model: setattr(model.model.norm.weight, "data", torch.zeros(64)),
    "state_dict": lambda model: model.state_dict()["lm_head.weight"].mul_(2),
    "cast": lambda model: model.lm_head.weight.data.float().mul_(2),
    "copy": lambda model: copy.deepcopy(model).lm_head.weight.data.mul_(2),
}


@pytest.mark.parametrize("use", USES)
def test_a_deferred_model_behaves_like_a_loaded_one(use) -> None:
    with intercepting(print, load=load_for_nodes):
        quantization = BitsAndBytesConfig(load_in_8bit=True)
        deferred = AutoModelForCausalLM.from_pretrained("me/model", quantization_config=quantization)
    assert not any(map(has_values, deferred.parameters()))
    results = []
    for model in (deferred, AutoModelForCausalLM.from_pretrained("me/model")):
        torch.manual_seed(0)
        results.append([USES[use](model), {name: weight + 0 for name, weight in model.named_parameters()}])
    torch.testing.assert_close(*results, rtol=0, atol=0)


def packing_trainer(hub, model, **arguments):
    model.save_pretrained(hub.folder / "me/model")
    lora = LoraConfig(r=2, target_modules=["q_proj"], task_type="CAUSAL_LM")
    parts = {"model": cyxnode.from_hub("me/model", AutoModelForCausalLM), "peft_config": lora}
    return sft_trainer("output", None, parts, packing=True, max_length=2_048, max_steps=1, **arguments)


def test_packed_chats_do_not_continue_each_others_recurrent_state(hub) -> None:
    model = language_model("qwen3_5_text", num_hidden_layers=2, initializer_range=0.3, **DELTA_NET)
    trainer = packing_trainer(hub, model, learning_rate=1e-9, eval_on_start=True)
    trainer.eval_dataset = trainer.train_dataset
    (row,) = trainer.train_dataset
    chats = torch.tensor([row["input_ids"]]).split(row["seq_lengths"], 1)
    total = sum(model(chat, labels=chat).loss.item() * (chat.numel() - 1) for chat in chats)
    with pytest.warns(UserWarning, match="also trained on"):
        prepared = prepare_trainer(trainer)
    loss = outcome_on_node(hub, prepared).metrics_micro[0] / 1e6
    assert loss == pytest.approx(total / (len(row["input_ids"]) - len(chats)), abs=2e-5)


@pytest.mark.parametrize(
    ("family", "settings"),
    [("bamba", {"attn_layer_indices": [1], "mamba_n_heads": 4}), ("lfm2", {"layer_types": ["conv", "full_attention"]})],
)
def test_packing_is_refused_where_sequences_would_mix(hub, family, settings) -> None:
    with pytest.raises(LocalError, match="packing: would let"):
        trainer_settings(packing_trainer(hub, language_model(family, num_hidden_layers=2, **settings)), {})
