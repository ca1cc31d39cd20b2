"""A job trains the model that a plain loop would, leaves it alone, and its result rebuilds it."""

import copy
import io
import sys
from contextlib import nullcontext

import numpy as np
import pytest
import torch
from safetensors.torch import load
from torch import nn
from torch.nn import functional

from cyxnode.client.requester.result import Result
from cyxnode.client.training.run import Run
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.job_file import read_job, read_trained_job
from cyxnode.prepare.jobs.predictions import read_predictions
from cyxnode.prepare.request import read_training
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.training.data_jobs import job_from_settings
from support.training.training_orders import finished

X = torch.linspace(-1, 1, 32).reshape(8, 4).sin()
Y = torch.arange(8) % 2


def prepared(model, data=(X, Y), **names):
    settings = {"validation": 0, "optimizer": "sgd", "lr": 0.1, "epochs": 3} | names
    return prepare(job_from_settings({"model": model, "data": data, **settings}))


def weights_of(ready):
    return bytes(finished(check_order(ready.order, ready.blobs))[2].weights)


def run_of(ready):
    return Run(ready.model, Result("job", Outcome.COMPLETED, "", 0, weights_of(ready), (), None), [])


def plain_loop(model):
    optimizer = torch.optim.SGD(model.train().parameters(), 0.1)
    for _ in range(3):
        optimizer.zero_grad()
        functional.cross_entropy(model(X), Y).backward()
        optimizer.step()
    return model


class FrozenNorm(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Linear(4, 2), nn.BatchNorm1d(2))

    def train(self, mode=True):
        super().train(mode)
        self[1].requires_grad_(False).eval()
        return self


class Unsaved(nn.Linear):
    def __init__(self):
        super().__init__(4, 2)
        self.mix = torch.randn(4, 4)
        self.shift = nn.Buffer(torch.randn(4), persistent=False)
        self.steps = nn.Buffer(torch.zeros(()), persistent=False)

    def forward(self, x):
        self.steps += self.training
        return super().forward(x @ self.mix + self.shift) * self.steps


@pytest.mark.parametrize("kind", [FrozenNorm, Unsaved])
def test_a_new_model_computes_with_the_result_as_after_a_plain_loop(kind):
    model = kind()
    expected = plain_loop(copy.deepcopy(model)).eval()(X)
    run = run_of(prepared(model))
    assert all(one.requires_grad for one in model.parameters()) and all(one.training for one in model.modules())
    torch.testing.assert_close(run.load_into(kind()).eval()(X), expected)
    torch.testing.assert_close(run.predict(X), expected)
    assert getattr(model, "steps", 0) == 0


def test_trying_a_loss_changes_nothing():
    model = nn.Sequential(nn.Linear(4, 1), nn.BatchNorm1d(1))
    calls = []
    before = copy.deepcopy(model.state_dict())
    prepared(model, (X, Y.float()), loss=lambda output, target: calls.append(1) or (output - target).abs().mean())
    torch.testing.assert_close(model.state_dict(), before, rtol=0, atol=0)
    assert not calls


@pytest.mark.filterwarnings("ignore:.*torch.jit.script_method")
def test_torch_compile_changes_nothing():
    def backend(*_):
        raise AssertionError("nothing is compiled")

    model = nn.Sequential(nn.Linear(4, 2))
    expected = plain_loop(copy.deepcopy(model))(X)
    model[0].compile(backend=backend)
    compiled = torch.compile(model, backend=backend)
    loss = torch.compile(lambda output, target: functional.cross_entropy(output, target), backend=backend)
    run_of(prepared(compiled, loss=loss)).load_into(compiled)
    torch.testing.assert_close(model[0].forward(X), expected)


@pytest.mark.slow
@pytest.mark.parametrize("part", [nn.Dropout(0.5), nn.Dropout(0.0), nn.BatchNorm1d(2), nn.Tanh()], ids=repr)
def test_a_part_in_eval_mode_is_named_if_that_matters(part):
    matters = not torch.equal(copy.deepcopy(part).train()(X[:, :2]), part.eval()(X[:, :2]))
    notes = prepared(nn.Sequential(nn.Linear(4, 2), part)).notes
    assert any("eval mode is kept for 1," in note for note in notes) == matters


