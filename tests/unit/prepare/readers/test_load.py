"""Tests loading arrays, datasets and data loaders of any layout."""

from __future__ import annotations

import sys
from typing import Any

import numpy as np
import pytest
import torch
from torch.utils.data import DataLoader, Dataset, TensorDataset

from cyxnode.executor.data.columns import Columns, blob, split
from cyxnode.executor.data.tensors import type_name
from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.detection import is_chats
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.model_columns import first_row
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError

X = np.arange(12.0).reshape(4, 3)
Y = np.array([0, 1, 1, 0], np.int32)


def types(columns: Columns) -> dict[str, str]:
    return {name: f"{type_name(array)} {list(array.shape[1:])}" for name, array in columns.items()}


class Squares(Dataset[Any]):
    """Examples as users write them: a tensor and a whole number."""

    def __len__(self) -> int:
        return 600

    def __getitem__(self, at: int) -> tuple[torch.Tensor, int]:
        return torch.full((2,), float(at)), at * at


PAIR = {"x": "float32 [3]", "y": "int64 []"}
SOURCES: dict[str, tuple[Any, dict[str, str]]] = {
    "one array": (X, {"x": "float32 [3]"}),
    "two arrays": ((X, Y), PAIR),
    "lists": ((X.tolist(), Y.tolist()), PAIR),
    "three arrays": ((X, X, Y), {"0": "float32 [3]", "1": "float32 [3]", "2": "int64 []"}),
    "names": ({"ids": Y, "mask": X > 3}, {"ids": "int64 []", "mask": "bool [3]"}),
    "pictures": ((np.zeros((4, 8, 8), np.uint8), Y.astype(np.uint8)), {"x": "uint8 [8, 8]", "y": "int64 []"}),
    "tensors": ((torch.zeros(4, 3, dtype=torch.float64), torch.tensor(Y)), {"x": "float64 [3]", "y": "int32 []"}),
    "half": (torch.ones(4, 2, dtype=torch.bfloat16), {"x": "bfloat16 [2]"}),
    "dataset": (TensorDataset(torch.tensor(X), torch.tensor(Y)), {"x": "float64 [3]", "y": "int32 []"}),
    "own dataset": (Squares(), {"x": "float32 [2]", "y": "int64 []"}),
    "loader": (DataLoader(Squares(), batch_size=32), {"x": "float32 [2]", "y": "int64 []"}),
    "examples": ([{"x": [1.5, 2], "y": 3}, {"x": [2, 3], "y": 4}], {"x": "float32 [2]", "y": "int64 []"}),
    "generator": (((row, 1.5) for row in X), {"x": "float32 [3]", "y": "float32 []"}),
}


@pytest.mark.parametrize(("source", "expected"), SOURCES.values(), ids=SOURCES)
def test_each_source_gives_the_expected_columns(source: Any, expected: dict[str, str]) -> None:
    columns = load(source)
    assert types(columns) == expected
    assert blob(columns)


def test_loading_preserves_values() -> None:
    columns = load(DataLoader(Squares(), batch_size=64))
    assert columns == load(Squares())
    assert columns["y"].tolist() == [at * at for at in range(600)]
    assert columns["x"][:, 1].tolist() == list(range(600))
    x, y = columns.batch(slice(2, 4))
    assert (x.tolist(), y.tolist()) == ([[2, 2], [3, 3]], [4, 9])
    bits = load(torch.tensor([1.5, -2], dtype=torch.bfloat16))["x"]
    assert torch.from_numpy(bits.view(np.int16)).view(torch.bfloat16).tolist() == [1.5, -2]


def test_masked_values_count_as_missing() -> None:
    with pytest.raises(LocalError, match="'x' has a missing value in row 2"):
        blob(load(np.ma.array(X, mask=X == 4)))


def test_class_indices_are_consistent_across_pieces() -> None:
    examples = [(float(at), "owl" if at % 300 else "bee") for at in range(601)]
    columns = load(examples)
    assert columns.classes == {"y": ("bee", "owl")}
    assert [columns.classes["y"][number] for number in columns["y"]] == [name for _, name in examples]


