"""Datasets exported to other formats read back unchanged."""

from __future__ import annotations

import csv
from pathlib import Path

import numpy as np
import pytest

from cyxnode.executor.data.columns import Columns, read
from cyxnode.prepare.datasets.dataset import Dataset, write_dataset
from cyxnode.prepare.datasets.export import export
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError

COLUMNS = Columns(
    {
        "x": np.arange(10 * 6, dtype=np.float32).reshape(10, 2, 3),
        "y": np.arange(10) % 3,
        "file": np.arange(10.0, dtype=np.float32),
    },
    classes={"y": ("bee", "cow", "owl")},
)


@pytest.fixture
def dataset(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Dataset:
    """Return a dataset that is read in four pieces."""
    monkeypatch.setattr("cyxnode.prepare.datasets.dataset.PIECE_MAX_BYTES", 3 * 36)
    write_dataset(tmp_path / "held", [COLUMNS])
    return Dataset(tmp_path / "held")


@pytest.mark.parametrize("ending", [".npz", ".parquet"])
def test_an_export_round_trips(dataset: Dataset, tmp_path: Path, ending: str) -> None:
    export(dataset, tmp_path / f"out{ending}")
    assert load(tmp_path / f"out{ending}") == COLUMNS
    assert load(tmp_path / "held") == load(dataset) == COLUMNS


def test_an_index_without_a_class_is_exported_as_empty(tmp_path: Path) -> None:
    """Hub datasets mark unlabelled examples in this way."""
    write_dataset(tmp_path / "held", [Columns({"y": np.array([1, -1, 5])}, classes={"y": ("bee", "cow")})])
    export(Dataset(tmp_path / "held"), tmp_path / "out.csv")
    assert (tmp_path / "out.csv").read_text().split("\n") == ["y", "cow", '""', '""', ""]


def test_safetensors_hold_what_nodes_get(dataset: Dataset, tmp_path: Path) -> None:
    export(dataset, tmp_path / "out.safetensors")
    assert np.array_equal(read((tmp_path / "out.safetensors").read_bytes())["x"], COLUMNS["x"])


def test_an_npz_export_keeps_the_validation_split(tmp_path: Path) -> None:
    columns = Columns({"x": np.arange(8).reshape(4, 2), "y": np.arange(4)}, held_out=1)
    write_dataset(tmp_path / "held", [columns])
    export(Dataset(tmp_path / "held"), tmp_path / "out.npz")
    with np.load(tmp_path / "out.npz") as archive:
        assert sorted(archive) == ["x_train", "x_validation", "y_train", "y_validation"]
    assert load(tmp_path / "out.npz").held_out == 1


def test_a_failed_export_leaves_no_file(dataset: Dataset, tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="cannot be written: No such file"):
        export(dataset, tmp_path / "nowhere" / "out.npz")
    with pytest.raises(LocalError, match="which CSV cannot store"):
        export(dataset, tmp_path / "out.csv")
    assert [path.name for path in tmp_path.iterdir()] == ["held"]


def test_text_is_never_exported_as_a_formula(tmp_path: Path) -> None:
    labels = ("'=quoted", "+x", "-x", "=HYPERLINK(A1)", "@SUM(A1)", "a=b")
    columns = Columns({"=name": np.arange(6), "change": np.arange(6) - 3}, classes={"=name": labels})
    write_dataset(tmp_path / "held", [columns])
    export(Dataset(tmp_path / "held"), tmp_path / "out.csv")
    texts, numbers = zip(*csv.reader((tmp_path / "out.csv").read_text().splitlines()), strict=True)
    assert texts == ("'=name", "''=quoted", "'+x", "'-x", "'=HYPERLINK(A1)", "'@SUM(A1)", "a=b")
    assert numbers == ("change", "-3", "-2", "-1", "0", "1", "2")
    assert load(tmp_path / "out.csv") == columns
