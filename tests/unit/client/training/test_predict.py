"""Predictions keep the order of the examples, reuse the training's encoding, and leave the module unchanged."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, cast

import numpy as np
import pytest
import torch
from PIL import Image
from torch import Tensor, nn

from cyxnode import predict
from cyxnode.client.requester.client import Client
from cyxnode.client.requester.result import Result
from cyxnode.client.training.measuring import dataset_metrics
from cyxnode.client.training.run import Run
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.executor.predicting.work import PredictionWork
from cyxnode.prepare.jobs.job import Job, load_named, prepare
from cyxnode.prepare.jobs.predictions import PredictJob
from cyxnode.prepare.request import prepare_request
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.buyer.request import JobRequest, JobUpdate
from support.training.training_orders import CPU, result_of

TOWNS = "town,area,price\nUlm,2.5,1\nBonn,3.5,2\nUlm,1.5,3\n"


class Mean(nn.Module):
    """The mean of each example, times a weight; it has to be in eval()."""

    def __init__(self) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.ones(1))
        self.drop = nn.Dropout(0.9)

    def forward(self, x: Tensor) -> Tensor:
        assert x.is_floating_point() or x.dtype != torch.uint8, "bytes"
        return self.drop(x.flatten(1).mean(1, keepdim=True)) * self.weight


def run_of(module: nn.Module, learnt: Any = None, **weights: list[float]) -> Run:
    blob = write_tensors({name: np.array(value, np.float32) for name, value in weights.items()})
    return Run(module, Result("job", Outcome.COMPLETED, "", 0, blob, (), None), [], learnt)


def test_predictions_keep_the_order_of_the_examples() -> None:
    x = torch.arange(2_000.0).reshape(1_000, 2)
    for data in (x, (x, x), {"x": x}):
        assert torch.equal(predict(Mean(), data), x.mean(1, keepdim=True))


def test_images_are_scaled_to_the_range_0_to_1(tmp_path: Path) -> None:
    for shade in (0, 51, 255):
        Image.new("L", (4 + shade, 4), shade).save(tmp_path / f"{shade:03}.png")
    assert predict(Mean(), tmp_path, size=4).flatten().tolist() == pytest.approx([0, 0.2, 1])


def test_a_run_uses_its_weights_and_leaves_the_module_alone() -> None:
    module = Mean().requires_grad_(False)
    run = run_of(module, weight=[3.0])
    assert run.predict(torch.ones(2, 5)).flatten().tolist() == [3, 3]
    assert module.weight.item() == 1 and module.training


def test_a_table_is_encoded_as_in_training(tmp_path: Path) -> None:
    for name, text in (("old", TOWNS), ("new", "area,town\n4,Ulm\n"), ("odd", "area,town\n4,Ulm\n5,Kiel\n")):
        (tmp_path / f"{name}.csv").write_text(text)
    learnt = load_named(tmp_path / "old.csv", "price")
    run = run_of(Mean(), learnt, weight=[2.0])
    assert run.predict(tmp_path / "new.csv").tolist() == [[5.0]]  # Ulm is 1, Bonn 0
    assert len(run.predict(tmp_path / "old.csv")) == 3
    with pytest.raises(LocalError, match=r"'Kiel' in line 3, which is not in the training data .*Bonn, Ulm"):
        run.predict(tmp_path / "odd.csv")
    with pytest.raises(LocalError, match="has no column 'town'"):
        run.predict({"area": [1.0]})
    with pytest.raises(LocalError, match=r"text in column 'town'.*run\.predict"):
        predict(Mean(), tmp_path / "new.csv")


class Worker:
    """A client that computes its jobs in this process, and stops after `batches` batches."""

    def __init__(self, batches: int | None = None) -> None:
        self.batches = batches

    def submit(self, job_request: JobRequest, wait: bool = True) -> str:
        work = PredictionWork(Order(encode_order(job_request.order), job_request.blobs), CPU)
        self.job_request = job_request
        done = result_of(work.repeat(self.batches or job_request.units))
        self.outputs: bytes = done.result
        return "job"

    def watch(self, job: str, *, after: int = 0) -> Iterator[JobUpdate]:
        return iter([])

    def result(self, job: str) -> Result:
        outcome = Outcome.CANCELLED if self.batches else Outcome.COMPLETED
        return Result(job, outcome, "out of range" if self.batches else "", 7, None, (), None, self.outputs)


def test_remote_predictions_equal_local_ones(tmp_path: Path) -> None:
    x = torch.arange(200.0).reshape(100, 2)
    worker = Worker()
    bought = predict(Mean(), x, budget="1.5 CYX", client=cast(Client, worker), batch_size=8)
    assert torch.equal(bought.outputs, predict(Mean(), x)) and "100 x 1" in repr(bought)
    assert (worker.job_request.terms.budget, worker.job_request.units, worker.job_request.kind) == (
        1_500_000,
        13,
        "predict",
    )
    (tmp_path / "old.csv").write_text(TOWNS)
    run = run_of(Mean(), load_named(tmp_path / "old.csv", "price"), weight=[2.0])
    bought = run.predict(tmp_path / "old.csv", budget=1, client=cast(Client, worker))
    assert torch.equal(bought.outputs, run.predict(tmp_path / "old.csv"))
    assert prepare_request(PredictJob(model=Mean(), data=x), budget="2 CYX").units == 4


def test_too_many_batches_are_refused_with_the_batch_size_that_fits() -> None:
    x = torch.ones(2_000_001, 1)
    with pytest.raises(LocalError, match=r"2,000,001 examples make 1,000,001 batches.*1,000,000") as refusal:
        prepare_request(PredictJob(model=Mean(), data=x, batch_size=2), budget="2 CYX")
    assert (refusal.value.field, refusal.value.fix) == ("batch_size", "use at least 3")
    assert prepare_request(PredictJob(model=Mean(), data=x[1:], batch_size=2), budget="2 CYX").units == 1_000_000


def test_predictions_of_an_untrained_module_are_not_bought() -> None:
    def buy(module: nn.Module) -> None:
        predict(module, torch.ones(4, 3), budget=1, client=cast(Client, Worker()))

    torch.manual_seed(2**50)  # as in a program without a seed
    module = nn.Sequential(nn.Linear(3, 8), nn.ReLU(), nn.Linear(8, 2))
    with pytest.raises(LocalError, match="model: has the random weights"):
        prepare_request(PredictJob(model=module, data=torch.ones(4, 3)))
    with pytest.raises(LocalError, match="model: has the random weights"):
        buy(module)
    torch.manual_seed(0)
    buy(module)
    prepare(Job(model=module, data=(torch.randn(40, 3), torch.arange(40) % 2)))
    run = run_of(module)
    with pytest.raises(LocalError, match=r"job job: call run\.load_into"):
        buy(module)
    buy(run.load_into(module))


def test_missing_outputs_are_reported() -> None:
    with pytest.warns(UserWarning, match="for the first 64 of 100 examples: out of range"):
        bought = predict(Mean(), torch.ones(100, 2), budget=1, client=cast(Client, Worker(2)))
    assert len(bought.outputs) == 64


@pytest.mark.slow
def test_validation_metrics_use_the_trained_weights() -> None:
    x = torch.randn(100, 1, generator=torch.Generator().manual_seed(0))
    prepared = prepare(Job(model=Mean(), data=(x, 2 * x), metrics=["r2"], batch_size=8))
    assert set(prepared.captured.tensors) == {"weight"}
    assert dataset_metrics(prepared, write_tensors({"weight": np.array([2], np.float32)})) == {"r2": 1.0}
    assert dataset_metrics(prepared, write_tensors({"weight": np.array([1], np.float32)}))["r2"] < 0.9


@pytest.mark.slow
def test_perplexity_is_derived_from_a_custom_loss() -> None:
    def loss(module: nn.Module, batch: dict[str, Tensor]) -> Tensor:
        return (module(batch["x"]) * 0 + 2).mean()

    prepared = prepare(Job(model=Mean(), data=torch.ones(20, 1), loss=loss, metrics=["perplexity"], batch_size=4))
    weights = write_tensors({"weight": np.ones(1, np.float32)})
    assert dataset_metrics(prepared, weights)["perplexity"] == pytest.approx(np.exp(2))


@pytest.mark.slow
def test_a_failing_module_only_loses_its_metrics() -> None:
    x = torch.ones(20, 1)
    prepared = prepare(Job(model=Mean(), data=(x, x), metrics=["r2"], batch_size=4))
    prepared.model.forward = lambda x: 1 / 0  # type: ignore[method-assign]
    with pytest.warns(UserWarning, match="r2 could not be computed"):
        assert dataset_metrics(prepared, write_tensors({"weight": np.ones(1, np.float32)})) == {}
