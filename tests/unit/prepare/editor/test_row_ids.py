"""Predictions are shown with the ids that their file gives its rows."""

import csv
import json
from datetime import date, timedelta
from io import StringIO

import pandas as pd
import pytest
from openpyxl import Workbook

from cyxnode.prepare.editor import trying
from cyxnode.prepare.jobs.predictions import read_predictions
from cyxnode.prepare.jobs.row_ids import read_ids
from cyxnode.protocol.errors import LocalError
from support.training.raw_tables import fitted, linear_graph

INPUTS = {"size": [3, 4, 5], "town": ["Ulm", "Bonn", "Ulm"]}


@pytest.fixture
def predict(tmp_path):
    rows = {"size": range(0, 80, 2), "town": ["Ulm", "Bonn"] * 20, "price": [row * 7 % 31 + 0.5 for row in range(40)]}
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
        ({"id": ["1", "", "3"]}, "id"),
        ({"Phone": ["+49170120005", "000035", "=1+1"]}, "Phone"),
        ({"price": ["1", "2", "3"]}, ""),
    ],
)
def test_the_id_is_a_column_whose_cells_differ(predict, columns, name):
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


@pytest.mark.filterwarnings("ignore:.*the totals")
def test_a_row_of_totals_gets_no_prediction_and_the_others_keep_their_ids(predict):
    trial = predict({"key": list("abcd"), "size": [121, 135, 104, 360], "town": ["Ulm", "Bonn", "Ulm", "Total"]})
    assert [row.id for row in trial.predictions] == list("abc") and "the totals in line 5" in trial.notes[0]


def test_blank_and_repeated_ids_keep_the_others_and_only_formulas_are_escaped(predict):
    ids = ["000035", "+49170120005", "", "000035", "-7", "=1+1", "+SUM(A1)", "-1+cmd", "@x", "1E5"]
    trial = predict({"Ref": ids, "SIZE": range(10), " town": "Ulm"})
    assert [row.id for row in trial.predictions] == ids
    saved_ids = [row["Ref"] for row in csv.DictReader(StringIO(trial.csv))]
    assert saved_ids == [*ids[:5], "'=1+1", "'+SUM(A1)", "'-1+cmd", "'@x", "1E5"]


@pytest.mark.parametrize("mean", [1_628_125.1, 98_765_432_100.25])
def test_a_large_prediction_has_all_its_digits(tmp_path, mean):
    rows = {"size": range(0, 80, 2), "price": [mean * (1 + row % 13 / 100) for row in range(40)]}
    pd.DataFrame(rows).to_csv(tmp_path / "train.csv", index=False)
    _, exported, try_on = fitted(tmp_path, dataset_uri=str(tmp_path / "train.csv"))
    trial = try_on({"size": "5"})
    assert float(trial.predictions[0].value) == pytest.approx(exported([{"size": 5}])[0], abs=0.01, rel=0)
    assert "e" not in trial.predictions[0].value and trial.predictions[0].value in trial.csv


def test_the_command_line_gets_the_ids_of_a_table(tmp_path, predict):
    predict(INPUTS | {"Ref": ["007", "", "+49170"]})
    job = {"model_definition": json.loads(linear_graph([3], 1)), "dataset_uri": "train.csv", "target": "price"}
    (tmp_path / "job.json").write_text(json.dumps(job | {"auto_preprocess": True}))
    ids = []
    read_predictions(
        tmp_path / "job.json", tmp_path / "weights", str(tmp_path / "new.csv"), None, {}, on_ids=ids.append
    )
    assert [(column.name, column.cells) for column in ids] == [("Ref", ["007", "", "+49170"])]


def test_the_files_of_a_folder_may_spell_the_id_s_name_differently(tmp_path):
    (tmp_path / "a.csv").write_text("id,v\na,5\nb,2\nc,9\n")
    (tmp_path / "b.csv").write_text("ID,V\nd,1\ne,4\n")
    assert read_ids(tmp_path, ["v"], None).cells == list("abcde")


def test_a_photo_is_not_called_a_dataset(tmp_path, predict):
    (tmp_path / "photo.heic").write_bytes(b"")
    with pytest.raises(LocalError, match="is an image, and the model was not trained on images"):
        fitted(tmp_path, dataset_uri=str(tmp_path / "train.csv"))[2](str(tmp_path / "photo.heic"))


def test_a_workbook_is_predicted_in_the_spellings_that_it_displays(tmp_path):
    book = Workbook()
    book.active.append(["Region", "Discount", "Amount", "Day", "Sales"])
    for row in range(40):
        day = date(2023, 1, 6) + timedelta(9 * row)
        book.active.append([("EU", "NA")[row % 2], (15 + row) / 100, 5877.52 + row * 37 % 90, day, row * 7 % 31 + 0.5])
        for column, number_format in ((2, "0%"), (3, '"$"#,##0.00'), (4, "mm/dd/yyyy")):
            book.active.cell(row + 2, column).number_format = number_format
    book.save(path := tmp_path / "sales.xlsx")
    _, exported, try_on = fitted(tmp_path, dataset_uri=str(path))
    expected = float(try_on(str(path)).predictions[0].value)
    cells = {"REGION": "EU", "Discount": "15%", "Amount": "$5,877.52", "Day": "01/06/2023"}
    pd.DataFrame([cells]).to_csv(tmp_path / "new.csv", index=False)
    values = [float(try_on(source).predictions[0].value) for source in (cells, str(tmp_path / "new.csv"))]
    assert [*values, *exported([cells])] == pytest.approx([expected] * 3, rel=1e-4)

    pd.DataFrame([cells | {"Discount": 15}]).to_excel(tmp_path / "new.xlsx", index=False)
    for source in (cells | {"Discount": "15"}, str(tmp_path / "new.xlsx")):
        with pytest.raises(LocalError, match="column 'Discount' has '15'"):
            try_on(source)
