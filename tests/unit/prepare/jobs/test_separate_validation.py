"""No input of a separate validation set is also trained on, unless one of the sets would be empty without them."""

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.job import Job

X = torch.randn(200, 3, generator=torch.Generator().manual_seed(0))
Y = torch.arange(200) % 2


def sets_of(data, validation, **settings):
    read = training_data(Job(model=nn.Linear(3, 2), data=data, validation=validation, **settings))
    train, validation = ({row.tobytes() for row in part["x"]} for part in (read.train, read.held_out))
    return len(train), len(validation), len(train & validation), " ".join(read.notes)


@pytest.mark.parametrize(
    ("rows", "expected", "note"),
    [
        (slice(150, 200), (150, 50, 0), ""),
        (slice(130, 200), (130, 70, 0), "20 training examples are left out"),
        (slice(0, 40), (110, 40, 0), "40 training examples are left out"),
    ],
)
def test_shared_inputs_are_left_out_of_the_training(rows, expected, note):
    *counts, notes = sets_of((X[:150], Y[:150]), (X[rows], 1 - Y[rows]))
    assert tuple(counts) == expected and note in notes
    assert note or "validation" not in notes


@pytest.mark.parametrize(
    ("data", "rows", "counts"),
    [
        ((X[:150], Y[:150]), 150, "150 of 150"),
        ((X[:150], Y[:150]), 200, "150 of 200"),
        (DataLoader(TensorDataset(X, Y), 16), 40, "40 of 40"),
    ],
)
def test_sets_that_cannot_be_kept_apart_stay_as_they_are_with_a_warning(data, rows, counts):
    with pytest.warns(DataWarning, match=f"validation: {counts} examples .*also trained on"):
        assert sets_of(data, (X[:rows], Y[:rows]))[1] == rows


def test_a_loader_keeps_its_batches_and_the_validation_set_loses_the_shared_inputs():
    *counts, notes = sets_of(DataLoader(TensorDataset(X[:150], Y[:150]), 16), (X[130:], Y[130:]))
    assert counts == [150, 50, 0] and "20 validation examples are left out" in notes


@pytest.mark.parametrize("auto_preprocess", [False, True])
def test_two_tables_are_compared(tmp_path, auto_preprocess):
    lines = [f"{a},{b},{c},{y}" for (a, b, c), y in zip(X.tolist(), Y.tolist(), strict=True)]
    for name, rows in (("train.csv", lines[:150]), ("val.csv", lines[130:])):
        (tmp_path / name).write_text("\n".join(["a,b,c,y", *rows]))
    paths = str(tmp_path / "train.csv"), str(tmp_path / "val.csv")
    assert sets_of(*paths, target="y", auto_preprocess=auto_preprocess)[:3] == (130, 70, 0)


def test_a_few_combinations_of_categories_are_all_trained_on():
    categories = (X > 0).float()
    assert sets_of((categories[:150], Y[:150]), (categories[150:153], Y[150:153]))[0] == 8
