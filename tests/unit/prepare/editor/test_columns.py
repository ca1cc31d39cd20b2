"""What the editor and `auto_preprocess` say about a table's columns: leaks, dates, spellings and unused ones."""

import csv
from io import StringIO

import numpy as np
import pandas as pd
import pytest
from sklearn import datasets

from cyxnode.executor.data.columns import Columns
from cyxnode.prepare.datasets.date_values import days_of
from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.datasets.preprocessing import RECORD, recorded_preprocessing
from cyxnode.prepare.editor import trying
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.spec import GraphSpec
from cyxnode.protocol.errors import LocalError
from support.training.raw_tables import fitted

RANDOM = np.random.default_rng(1)
ADULTS, CHILDREN, NOISE = RANDOM.integers(5, 300, (3, 300))
TOTAL = ADULTS + CHILDREN
IS_BAD = RANDOM.random(300) < 0.3
LABEL = np.where(IS_BAD, "yes", "no")
TIMES = pd.Series(pd.date_range("2023-01-01", periods=300, freq="31h"))


def saved(folder, columns):
    pd.DataFrame(columns).to_csv(folder / "table.csv", index=False)
    return str(folder / "table.csv")


def described(folder, columns, **settings):
    report = describe_data(GraphSpec(dataset_uri=saved(folder, columns), **settings))
    assert not report.problem
    return report


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inputs", "target"),
    [
        ({"a": IS_BAD.astype(int)}, LABEL),
        ({"a": np.where(IS_BAD, "closed", "open")}, LABEL),
        ({"a": np.where(IS_BAD, np.array(["moved", "price"])[NOISE % 2], "")}, LABEL),
        ({"a": np.where(IS_BAD, TOTAL, 0)}, LABEL),
        ({"a": TIMES.where(IS_BAD)}, LABEL),
        ({"a": TOTAL}, np.where(TOTAL > 250, "many", "few")),
        ({"a": np.where(TOTAL > 250, "many", "few")}, TOTAL),
        ({"a": -np.log(TOTAL)}, TOTAL),
        ({"a": ADULTS, "b": CHILDREN}, TOTAL),
        ({"a": ADULTS, "b": CHILDREN}, np.where(np.arange(300) % 100, TOTAL, 0)),
        ({"a": np.where(IS_BAD, np.nan, ADULTS), "b": CHILDREN}, ADULTS - CHILDREN),
        ({"a": ADULTS / 7, "b": CHILDREN}, (ADULTS / 7 * CHILDREN).round(2)),
        ({"a": ADULTS % 4, "b": CHILDREN % 3}, ADULTS % 4 + CHILDREN % 3),
    ],
)
def test_inputs_that_give_the_target_away_are_named_and_kept(tmp_path, inputs, target):
    report = described(tmp_path, {"noise": NOISE, "twice": 2 * NOISE, **inputs, "target": target})
    (warning,) = report.warnings
    assert warning.startswith(", ".join(map(repr, inputs))) and "'target' away" in warning
    assert all(report.roles)


def test_a_job_names_a_leak_in_its_first_note(tmp_path):
    path = saved(tmp_path, {"adults": ADULTS, "children": CHILDREN, "total": TOTAL})
    data, _, _ = fitted(tmp_path, dataset_uri=path, target="total")
    assert data.notes[0].startswith("'adults', 'children' together give the target 'total' away")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["iris", "wine", "breast_cancer", "diabetes"])
def test_public_tables_have_no_leak(tmp_path, name):
    frame = getattr(datasets, f"load_{name}")(as_frame=True).frame
    assert described(tmp_path, frame).warnings == []


def test_strong_and_nearly_distinct_inputs_are_no_leak(tmp_path):
    assert described(tmp_path, datasets.load_iris(as_frame=True).frame[:100]).warnings == []
    columns = {"near": TOTAL + NOISE / 10, "code": [f"c{row % 290}" for row in range(300)], "target": TOTAL}
    assert described(tmp_path, columns, target="target").warnings == []
    assert described(tmp_path, columns | {"target": np.arange(300) % 99 == 0}, target="target").warnings == []


