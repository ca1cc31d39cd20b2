"""Tests how a user's data become a job: silent conversions, and errors that refer to the data's rows and columns."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from cyxnode.executor.data.columns import read
from cyxnode.executor.program.check import read_program
from cyxnode.prepare.datasets.store import keep
from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.readers.load import pieces
from cyxnode.protocol.errors import LocalError

X = np.random.default_rng(0).random((40, 4))
Y = np.arange(40) % 3
TENSORS = TensorDataset(torch.tensor(X).float(), torch.tensor(Y))


def layers(inputs: int, outputs: int) -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(inputs, outputs))


def prepared(model: nn.Module, data: Any, **more: Any) -> tuple[Any, Any]:
    """The columns that nodes get, and the operations of a training step."""
    found = prepare(Job(model=model, data=data, batch_size=8, **more))
    program = read_program(found.blobs[found.order.program])
    return read(found.blobs[found.order.train]), {node.operation for node in program.document.training.nodes}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outputs", "data", "loss", "target"),
    [
        (3, (X, Y), "cross_entropy_loss.default", "int64 []"),
        (3, TENSORS, "cross_entropy_loss.default", "int64 []"),
        (3, DataLoader(TENSORS, batch_size=7), "cross_entropy_loss.default", "int64 []"),
        (1, (X, Y), "mse_loss.default", "float32 [1]"),
        (1, (X, X.sum(1)), "mse_loss.default", "float32 [1]"),
    ],
    ids=["arrays", "dataset", "loader", "whole numbers", "numbers"],
)
def test_targets_suit_loss_and_output(outputs: int, data: Any, loss: str, target: str) -> None:
    columns, operations = prepared(layers(4, outputs), data)
    assert loss in operations
    assert f"{columns['y'].dtype} {list(columns['y'].shape[1:])}" == target


@pytest.mark.slow
def test_images_are_uploaded_as_bytes(tmp_path: Path) -> None:
    for name in ("bee", "owl"):
        (tmp_path / name).mkdir()
        for shade in range(10):
            Image.new("L", (5, 4), shade).save(tmp_path / name / f"{shade}.png")
    columns, operations = prepared(layers(20, 2), tmp_path)
    assert columns["x"].dtype == np.uint8
    assert {"to.dtype", "div.Tensor"} <= operations


@pytest.mark.parametrize("loss", [None, "mse", nn.functional.mse_loss])
def test_a_table_needs_a_target(tmp_path: Path, loss: Any) -> None:
    (tmp_path / "homes.csv").write_text("area,price\n" + "1.5,2.5\n" * 20)
    with pytest.raises(LocalError, match=r"homes\.csv: has no target column; .*area, price .*target='price'"):
        prepare(Job(model=layers(1, 1), data=str(tmp_path / "homes.csv"), loss=loss))


@pytest.mark.slow
def test_data_may_be_the_name_of_a_stored_dataset(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path))
    keep(tmp_path, "flowers", pieces((X, Y)))
    assert prepared(layers(4, 3), "flowers")[0]["x"].shape == (32, 4)


def test_labels_that_begin_at_1_are_named_by_their_row() -> None:
    with pytest.raises(LocalError, match=r"from 1 to 3, but outputs count from 0: row \d+ is out of range") as caught:
        prepare(Job(model=layers(4, 3), data=(X, Y + 1)))
    row = int(str(caught.value).partition("row ")[2].split()[0])
    assert (Y + 1)[row - 1] == 3
