"""A job file runs a second time only for frozen tensors of unknown origin, and a failure of that run does no harm."""

import pytest
import torch
from safetensors.torch import load, save_file
from torch import nn

from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.job_file import read_job, read_trained_job
from cyxnode.prepare.jobs.predictions import read_predictions
from cyxnode.prepare.request import read_training
from cyxnode.protocol.errors import LocalError
from support.hubs.hub_server import serving, use_hub
from support.training.training_orders import finished

pytestmark = pytest.mark.slow
START = """
import os, torch, safetensors.torch
from torch import nn
print("the file runs", file=__import__("sys").__stdout__, flush=True)
validation = 0
"""
BACKBONE = """
backbone = nn.Linear(4, 8).requires_grad_(False)
model = nn.Sequential(backbone, nn.Linear(8, 2))
data = torch.eye(4), torch.arange(4) % 2
"""
MIXING = """
mix = torch.randn(2, 2)
class Mix(nn.Module):
    def forward(self, x):
        return x @ mix
model.append(Mix())
os.makedirs("out")
"""
LORA = """
import peft, transformers
precision = "bf16" if base.dtype == torch.bfloat16 else None
model = peft.get_peft_model(base, peft.LoraConfig(task_type=task))
for weight in model.parameters():
    weight.data = weight.data.float() if weight.requires_grad else weight.data
tokens = torch.arange(12).reshape(2, 6)
data = {"input_ids": tokens, "labels": tokens if task == "CAUSAL_LM" else torch.arange(2)}
"""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.save(nn.Linear(4, 8).state_dict(), "base.pt")
    save_file(nn.Linear(4, 8).state_dict(), "base.safetensors")
    return tmp_path


def trained(folder, source):
    (path := folder / "job.py").write_text(START + source)
    prepared = read_training(path)[0]
    (folder / "result").write_bytes(finished(check_order(prepared.order, prepared.blobs))[2].weights)
    return prepared, load((folder / "result").read_bytes())


def check_is_whole(folder, prepared, result):
    model = read_job(folder / "job.py")[0].model
    model.load_state_dict(result, strict=False)
    for name, weight in prepared.model.named_parameters():
        assert weight.requires_grad or torch.equal(weight, model.get_parameter(name)), name


def runs(capfd):
    return capfd.readouterr().out.count("the file runs")


@pytest.mark.parametrize(
    ("base", "task"),
    [
        ("transformers.AutoModelForCausalLM.from_pretrained('me/model')", "CAUSAL_LM"),
        ("transformers.AutoModelForCausalLM.from_pretrained('hub/me/model', dtype='bfloat16')", "CAUSAL_LM"),
        ("transformers.LlamaForCausalLM.from_pretrained('hub/me/model').bfloat16()", "CAUSAL_LM"),
        ("transformers.LlamaForSequenceClassification.from_pretrained('me/model', dtype='bfloat16')", "SEQ_CLS"),
        ("cyxnode.from_hub('me/model', transformers.AutoModelForCausalLM)", "CAUSAL_LM"),
    ],
)
def test_a_pretrained_base_needs_no_second_run(folder, monkeypatch, capfd, base, task):
    pytest.importorskip("peft")
    transformers = pytest.importorskip("transformers")
    from support.models.model_families import TEXT

    config = transformers.LlamaConfig(**TEXT | {"num_hidden_layers": 1, "pad_token_id": 0})
    transformers.LlamaForCausalLM(config).save_pretrained(folder / "hub/me/model")
    source = f"import cyxnode, transformers\nbase, task = {base}, {task!r}" + LORA
    with serving(folder / "hub") as server:
        use_hub(server, monkeypatch)
        if "from_hub" in base:
            (folder / "job.py").write_text(START + source)
            read_training(folder / "job.py")
            assert runs(capfd) == 1
            return
        prepared, result = trained(folder, source)
        assert runs(capfd) == 1 and not [name for name in result if "mlp" in name]
        check_is_whole(folder, prepared, result)


@pytest.mark.parametrize(
    ("line", "is_held"),
    [
        ("backbone.load_state_dict(torch.load('base.pt'))", False),
        ("backbone.load_state_dict(safetensors.torch.load_file('base.safetensors'))", False),
        ("backbone.load_state_dict(torch.load('base.pt')); backbone.weight.data[3, 1] = torch.randn(())", True),
        ("backbone.bias.data = torch.load('base.pt')['bias']", True),
    ],
)
def test_a_loaded_backbone_needs_no_second_run(folder, capfd, line, is_held):
    prepared, result = trained(folder, BACKBONE + line)
    assert (runs(capfd), "0.weight" in result) == (1, is_held)
    check_is_whole(folder, prepared, result)


def test_weights_that_the_file_has_just_saved_do_not_count_as_loaded(folder):
    line = "torch.save(backbone.state_dict(), 'base.pt'); backbone.load_state_dict(torch.load('base.pt'))"
    assert "0.weight" in trained(folder, BACKBONE + line)[1]


def test_predictions_of_a_loaded_model_need_no_second_run(folder, capfd):
    source = "model = nn.Linear(4, 8); model.load_state_dict(torch.load('base.pt')); data = {'input': torch.eye(4)}"
    (folder / "job.py").write_text(START + source)
    read_predictions(folder / "job.py", None, None, None, {})
    assert runs(capfd) == 1


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
def test_after_a_failed_second_run_the_result_is_whole_and_the_user_learns_why(folder, dtype):
    source = f"model.extra = nn.Parameter(torch.randn(3).to(torch.{dtype}), False); os.makedirs('out')"
    prepared, result = trained(folder, BACKBONE + source)
    assert any("FileExistsError" in note and "job.py:" in note for note in prepared.notes)
    (folder / "out").rmdir()
    check_is_whole(folder, prepared, result)
    (folder / "out").rmdir()
    assert torch.equal(read_trained_job(folder / "job.py", folder / "result")[0].model.extra, prepared.model.extra)


def test_a_bf16_base_of_unknown_origin_is_refused_with_the_second_runs_failure(folder):
    source = "torch.manual_seed(0)" + BACKBONE + "backbone.bfloat16(); precision = 'bf16'; os.makedirs('out')"
    with pytest.raises(LocalError, match=r"model\.0\.weight: .*FileExistsError.*fix: let the file run twice"):
        trained(folder, source)
    assert "0.weight" not in trained(folder, source.replace("'out'", "'out', exist_ok=True"))[1]


def test_after_a_failed_second_run_a_tensor_outside_the_state_dict_is_refused_without_a_seed(folder):
    source = BACKBONE + MIXING
    with pytest.raises(LocalError, match=r"mix: .*FileExistsError.*fix: .*twice"):
        trained(folder, source)
    (folder / "out").rmdir()
    trained(folder, "torch.manual_seed(0)" + source)
