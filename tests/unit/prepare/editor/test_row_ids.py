"""Predictions are shown with the ids that their file gives its rows."""

import pandas as pd
import pytest

from cyxnode.prepare.editor import trying
from support.training.raw_tables import fitted

INPUTS = {"size": [3, 4, 5], "town": ["Ulm", "Bonn", "Ulm"]}


@pytest.fixture
def predict(tmp_path):
    rows = {"size": range(40), "town": ["Ulm", "Bonn"] * 20, "price": [row * 7 % 31 + 0.5 for row in range(40)]}
    pd.DataFrame(rows).to_csv(tmp_path / "train.csv", index=False)
    try_on = fitted(tmp_path, dataset_uri=str(tmp_path / "train.csv"))[2]

    def predict_for(columns):
        pd.DataFrame(columns).to_csv(tmp_path / "new.csv", index=False)
        return try_on(str(tmp_path / "new.csv"))

    return predict_for


@pytest.mark.parametrize(
    ("columns", "name"),
    [
        ({"Id": ["1461", "1462", "1463"]}, "Id"),
        ({"remark": ["a", "b", "c"], "Order no.": ["007", "008", "009"]}, "Order no."),
        ({"ShopID": ["1", "1", "2"], "Kunde": ["Meier", "Huber", "Wolf"]}, "Kunde"),
        ({"id": ["1", "", "3"]}, ""),
        ({"price": ["1", "2", "3"]}, ""),
    ],
)
def test_the_id_is_a_column_whose_cells_all_differ(predict, columns, name):
    trial = predict(INPUTS | columns)
    assert (trial.id_column, [row.id for row in trial.predictions]) == (name, columns.get(name, [""] * 3))
    assert trial.predictions[0].place == "line 2"


def test_a_table_that_is_too_large_to_repeat_still_shows_its_ids(predict, monkeypatch):
    monkeypatch.setattr(trying, "_REPEATED_CELLS_MAX", 1)
    assert [row.id for row in predict(INPUTS | {"key": list("abc")}).predictions] == list("abc")


def test_notes_on_unknown_categories_are_told_from_the_others(predict, monkeypatch):
    monkeypatch.setattr(trying, "_REPEATED_CELLS_MAX", 1)
    trial = predict(INPUTS | {"town": ["Ulm", "Rom", "Ulm"]})
    assert len(trial.notes) == 2 and trial.category_notes == [note for note in trial.notes if "'Rom'" in note] != []


def test_a_row_that_looks_like_a_total_keeps_its_id(predict):
    trial = predict({"key": list("abcd"), "size": [121, 135, 104, 360], "town": ["Ulm", "Bonn", "Ulm", "Total"]})
    assert [row.id for row in trial.predictions] == list("abcd")