REFUSED: dict[str, tuple[Any, str]] = {
    "lengths": ((X, Y[:3]), "'x' has 4 examples, 'y' has 3"),
    "ragged": ([[1, 2]] * 3 + [[1]], "row 4 has different fields than row 1"),
    "sizes": ([(np.zeros(3), 0), (np.zeros(2), 0)], r"row 2 has shape \[2\], row 1 has \[3\]"),
    "objects": ((X, np.array([1, None, 2, 3], object)), r"'y' holds NoneType \('None'\) in row 2"),
    "dates": (np.array(["2024-01-01"], "datetime64[D]"), "datetime64"),
    "sparse": (torch.eye(3).to_sparse(), r"'x' is torch\.sparse_coo \(fix: call to_dense"),
    "an object in a dict": ({"x": X, "model": torch.nn.Linear(1, 1)}, "'model' is a single Linear"),
    "empty": ([], "no examples"),
    "a number": (3, "is int"),
    "no file": ("missing.npz", "does not exist"),
    "no kind": ("model.pkl", "is not a dataset"),
    "no name": ("", "is not a dataset"),
}


@pytest.mark.parametrize(("source", "message"), REFUSED.values(), ids=REFUSED)
def test_refusals_say_what_is_wrong_and_what_to_do(source: Any, message: str) -> None:
    with pytest.raises(LocalError, match=message) as caught:
        load(source)
    assert caught.value.fix
    assert "\n" not in str(caught.value)


def test_datasets_of_scikit_learn_know_their_classes() -> None:
    from sklearn.datasets import load_diabetes, load_iris

    assert load(load_iris()).classes == {"y": ("setosa", "versicolor", "virginica")}
    assert types(load(load_diabetes())) == {"x": "float32 [10]", "y": "float32 []"}


@pytest.mark.slow
def test_digits_give_the_same_blobs_everywhere() -> None:
    train, validation = split(load("digits"))
    assert validation is not None
    assert (train.rows, validation.rows) == (1438, 359)
    assert set(validation["y"]) == set(range(10))
    assert cid_of(blob(train)) == "bafybeihol5crjat2truhuwgbl3ynttxymiquqvsdrl3tclvuhedph7loey"


def test_digits_are_those_of_scikit_learn_and_do_not_need_it(monkeypatch: pytest.MonkeyPatch) -> None:
    from sklearn.datasets import load_digits

    reference = load_digits()
    monkeypatch.setitem(sys.modules, "sklearn.datasets", None)
    digits = load("digits")
    assert (digits["x"] == reference.images[:, None] / 16).all() and (digits["y"] == reference.target).all()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[[1.5, 2], [3, 4]]", 'has no column names.*orient="records"'),
        ('[["Ulm", 2], ["Bonn", 4]]', 'has no column names.*orient="records"'),
        ("[1, 2]", "is not an object"),
    ],
)
def test_json_without_column_names_is_not_taken_for_text(tmp_path, text, message):
    (tmp_path / "rows.json").write_text(text)
    with pytest.raises(LocalError, match=message):
        load(tmp_path / "rows.json")


@pytest.mark.parametrize("name", ["a.npz", "train/a.npy"])
def test_a_folder_of_arrays_is_not_taken_for_images(tmp_path, name):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).touch()
    with pytest.raises(LocalError, match=r"NumPy files.*a\.np.*give one file"):
        load(tmp_path)


def test_telling_what_a_table_holds_reads_only_its_head(tmp_path):
    rows = "".join(f"What is {n} plus one?,It is {n + 1}.\n" for n in range(200_000))
    (path := tmp_path / "a.csv").write_text(f"prompt,completion\n{rows}one,cell,too many\n")
    assert is_chats(path, tokenizer=object()) and first_row(path)["completion"] == "It is 1."
    with pytest.raises(LocalError, match="line 200002 has 3 cells"):
        next(read_records(path))