class LightningModule(nn.Linear):
    __module__ = "lightning.pytorch.core.module"
    global_step = 0


class Lit(LightningModule):
    def training_step(self, batch, _):
        x, y = batch
        return functional.cross_entropy(self(x), y)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)


def test_what_lightning_would_call_is_refused_and_the_advice_works():
    model = Lit(4, 2)
    advised = {"loss": lambda module, batch: module.training_step(batch, 0), "optimizer": model.configure_optimizers()}
    for given, method in ("optimizer", "training_step"), ("loss", "configure_optimizers"):
        with pytest.raises(LocalError, match=f"model.{method}: is not called"):
            prepare(job_from_settings({"model": model, "data": (X, Y), given: advised[given]}))
    weights = load(weights_of(prepared(model, **advised)))
    torch.testing.assert_close(weights, dict(plain_loop(model).state_dict()))
    for method in "on_train_epoch_end", "penalty":
        steering = type("Steering", (Lit,), {method: lambda self: self.global_step})(4, 2)
        with pytest.raises(LocalError, match=f"model.{method}: "):
            prepared(steering, loss=advised["loss"], optimizer="sgd")


JOB = """
import argparse, random
import numpy as np, torch
from torch import nn

class Features(nn.Linear):
    def forward(self, x):
        return super().forward(x @ self.features)

model = Features(4, 2)
model.features = {}
data, validation = (torch.eye(4), torch.arange(4) % 2), 0
argparse.ArgumentParser().parse_args()
"""


def trained_file(folder, features):
    (folder / "job.py").write_text(JOB.format(features))
    ready = read_training(folder / "job.py")[0]
    (folder / "weights").write_bytes(weights_of(ready))
    return run_of(ready).load_into(ready.model)


@pytest.mark.slow
@pytest.mark.parametrize(
    "features",
    [
        "nn.Buffer(torch.randn(4, 4))",
        "nn.Buffer(torch.eye(4) * random.random())",
        "nn.Parameter(torch.tensor(np.random.rand(4, 4)).float(), requires_grad=False)",
        "nn.Buffer(torch.tensor(np.random.default_rng().random((4, 4))).float())",
        "nn.Parameter(torch.randn(4, 4)); optimizer = torch.optim.SGD([model.weight], 0.1)",
        "nn.Buffer(torch.eye(4)); model.unused = nn.Linear(2, 2); model.mask = nn.Buffer(torch.rand(99) < 0.5)",
        "nn.Buffer(__import__('random_features').FEATURES)",
        "nn.Buffer(torch.randn(4, 4)); allow_local_training = True; torch.optim.SGD(model.parameters()).step()",
    ],
)
def test_a_result_has_the_frozen_tensors_that_its_file_does_not_rebuild(tmp_path, features, monkeypatch):
    monkeypatch.delitem(sys.modules, "random_features", raising=False)
    (tmp_path / "random_features.py").write_text("import torch\nFEATURES = torch.randn(4, 4)")
    expected = trained_file(tmp_path, features)
    sys.modules.pop("random_features", None)
    model = read_job(tmp_path / "job.py")[0].model
    model.load_state_dict(load((tmp_path / "weights").read_bytes()), strict=False)
    torch.testing.assert_close(model.state_dict(), expected.state_dict(), rtol=0, atol=0)
    assert torch.equal(read_trained_job(tmp_path / "job.py", tmp_path / "weights")[0].model(X), expected(X))


@pytest.mark.slow
@pytest.mark.parametrize(
    "features", ["torch.load(__file__ + '.pt')", "torch.randn(4, 4, generator=torch.manual_seed(1))"]
)
def test_a_result_leaves_out_what_its_file_rebuilds(tmp_path, features):
    torch.save(torch.randn(4, 4), tmp_path / "job.py.pt")
    trained_file(tmp_path, f"nn.Buffer({features})")
    assert "features" not in load((tmp_path / "weights").read_bytes())
    (tmp_path / "job.py").write_text(JOB.format("nn.Buffer(torch.ones(4, 4))"))
    with pytest.raises(LocalError, match=r"model\.features: is frozen.*other values than in the training"):
        read_predictions(tmp_path / "job.py", tmp_path / "weights", None, None, {})