def test_each_unused_column_is_named_once_with_its_reason(tmp_path):
    columns = {
        "user_id": range(300),
        "country": "NL",
        "remark": [f"the customer has called {row} times" for row in range(300)],
        "street": [f"street-{row % 120}" for row in range(300)],
        "due": [f"0{1 + row % 9}/02/2024" for row in range(300)],
        "adults": ADULTS,
        "noise": NOISE,
        "label": LABEL,
    }
    reasons = {"user_id": "identifier", "country": "constant", "remark": "free text", "street": "too many categories"}
    reasons["due"] = "'01/02/2024' may have the day or the month first"
    guessed = described(tmp_path, columns)
    chosen = described(tmp_path, columns, target="label", inputs=["adults"])
    for report, expected in ((guessed, reasons), (chosen, reasons | {"noise": "not chosen"})):
        assert [name for name, role in zip(report.columns, report.roles, strict=True) if not role] == list(expected)
        for name, reason in expected.items():
            (note,) = [note for note in report.notes if repr(name) in note]
            assert reason in note
    report = describe_data(GraphSpec(dataset_uri=saved(tmp_path, columns), target="label", inputs=["due"]))
    assert reasons["due"] in report.problem


@pytest.mark.parametrize(
    "text",
    [
        "2024-02-13",
        "2024/2/13 7:05",
        "2024-02-13T23:59:30.5+01:00",
        "2/13/24 12:30 AM",
        "Tue, 13 Feb 2024 12:01 pm",
        "February 13th, 2024",
        "13-Oct-99",
        "2024-02",
        "Feb 2024",
        "Tue Feb 13 07:05:00 UTC 2024",
    ],
)
def test_a_date_is_read_as_pandas_reads_it(text):
    expected = pd.Timestamp(text).tz_localize(None) - pd.Timestamp(0)
    assert days_of(text, "mdy") == pytest.approx(expected / pd.Timedelta(days=1), abs=1e-8)


@pytest.mark.parametrize("text", ["01/02/2024", "2024-02-30", "08:00", "Jan-24", "2024-02-13 25:00", "soon", "7"])
def test_a_date_is_not_guessed(text):
    with pytest.raises(ValueError):
        days_of(text, "ymd")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layout", "width"), [("%Y-%m-%d %H:%M", 19), ("%d/%m/%Y %H:%M", 19), ("%m/%d/%y", 13), ("%H:%M", 7)]
)
def test_dates_reach_the_model_in_one_way(tmp_path, layout, width):
    frame = pd.DataFrame({"visitors": TOTAL, "counted": TIMES.dt.strftime(layout).where(NOISE % 50 > 0)})
    report = described(tmp_path, frame)
    assert (report.roles, report.input_shape) == (["number", "input"], [width])
    (note,) = [note for note in report.notes if "'counted'" in note]
    data, predict, try_on = fitted(tmp_path, dataset_uri=(path := saved(tmp_path, frame)))
    assert note in data.notes
    rows = frame.iloc[data.train.places - 2]
    assert np.allclose(data.train["x"], [predict.encode(row).tolist() for row in rows.to_dict("records")], atol=1e-6)
    days = (pd.to_datetime(rows["counted"], format=layout) - pd.Timestamp(0)) / pd.Timedelta(days=1)
    assert np.allclose(data.train["x"][:, 0], ((days - days.mean()) / days.std(ddof=0)).fillna(0), atol=1e-5)
    expected = predict(frame.to_dict("records")[:20])
    assert [float(entry.value) for entry in try_on(path).predictions] == pytest.approx(expected, rel=1e-5)
    assert float(try_on({"counted": frame["counted"][1]}).predictions[0].value) == pytest.approx(expected[1], rel=1e-5)
    with pytest.raises(LocalError, match="column 'counted' has 'soon'"):
        try_on({"counted": "soon"})


