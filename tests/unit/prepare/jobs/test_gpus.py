"""`gpus=N` keeps the batch: the trained weights are those of one GPU, up to rounding."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset

from cyxnode.executor.data.tensors import read_tensors
from cyxnode.executor.judging.juror import Verdict, judge_claim
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.gpus import summing_over_gpus
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.protocol.errors import LocalError
from support.training.data_jobs import job_from_settings
from support.training.judged_orders import claim_of, drive, shown_by, train
from support.training.training_orders import CPU, finished

GENERATOR = torch.Generator().manual_seed(0)
X = torch.randn(59, 5, generator=GENERATOR)
Y = torch.randint(0, 3, (59,), generator=GENERATOR)
PADDED = torch.where(torch.rand(59, generator=GENERATOR) < 0.6, -100, Y).index_fill(0, torch.arange(0, 59, 6), 1)


def prepared(**settings):
    torch.manual_seed(1)
    model = nn.Sequential(nn.Linear(5, 8), nn.Tanh(), nn.Linear(8, 3))
    usual = {"data": (X, Y), "optimizer": "sgd", "learning_rate": 0.1, "epochs": 2, "validation": 0}
    return prepare(job_from_settings({"model": model, "loss": nn.CrossEntropyLoss(), **usual, **settings}))


def weights(**settings):
    job = prepared(**settings)
    outcome = finished(check_order(job.order, job.blobs))[2]
    return outcome.units, {name: torch.tensor(array) for name, array in read_tensors(outcome.weights).items()}


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"batch_size": 12},
        {"batch_size": 12, "data": (X, PADDED), "accumulation": 2, "clip": 0.2},
        {"batch_size": 12, "loss": nn.CrossEntropyLoss(torch.tensor([1.0, 5.0, 0.2]))},
        {"data": DataLoader(TensorDataset(X, Y), 12), "loss": nn.MultiMarginLoss()},  # the last batch has 11
        {"batch_size": 12, "loss": nn.CrossEntropyLoss(reduction="sum"), "accumulation": 2},
        {"data": DataLoader(TensorDataset(X, Y), 12), "loss": lambda output, y: (output[:, 0] - y).abs().sum() / 9},
    ],
    ids=["plain", "padding", "class weights", "loader", "sum", "own sum"],
)
def test_three_gpus_train_the_weights_of_one(settings):
    torch.testing.assert_close(weights(gpus=3, **settings), weights(**settings), rtol=1e-5, atol=1e-6)


def errors(module, batch):
    return functional.cross_entropy(module(batch["x"]), batch["y"], reduction="none")


def penalty(module):
    return sum(weight.square().sum() for weight in module.parameters())


def noisy_errors(module, batch):
    return (module(batch["x"] + torch.randn_like(batch["x"])) - 3 * torch.randn(len(batch["x"]), 3)).square()


def contrastive(module, batch):
    outputs = module(batch["x"])
    return functional.cross_entropy(outputs @ outputs.T, torch.arange(len(outputs)))


class OwnLoss(nn.Linear):
    def forward(self, x, y):
        return SimpleNamespace(loss=functional.cross_entropy(super().forward(x), y, reduction="sum"))


class PenalizedSum(nn.CrossEntropyLoss):
    def forward(self, output, target):
        return super().forward(output, target) + output.square().mean()


@pytest.mark.slow
@pytest.mark.parametrize(
    "loss",
    [
        lambda module, batch: errors(module, batch).mean() + 5 * penalty(module),
        lambda module, batch: 12 * errors(module, batch).mean() + penalty(module),  # the refusal's advice
        lambda module, batch: errors(module, batch).sum() / len(batch["x"]),
        lambda module, batch: errors(module, batch).sum() + 1000,
        lambda module, batch: {"loss": errors(module, batch).sum(), "num_items_in_batch": batch["y"].sum() + 1},
    ],
    ids=["mean and penalty", "advice", "own mean", "sum and constant", "sum with a count"],
)
def test_a_loss_of_several_terms_has_the_gradient_of_one_gpu(loss):
    settings = {"batch_size": 12, "loss": loss, "learning_rate": 0.01}
    torch.testing.assert_close(weights(gpus=3, **settings), weights(**settings), rtol=1e-5, atol=1e-6)


@pytest.mark.slow
def test_a_models_own_sum_has_the_gradient_of_one_gpu():
    settings = {"batch_size": 12, "loss": None, "model": OwnLoss(5, 3), "data": {"x": X, "y": Y}}
    torch.testing.assert_close(weights(gpus=3, **settings), weights(**settings), rtol=1e-5, atol=1e-6)


@pytest.mark.parametrize(
    "loss",
    [
        lambda module, batch: errors(module, batch).sum() + 100 * penalty(module),
        lambda module, batch: errors(module, batch).sum() + 0.001 * penalty(module),
        lambda module, batch: errors(module, batch).sum() + module(batch["x"]).square().mean(),
        lambda module, batch: noisy_errors(module, batch).sum() + penalty(module),
        lambda module, batch: errors(module, batch).norm(),
        PenalizedSum(reduction="sum"),
    ],
    ids=["large penalty", "small penalty", "mean", "noise", "norm", "subclass"],
)
def test_a_sum_with_other_terms_is_refused(loss):
    with pytest.raises(LocalError, match=r"loss: .*sum over the examples.*fix: .*\.mean\(\)"):
        prepared(gpus=3, batch_size=12, loss=loss)


def test_a_penalty_that_starts_at_zero_is_seen_and_the_weights_stay():
    model = nn.Linear(5, 3)
    start = model.weight.detach().clone()

    def loss(module, batch):
        return errors(module, batch).sum() + (module.weight - start).square().sum()

    with pytest.raises(LocalError, match="sum over the examples"):
        prepared(gpus=3, batch_size=12, loss=loss, model=model)
    assert torch.equal(model.weight, start)


@pytest.mark.parametrize(
    ("step", "is_sum"),
    [
        (contrastive, False),
        (lambda module, batch: (errors(module, batch) * batch["y"]).sum() / (batch["y"].sum() + 1e-3), False),
        (lambda module, batch: errors(module, batch).mean() + module(batch["x"]).var(0).sum(), False),
        (lambda module, batch: errors(module, batch).mean().sqrt(), False),
        (lambda module, batch: noisy_errors(module, batch).mean(), False),
        (lambda module, batch: noisy_errors(module, batch).sum(), True),
    ],
    ids=["contrastive", "masked mean", "variance", "root", "noisy mean", "noisy sum"],
)
def test_only_a_sum_is_multiplied(step, is_sum):
    model = nn.Sequential(nn.Linear(5, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Dropout(), nn.Linear(8, 3))
    job = job_from_settings({"model": model, "data": (X, Y), "loss": step, "gpus": 2})
    assert (summing_over_gpus(job, step, {"x": X[:6], "y": Y[:6]}) is not step) == is_sum


def test_a_bf16_job_on_two_gpus_is_approved():
    job = prepared(gpus=2, batch_size=16, precision="bf16")
    compute = Computation(check_order(job.order, job.blobs), CPU)
    trainer, outcome = train(compute)
    judging = judge_claim(compute, claim_of(compute, outcome), (3, 4, 1, 2), seed=1)
    assert drive(judging, shown_by(trainer)).verdict is Verdict.RIGHT


def test_the_trainers_batch_size_is_that_of_each_gpu():
    order = prepared(gpus=2, per_device_train_batch_size=5).order
    assert (order.ranks, order.steps) == (2, 2 * (59 // 10))


def test_a_job_file_names_its_gpus_and_the_flag_wins(tmp_path):
    path = tmp_path / "job.py"
    start = "import torch\nmodel = torch.nn.Linear(1, 1)\ndata = 'a.csv'\ngpus = 2\n"
    path.write_text(start + "per_device_train_batch_size = 3")
    jobs = [read_job(path, {"gpus": flag})[0] for flag in (None, 4, 1)]
    assert [(job.recipe.gpus, job.batch_size) for job in jobs] == [(2, 6), (4, 12), (1, 3)]
    path.write_text(start + "batch_size = 8 * gpus")
    assert read_job(path)[0].recipe.gpus == 2
    path.write_text(start + "gpus = 0; batch_size = 8 * max(1, gpus)")
    assert read_job(path)[0].recipe.gpus == 1


@pytest.mark.parametrize(
    ("settings", "field", "message"),
    [
        *(({"gpus": gpus}, "gpus", "from 1 to 16") for gpus in (0, -1, 17, 2.0, "2", True, [0, 1], None)),
        ({"gpus": 3}, "batch_size", "30 or 33"),
        ({"gpus": 4, "batch_size": 2}, "batch_size", "take 4:"),
        ({"gpus": 2, "data": DataLoader(TensorDataset(X, Y), 5)}, "batch_size", "in the DataLoader"),
        ({"gpus": 2, "data": DataLoader(TensorDataset(X, Y), batch_sampler=[[0], [1, 2]])}, "data", "batch of 1"),
        ({"gpus": 4, "data": (X[:3], Y[:3])}, "gpus", "only 3"),
        ({"gpus": 2, "accumulation": 513}, "accumulation", "1 to 512"),
    ],
)
def test_what_cannot_be_shared_is_refused(settings, field, message):
    with pytest.raises(LocalError, match=message) as refused:
        prepared(**settings)
    assert refused.value.field == field
