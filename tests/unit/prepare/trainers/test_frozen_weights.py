"""A Trainer's script that ends with its submission cannot save its random frozen weights, so the result has them."""

import pytest
import torch
from safetensors.torch import load

from cyxnode.executor.training.work import TrainingWork
from cyxnode.prepare.request import read_training
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from support.training.training_orders import result_of

SCRIPT = """
import torch
from transformers import Trainer, TrainingArguments

class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.features = torch.nn.Linear(4, 8).requires_grad_(False)
        self.head = torch.nn.Linear(8, 1)

    def forward(self, x, labels):
        return {"loss": (self.head(self.features(x)) - labels).square().mean()}

rows = [{"x": torch.full((4,), float(n)), "labels": torch.ones(1)} for n in range(16)]
model = Model()
arguments = TrainingArguments("out", max_steps=2, use_cpu=True, report_to=[])
Trainer(model, arguments, train_dataset=rows).train()
"""


@pytest.mark.slow
@pytest.mark.parametrize("script_continues", [False, True])
def test_the_result_has_them_unless_the_script_saves_its_model(tmp_path, monkeypatch, script_continues):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "train.py").write_text(SCRIPT)
    prepared, _ = read_training(tmp_path / "train.py", script_continues=script_continues)
    work = TrainingWork(Order(encode_order(prepared.order), prepared.blobs), torch.device("cpu"))
    weights = load(bytes(result_of(work.work()).result))
    assert ("features.weight" in weights) != script_continues
    assert script_continues or torch.equal(weights["features.weight"], prepared.model.features.weight)