@pytest.mark.slow
@pytest.mark.parametrize("times", [TIMES, TIMES.dt.tz_localize("UTC"), TIMES.dt.date, TIMES.dt.time])
def test_dates_in_parquet_give_the_same_inputs_as_in_csv(tmp_path, times):
    frame = pd.DataFrame({"visitors": TOTAL, "counted": times})
    frame.to_parquet(tmp_path / "table.parquet")
    paths = str(tmp_path / "table.parquet"), saved(tmp_path, frame)
    parquet_data, csv_data = (fitted(tmp_path, dataset_uri=path)[0] for path in paths)
    assert np.allclose(parquet_data.train["x"], csv_data.train["x"])
    assert describe_data(GraphSpec(dataset_uri=paths[0])).roles == ["number", "input"]


def test_a_table_without_dates_or_leaks_has_the_record_that_earlier_releases_read():
    column = b'{"name":"cm","categories":[],"mean":1.0,"scale":2.0}'
    text = b'{"target":%s,"columns":[%s],"array_column":"x","pixels":false,"image_shape":null}' % (column, column)
    record = np.frombuffer(text, np.uint8).astype(np.float32)
    preprocessing = recorded_preprocessing({RECORD: record})
    assert np.array_equal(preprocessing.record(), record)
    assert preprocessing.inputs(Columns({"cm": np.array([5.0])})).tolist() == [[2]]


def test_classes_that_differ_in_case_or_spaces_are_one(tmp_path):
    spellings = ["Yes", "Not yet", "Yes", "Not yet", "yes", "NOT  YET"] * 50
    path = saved(tmp_path, {"noise": NOISE, "renewed": spellings})
    data, predict, _ = fitted(tmp_path, dataset_uri=path)
    assert predict.classes == ["Not yet", "Yes"]
    assert list(data.train["y"]) == [place % 2 == 0 for place in data.train.places]
    notes = describe_data(GraphSpec(dataset_uri=path)).notes
    assert [note for note in notes if "renewed" in note] == [
        "classes of 'renewed' that differ only in case or spaces are merged: "
        "'NOT  YET' into 'Not yet', 'yes' into 'Yes'"
    ]


@pytest.mark.parametrize("classes", [["AA", "Aa", "aa"], [*"ABCDEFGHIJKLMNOabcdefghijklmno"]])
@pytest.mark.filterwarnings("ignore:.*become two classes")
def test_classes_whose_case_is_their_meaning_stay_apart(tmp_path, classes):
    assert described(tmp_path, {"noise": NOISE, "label": np.resize(classes, 300)}).outputs == len(classes)


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
def test_saved_predictions_keep_the_given_columns(tmp_path, suffix):
    _, _, try_on = fitted(tmp_path, dataset_uri=saved(tmp_path, {"noise": NOISE, "label": LABEL}))
    frame = pd.DataFrame({"=name": ["007", "=1+1", "long, " * 30 + "end"], "noise": [-5, 6, 7], "prediction": "old"})
    path = tmp_path / f"new.{suffix}"
    frame.to_csv(path, index=False) if suffix == "csv" else frame.to_json(path, orient="records", lines=True)
    trial = try_on(str(path))
    header, *rows = csv.reader(StringIO(trial.csv))
    assert header == ["example", "prediction", "probability", "'=name", "noise", "given prediction"]
    assert [row[3:5] for row in rows] == [["007", "-5"], ["'=1+1", "6"], [frame["=name"][2], "7"]]
    assert [row[1] for row in rows] == [entry.value for entry in trial.predictions]


@pytest.mark.filterwarnings("ignore:.*the sheet")
def test_the_sheets_of_a_workbook_are_listed_even_if_the_chosen_one_is_unusable(tmp_path):
    with pd.ExcelWriter(path := tmp_path / "book.xlsx") as book:
        pd.DataFrame({"title": ["Sales"] * 9, "year": [2024] * 9}).to_excel(book, sheet_name="Cover", index=False)
        pd.DataFrame({"noise": NOISE, "sales": TOTAL}).to_excel(book, sheet_name="All days", index=False)
    first, second = (
        describe_data(GraphSpec(dataset_uri=f"{path}{end}")) for end in ("?sheet=Cover", "?sheet=All days")
    )
    assert first.problem and (first.sheet, first.sheets) == ("Cover", ["Cover", "All days"])
    assert (second.sheet, second.sheets, second.examples) == ("All days", first.sheets, 300)


