"""Tests the result of a training job: its state dict, metric rows and plot."""

from __future__ import annotations

import json
from pathlib import Path
from xml.etree import ElementTree

import pytest
import torch
from safetensors.torch import load_file
from torch import Tensor, nn

from cyxnode.client.requester.result import Result
from cyxnode.client.training.chart import Drawing, panels, svg
from cyxnode.client.training.run import Run
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.scheduler.buyer.log.account import Money
from cyxnode.scheduler.buyer.log.phases import Outcome

ROWS = [
    {"step": 10, "epoch": 0, "learning_rate": 0.1, "loss": 2.0},
    {"step": 20, "epoch": 0, "learning_rate": 0.1, "loss": 1.0, "validation_loss": 1.5},
    {"step": 30, "epoch": 1, "learning_rate": 0.1, "loss": 0.5, "validation_loss": 1.5},
]


class Tied(nn.Module):
    """Has a tied weight and a frozen one."""

    def __init__(self) -> None:
        super().__init__()
        self.embed = nn.Embedding(4, 3)
        self.head = nn.Linear(3, 4, bias=False)
        self.head.weight = self.embed.weight
        self.scale = nn.Parameter(torch.full((2,), 7.0), requires_grad=False)

    def forward(self, x: Tensor) -> Tensor:
        return self.head(self.embed(x)) * self.scale[0]  # type: ignore[no-any-return]


@pytest.fixture
def run() -> Run:
    trained = torch.arange(12.0).reshape(4, 3)
    weights = write_tensors({"embed.weight": trained.numpy()})
    return Run(
        Tied(),
        Result("job", Outcome.COMPLETED, "", 1_500_000, weights, (), {"job": "job"}, money=Money.of_sum(1_500_000)),
        ROWS,
    )


def test_weights_have_all_names_of_the_module(run: Run) -> None:
    state = run.state_dict()
    assert torch.equal(state["embed.weight"], torch.arange(12.0).reshape(4, 3))
    assert torch.equal(state["embed.weight"], state["head.weight"])
    assert state["scale"].tolist() == [7.0, 7.0]
    other = run.load_into(Tied())
    assert other.head.weight is other.embed.weight and other.head.weight[3, 2] == 11


def test_save_writes_weights_metrics_and_receipt(run: Run, tmp_path: Path) -> None:
    folder = run.save(tmp_path / "run")
    assert load_file(folder / "model.safetensors").keys() == run.state_dict().keys()
    assert json.loads((folder / "metrics.json").read_text()) == ROWS
    assert json.loads((folder / "receipt.json").read_text()) == {"job": "job"}
    assert "completed for 1.500000 CYX" in repr(run) and "validation_loss 1.5" in repr(run)


def test_save_keeps_another_model_in_its_folder(run: Run, tmp_path: Path) -> None:
    (tmp_path / "model.safetensors").write_bytes(b"the base model")
    run.save(run.save(tmp_path))
    assert [path.read_bytes() for path in tmp_path.glob("*.previous*")] == [b"the base model"]


def test_a_plot_has_one_panel_per_metric() -> None:
    (loss,) = panels(ROWS)
    assert loss.training == [(10, 2.0), (20, 1.0), (30, 0.5)]
    assert loss.validation == [(20, 1.5), (30, 1.5)]
    drawn = ElementTree.fromstring(svg([loss]))
    assert (len(drawn.findall(".//{*}polyline")), len(drawn.findall(".//{*}circle"))) == (1, 2)
    ElementTree.fromstring(svg([]))


def test_a_plot_has_savefig_like_a_matplotlib_figure(tmp_path: Path) -> None:
    Drawing("<svg/>").savefig(tmp_path / "run.svg")
    assert (tmp_path / "run.svg").read_text() == "<svg/>"
