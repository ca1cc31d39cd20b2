"""`gpus=N` keeps the batch: the trained weights are those of one GPU, up to rounding."""

from __future__ import annotations

import pytest
import torch
from torch import nn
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


def test_a_contrastive_loss_is_not_taken_for_a_sum():
    """With every example twice it grows by log 2, which doubles it if it was log 2."""

    def step(module, batch):
        return nn.functional.cross_entropy(batch["x"] @ batch["x"].T, torch.arange(len(batch["x"])))

    job = job_from_settings({"model": nn.Linear(1, 1), "data": (X, Y), "loss": step, "gpus": 2})
    assert summing_over_gpus(job, step, {"x": 1.4 * torch.eye(8)}) is step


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