@pytest.mark.filterwarnings("ignore:.*line 1")
def test_the_notes_of_the_reader_stand_beside_the_rows(tmp_path):
    report = described(tmp_path, {3: NOISE, 7: ADULTS, "kind": LABEL})
    assert "line 1 is read as" in report.notes[0]


def test_the_predictions_for_a_large_table_do_not_repeat_its_cells(tmp_path, monkeypatch):
    source = saved(tmp_path, {"noise": NOISE, "adults": ADULTS, "label": LABEL})
    monkeypatch.setattr(trying, "_REPEATED_CELLS_MAX", 899)
    trial = fitted(tmp_path, dataset_uri=source)[2](source)
    assert trial.csv.splitlines()[0] == "example,prediction,probability" and "over 899 cells" in trial.notes[0]


def test_a_date_that_cannot_be_read_is_not_taken_for_a_time(tmp_path):
    report = described(tmp_path, {"day": ["Jan 5", "Feb 6"] * 150, "noise": NOISE, "label": LABEL})
    assert "write it like 2024-01-31" in report.notes[0]


def test_a_markdown_file_is_no_table(tmp_path):
    (path := tmp_path / "page.md").write_text("# Eggs\n\nFive minutes.\n")
    assert describe_data(GraphSpec(dataset_uri=str(path))).columns == []


def test_counts_that_do_not_repeat_are_a_number_and_not_classes(tmp_path):
    assert described(tmp_path, {"noise": NOISE[:10], "visitors": range(500, 510)}).roles == ["input", "number"]
    assert described(tmp_path, {"noise": NOISE[:10], "grade": [1, 2, 3, 4, 5] * 2}).roles == ["input", "class"]


def test_codes_that_begin_with_digits_are_categories_and_numbers_with_one_unit_are_numbers(tmp_path):
    codes = [f"{2000 + row % 9}{'PASS' if row % 2 else 'FAIL'}" for row in range(300)]
    assert described(tmp_path, {"noise": NOISE, "code": codes, "label": LABEL}).roles == ["input", "category", "class"]
    weights = [f"{weight} kg" for weight in ADULTS]
    with pytest.warns(UserWarning, match="column 'weight' is read as numbers, such as '144 kg' as 144"):
        assert described(tmp_path, {"weight": weights, "label": LABEL}).roles == ["input", "class"]


def test_a_column_with_too_many_dates_is_left_out_with_a_fix(tmp_path):
    times = pd.date_range("2020-01-01", periods=66_000, freq="min")
    columns = {"seen": times, "noise": np.resize(NOISE, len(times)), "label": np.resize(LABEL, len(times))}
    (note,) = [note for note in described(tmp_path, columns).notes if "'seen'" in note]
    assert "over 65,536 different dates" in note and "without the time of day" in note


def test_codes_can_be_the_target_and_abbreviated_numbers_are_not_dropped(tmp_path):
    codes = [f"{2000 + row % 9}{'PASS' if row % 2 else 'FAIL'}" for row in range(300)]
    assert described(tmp_path, {"noise": NOISE, "code": codes}).roles == ["input", "class"]
    views = [f"{row / 10}{'KM'[row % 2]}" for row in range(300)]
    with pytest.warns(DataWarning, match="'views' is read as numbers"):
        assert described(tmp_path, {"noise": NOISE, "views": views}).roles == ["input", "number"]


@pytest.mark.parametrize(("name", "target"), [("Survived", "Survived"), ("Street", "LotArea")])
def test_the_target_is_the_last_column_unless_another_has_a_usual_name(tmp_path, name, target):
    report = described(tmp_path, {name: LABEL, "Rooms": ADULTS, "LotArea": TOTAL, "Row": range(300), "Day": TIMES})
    assert report.guessed_settings["target"] == target
