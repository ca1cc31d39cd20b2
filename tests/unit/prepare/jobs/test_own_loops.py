"""A script's own training loop is stopped, and a job file that trains a little on purpose gets a warning."""

from __future__ import annotations

import gc
import sys
from pathlib import Path

import pytest
import torch

from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.protocol.errors import LocalError

SETUP = """import torch
from torch.utils.data import TensorDataset
train_dataset = TensorDataset(torch.ones(4, 2), torch.ones(4, 1))
model = torch.nn.Linear(2, 1)
def backward(module):
    inputs, targets = train_dataset[:2]
    torch.nn.functional.mse_loss(module(inputs), targets).backward()
def step(module):
    backward(module)
    torch.optim.SGD(module.parameters(), 0.1).step()
    open("steps", "a").close()
"""
LOOP = "for _ in range(3):\n    step(model)\n"
BY_HAND = """for _ in range(3):
    backward(model)
    model.weight.data -= 0.1 * model.weight.grad
open("steps", "a").close()
"""
FRAMEWORK = """class Trainer:
    def __init__(self, accelerator="auto"):
        assert accelerator == "auto", "no GPU found"
    def fit(self, step, model):
        for _ in range(3):
            step(model)
"""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "lightning.py").write_text(FRAMEWORK)
    yield
    sys.modules.pop("lightning", None)


def read(source, **options):
    Path("script.py").write_text(source)
    return read_job(Path("script.py"), **options)[0]


@pytest.mark.parametrize(
    ("ending", "line"),
    [
        (LOOP, 10),
        (
            "for _ in range(3):\n    try:\n        step(model)\n    except BaseException:\n        open('steps', 'a')",
            10,
        ),
        ("seed = 1\nEPOCHS = 3\nfor _ in range(EPOCHS):\n    step(model)", 10),
        (BY_HAND, 7),
        pytest.param("import transformers  # no Trainer\nmodel.train()\n" + BY_HAND, 7, marks=pytest.mark.slow),
        (
            "from concurrent.futures import ThreadPoolExecutor as Pool\n"
            "Pool().submit(lambda: [step(model) for _ in 'abc']).result()",
            10,
        ),
    ],
)
def test_a_loop_is_stopped_at_its_line(ending, line) -> None:
    run_backward = torch.autograd._engine_run_backward
    with pytest.raises(LocalError, match=rf"script.py:{line}: trains with a loop of its own.*job file.*finetune"):
        read(SETUP + ending)
    gc.collect()
    assert not Path("steps").exists()
    assert torch.autograd._engine_run_backward is run_backward


def test_no_weight_changes_before_the_stop() -> None:
    with pytest.raises(LocalError, match="loop of its own"):
        read(SETUP + "import lightning\nlightning.kept = model, model.weight.clone()\n" + LOOP)
    model, initial_weight = sys.modules["lightning"].kept
    assert torch.equal(model.weight, initial_weight)


def test_a_loop_in_a_file_without_a_model_is_stopped() -> None:
    with pytest.raises(LocalError, match="loop of its own"):
        read((SETUP + "seed = 1\n" + LOOP).replace("model", "network"))


@pytest.mark.parametrize(
    "ending",
    [
        LOOP + "epochs = 5",
        "import warnings\nwarnings.simplefilter('ignore')\nepochs = 5\n" + BY_HAND,
        "teacher = torch.nn.Linear(2, 1)\n" + LOOP.replace("model", "teacher"),
        "step(model)",
    ],
)
def test_a_job_file_may_train_a_little_with_one_warning(ending) -> None:
    with pytest.warns(UserWarning, match=r"script.py:\d+: the file trains on this machine") as warnings:
        assert isinstance(read(SETUP + ending).model, torch.nn.Linear)
    assert len(warnings) == 1
    assert Path("steps").exists()


PRETRAINING = """encoder = torch.nn.Linear(2, 2)
model = torch.nn.Sequential(encoder, torch.nn.Linear(2, 1))
epochs = 3
batch_size = 2
def pretrain(head):
    for epoch in range(epochs):
        step({})
pretrain(torch.nn.Linear(2, 1))
"""


@pytest.mark.parametrize(
    "module", ["torch.nn.Sequential(encoder, head)", "torch.nn.Sequential(model, torch.nn.PReLU())"]
)
def test_a_job_file_may_pretrain_with_further_weights_for_the_epochs_of_the_job(module) -> None:
    with pytest.warns(UserWarning, match="the file trains on this machine"):
        read(SETUP + PRETRAINING.format(module))
    with pytest.raises(LocalError, match="loop of its own"):
        read(SETUP + PRETRAINING.format("model"))


def test_a_teacher_does_not_excuse_the_loop_after_it() -> None:
    with pytest.warns(UserWarning, match="trains on this"), pytest.raises(LocalError, match="loop of its own"):
        read(SETUP + "step(torch.nn.Linear(2, 1))\n" + LOOP)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("ending", ["allow_local_training = True\n" + LOOP, "for _ in range(3):\n    backward(model)"])
def test_a_permitted_loop_and_backward_passes_alone_get_no_warning(ending) -> None:
    assert read(SETUP + ending).model.weight.grad is not None


def test_a_file_may_train_the_model_that_it_predicts_with() -> None:
    with pytest.warns(UserWarning, match="trains on this machine"):
        read(SETUP + LOOP, is_for_training=False)
    assert Path("steps").exists()


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (SETUP + "import lightning\nlightning.Trainer().fit(step, model)", "trains with Lightning"),
        ("import lightning\nlightning.Trainer('gpu')", "no GPU found .*nodes do not run Lightning"),
        ("from lightning import Trainer", "model: is not defined .*nodes do not run Lightning"),
        ("from unsloth import FastLanguageModel", "nodes do not run Unsloth"),
        ("def main(loss):\n    loss.backward()", "model: is not defined .*own training loop"),
    ],
)
def test_another_way_of_training_is_named(source, message) -> None:
    with pytest.raises(LocalError, match=f"{message}.*job file.*cyxnode finetune"):
        read(source)