@pytest.mark.slow
@pytest.mark.parametrize(
    "features",
    [
        "nn.Buffer(torch.randn(4, 4), persistent=False)",
        "torch.randn(4, 4)",
        "None; OTHER = torch.randn(4, 4); Features.forward = lambda self, x: nn.Linear.forward(self, x @ OTHER)",
    ],
)
def test_a_random_tensor_that_no_state_dict_can_restore_is_refused(tmp_path, features):
    with pytest.raises(LocalError, match=r"(features|OTHER): is random.*fix: .*torch.manual_seed"):
        trained_file(tmp_path, features)


WRITING = """
import os, pathlib, shutil, safetensors.torch
os.chdir(os.path.dirname(__file__))
shutil.rmtree("split", ignore_errors=True)
os.mkdir("split")
torch.save(model.features, "features.pt")
safetensors.torch.save_file({"features": model.features}, "features.safetensors")
np.save("split/features.npy", model.features.numpy())
count = pathlib.Path("count")
count.write_text(str(int(count.read_text()) + 1))
with open("log", "a") as _log:
    _log.write("run")
model.fixed = nn.Buffer(torch.eye(4))
"""


def test_the_second_run_of_a_job_file_leaves_the_files_of_the_first(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "count").write_text("0")
    (tmp_path / "job.py").write_text(JOB.format("nn.Buffer(torch.randn(4, 4))") + WRITING)
    ready = read_training(tmp_path / "job.py")[0]
    assert load(weights_of(ready)).keys() & {"features", "fixed"} == {"features"}
    assert ((tmp_path / "count").read_text(), (tmp_path / "log").read_text()) == ("1", "run")
    for saved in (
        torch.load("features.pt"),
        load((tmp_path / "features.safetensors").read_bytes())["features"],
        torch.from_numpy(np.load("split/features.npy")),
    ):
        assert torch.equal(saved, ready.model.features)
    assert not list(tmp_path.glob(".*"))


def test_the_second_run_of_a_job_file_waits_for_no_input(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.StringIO("first\nsecond\n"))
    (tmp_path / "job.py").write_text(JOB.format("nn.Buffer(torch.eye(4))") + "input('Name? ')")
    read_training(tmp_path / "job.py")
    assert sys.stdin.read() == "second\n"


SEEDED = "torch.manual_seed(0); model.reset_parameters()"


@pytest.mark.parametrize(
    ("ending", "last_result", "is_refused"),
    [
        ("", None, True),
        ("epochs = 3", None, True),
        (f"{SEEDED}; epochs = 3", None, True),
        (SEEDED, "last.safetensors", True),
        (SEEDED, None, False),
        ("model.load_state_dict(torch.load(__file__ + '.pt')); epochs = 3", "last.safetensors", False),
        ("model.load_state_dict(torch.load(__file__ + '.pt')); model.unused = nn.Linear(1, 1)", None, False),
    ],
)
def test_predictions_of_an_untrained_model_are_refused(tmp_path, ending, last_result, is_refused):
    torch.save(nn.Linear(4, 2).state_dict(), tmp_path / "job.py.pt")
    (job := tmp_path / "job.py").write_text(JOB.format("torch.eye(4)") + ending)
    refusal = pytest.raises(LocalError, match=f"weights: is not given.*--weights {last_result or 'FILE'}")
    with refusal if is_refused else nullcontext():
        read_predictions(job, None, None, None, {}, last_result=last_result)


def test_a_job_file_gets_no_arguments_and_needs_no_batch_size(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["cyxnode", "submit"])
    (job := tmp_path / "job.py").write_text(JOB.format("torch.eye(4)") + SEEDED)
    assert read_predictions(job, None, None, None, {}).units == 1 and sys.argv == ["cyxnode", "submit"]
    job.write_text("import argparse\np = argparse.ArgumentParser()\np.add_argument('path')\np.parse_args()")
    with pytest.raises(LocalError, match=r"job\.py:4: .*command line arguments after --"):
        read_job(job)
