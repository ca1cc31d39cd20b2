"""The cells decide a column's role, alike in the editor and with `auto_preprocess`, and a name only breaks a tie."""

import json
import random
from unittest.mock import Mock

import numpy as np
import pandas as pd
import pytest
from torch import nn

from cyxnode.prepare.datasets.preprocessing import ColumnEncoding, Preprocessing
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.definition import Job
from cyxnode.prepare.jobs.graph_job import graph_job
from cyxnode.prepare.jobs.predictions import load_raw
from cyxnode.prepare.readers import table_files
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.role_guesses import guess_roles, layout_roles
from cyxnode.prepare.readers.rows import cell_table
from cyxnode.prepare.request import prepare_request
from cyxnode.prepare.spec import GraphSpec
from cyxnode.protocol.errors import LocalError
from support.training.raw_tables import fitted, linear_graph

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
ROWS = range(200)
NOISE, SALES = np.random.default_rng(0).integers(0, 90, (2, 200))
SCATTERED = random.Random(0).sample(range(10_000, 99_999), 200)
REGIONS = ["EU", "APAC", "LATAM", "NA"] * 50


def saved(folder, columns, name="table.csv"):
    pd.DataFrame(columns).to_csv(folder / name, index=False)
    return str(folder / name)


def prepared(path, report, **settings):
    graph = linear_graph(report.input_shape or [1], report.outputs or 1)
    return training_data(graph_job(GraphSpec(model_definition=graph, dataset_uri=path, **settings))[0])


@pytest.mark.parametrize(
    ("name", "cells", "role"),
    [
        ("Invoice", range(70_000, 70_200), ""),
        ("height", range(18, 218), "input"),
        ("Beleg", [1, *random.Random(0).sample(range(2, 240), 199)], ""),
        ("Invoice", [*range(70_000, 70_198), "", 70_001], ""),
        ("Order", [f"A-{row}" for row in ROWS], ""),
        ("Phone", [f"{number:07}" for number in SCATTERED], ""),
        ("customer_id", SCATTERED, ""),
        ("population", SCATTERED, "input"),
        ("id", NOISE / 7, "input"),
        ("VendorID", NOISE % 3, "category"),
        ("No of visits", NOISE % 3, "input"),
        ("Period", range(1820, 2020), "input"),
        ("fee", [f"${row}" for row in range(100, 300)], "input"),
        ("label", ["same"] * 200, ""),
        ("target", [f"the customer has called {row} times" for row in ROWS], ""),
    ],
)
def test_the_editor_and_a_job_choose_the_same_inputs(tmp_path, name, cells, role):
    path = saved(tmp_path, {name: cells, "noise": NOISE, "sales": SALES + 0.5})
    report = describe_data(GraphSpec(dataset_uri=path))
    assert (report.roles, report.problem) == ([role, "input", "number"], "")
    chosen = prepared(path, report, auto_preprocess=True, **report.guessed_settings)
    default = prepared(path, report, auto_preprocess=True, target="sales")
    assert default.preprocessing == chosen.preprocessing and default.train == chosen.train
    assert [note for note in default.notes if "not used" in note] == [n for n in report.notes if "not used" in n]


@pytest.mark.parametrize("target", [SALES + 0.5, REGIONS])
def test_a_model_that_has_counted_on_an_id_is_told_why_it_gets_fewer_inputs(tmp_path, target):
    path = saved(tmp_path, {"Invoice": ROWS, "noise": NOISE, "y": target})
    with pytest.raises(LocalError, match=r"--inputs.*not used \(identifier\): 'Invoice'"):
        prepare_request(Job(model=nn.Linear(2, 4), data=path, target="y", auto_preprocess=True))


@pytest.mark.parametrize("first", [{"noise": NOISE}, {"": ROWS}, {"essay": [f"{row} " * 999 for row in ROWS]}])
@pytest.mark.parametrize(("name", "is_input"), [("week", True), ("row_id", False)])
def test_the_name_decides_about_a_counter_that_is_not_the_first_column(tmp_path, first, name, is_input):
    path = saved(tmp_path, {**first, name: range(1, 201), "rain": NOISE / 3, "sales": SALES + 0.5})
    report = describe_data(GraphSpec(dataset_uri=path))
    assert (name in report.guessed_settings["inputs"]) == is_input
    columns = prepared(path, report, auto_preprocess=True, target="sales").preprocessing.columns
    assert [column.name for column in columns] == report.guessed_settings["inputs"]


def test_a_counter_is_an_input_if_it_is_named_or_the_only_one(tmp_path):
    path = saved(tmp_path, {"step": ROWS, "height": SALES + 0.5})
    assert describe_data(GraphSpec(dataset_uri=path)).roles == ["input", "number"]
    path = saved(tmp_path, {"step": ROWS, "noise": NOISE, "height": SALES + 0.5})
    assert describe_data(GraphSpec(dataset_uri=path, target="height", inputs=["step", "noise"])).input_shape == [2]


@pytest.mark.parametrize("marker", ["NA", "N/A", "null", "?"])
def test_a_frequent_marker_is_a_class_of_the_target(tmp_path, marker):
    regions = ["", *(marker if region == "NA" else region for region in REGIONS[1:])]
    path = saved(tmp_path, {"noise": NOISE, "region": regions})
    report = describe_data(GraphSpec(dataset_uri=path))
    assert (report.outputs, report.examples, report.target_markers) == (4, 199, [marker])
    assert any(note.startswith(f"{marker!r} is learnt as a class") for note in report.notes)
    assert fitted(tmp_path, dataset_uri=path)[1].classes == sorted(["EU", "APAC", "LATAM", marker])
    assert fitted(tmp_path, dataset_uri=path, target_markers="gap")[1].classes == ["APAC", "EU", "LATAM"]
    assert marker in load(saved(tmp_path, {"noise": NOISE[1:], "region": regions[1:]}), target="region").classes["y"]


@pytest.mark.parametrize("marker", ["NA", "?"])
def test_a_rare_marker_in_the_target_has_two_readings(tmp_path, marker):
    path = saved(tmp_path, {"noise": NOISE, "renewed": [marker, marker, *["yes", "no"] * 99]})
    problem = describe_data(GraphSpec(dataset_uri=path)).problem
    assert problem.startswith(f"either {marker!r} is a class, or column 'renewed' is empty in 2 of 200 rows: line 2,")
    assert "--target-markers class" in problem and "--skip-invalid" in problem
    for settings, expected in (({"target_markers": "class"}, (200, 3)), ({"skip_invalid": True}, (198, 2))):
        report = describe_data(GraphSpec(dataset_uri=path, **settings))
        data = prepared(path, report, auto_preprocess=True, target="renewed", **settings)
        assert (report.examples, report.outputs) == expected
        assert (data.train.rows + data.held_out.rows, len(data.train.classes["y"])) == expected


def test_a_marker_among_numbered_classes_is_a_gap(tmp_path):
    path = saved(tmp_path, {"noise": NOISE, "grade": ["1", "2", "3", "NA"] * 50})
    report = describe_data(GraphSpec(dataset_uri=path, target="grade", categorical=["grade"], skip_invalid=True))
    assert (report.classes, report.examples) == (["1", "2", "3"], 150)


def test_a_marker_in_an_input_differs_from_an_empty_cell(tmp_path):
    path = saved(tmp_path, {"region": ["EU", "NA", "", "APAC"] * 50, "sales": SALES + 0.5})
    data, predict, try_on = fitted(tmp_path, dataset_uri=path)
    assert data.preprocessing.columns[0].categories == ("", "APAC", "EU", "NA")
    expected = predict([{"region": "NA"}, {"region": ""}])
    assert [float(try_on({"region": cell}).predictions[0].value) for cell in ("NA", "")] == pytest.approx(expected)
    assert expected[0] != expected[1]


def test_a_class_that_pandas_has_read_as_missing_is_found_again(tmp_path):
    path = saved(tmp_path, {"region": REGIONS, "sales": SALES + 0.5})
    data, predict, _ = fitted(tmp_path, dataset_uri=path)
    inputs = [data.preprocessing.inputs(load_raw(source, data.preprocessing)) for source in (path, pd.read_csv(path))]
    assert np.array_equal(*inputs) and inputs[0][3].tolist() == [0, 0, 0, 1]
    assert predict.encode(pd.read_csv(path).iloc[3]).tolist() == [0, 0, 0, 1]


@pytest.mark.parametrize("name", ["Region.parquet", "region.jsonl"])
def test_a_class_that_pandas_has_saved_as_missing_is_found_again(tmp_path, name):
    path = saved(tmp_path, {"region": REGIONS, "sales": SALES + 0.5})
    preprocessing = fitted(tmp_path, dataset_uri=path)[0].preprocessing
    frame = pd.read_csv(path).rename(columns={"region": name.partition(".")[0]})
    frame.to_parquet(tmp_path / "Region.parquet")
    frame.to_json(tmp_path / "region.jsonl", orient="records", lines=True)
    expected, inputs = (preprocessing.inputs(load_raw(file, preprocessing)) for file in (path, tmp_path / name))
    assert inputs.tolist() == expected.tolist()


@pytest.mark.parametrize("codes", ["1e+05 2e+05 5", "+1 +44 +49", "7 8 -", "7.0 8.0 NA", "1,200 950 12,500"])
def test_a_prediction_encodes_the_codes_of_its_training_file_as_the_training_did(tmp_path, codes):
    path = saved(tmp_path, {"store_id": codes.split() * 60, "sales": SALES[:180] + 0.5})
    model = nn.Sequential(nn.AdaptiveAvgPool1d(1), nn.Linear(1, 1))  # It takes any number of inputs.
    data = training_data(Job(model=model, data=path, target="sales", auto_preprocess=True, loss="mse"))
    inputs = data.preprocessing.inputs(load_raw(path, data.preprocessing))
    assert np.unique(inputs, axis=0).tolist() == np.unique(data.train["x"], axis=0).tolist()


def test_a_run_of_an_earlier_release_reads_every_marker_as_its_gap(tmp_path):
    old = Preprocessing(target=ColumnEncoding("y"), columns=(ColumnEncoding("town", ("", "Ulm", "na")),))
    path = saved(tmp_path, {"town": ["NA", "?", "", "#DIV/0!", "null", "ULM", "na"], "noise": NOISE[:7]})
    assert old.inputs(load_raw(path, old)).argmax(1).tolist() == [0, 0, 0, 0, 0, 1, 2]


def test_a_run_of_an_earlier_release_finds_the_codes_and_percentages_of_a_workbook(tmp_path):
    old = Preprocessing(target=ColumnEncoding("y"), columns=(ColumnEncoding("code", ("0.07", "1", "501")),))
    path = saved(tmp_path, {"code": ["7%", "100%", "00501"], "noise": NOISE[:3]})
    assert old.inputs(load_raw(path, old)).tolist() == np.eye(3).tolist()


def test_numbers_with_two_readings_stop_the_editor(tmp_path):
    path = saved(tmp_path, {"price": [f"1,{659 + row % 90}" for row in ROWS], "noise": NOISE, "sales": SALES})
    report = describe_data(GraphSpec(dataset_uri=path))
    assert "?locale=de" in report.problem and "'price'" in report.problem
    assert not describe_data(GraphSpec(dataset_uri=f"{path}?locale=de", **report.guessed_settings)).problem


def test_a_target_that_cannot_be_read_is_not_replaced_by_another_column(tmp_path):
    path = saved(tmp_path, {"noise": NOISE, "sales": SALES, "size": [*(NOISE[1:] + 0.5), "70-85"]})
    report = describe_data(GraphSpec(dataset_uri=path))
    assert report.roles == ["input", "input", "number"] and "'70-85' in line 201" in report.problem


def texts(pattern):
    return [pattern.format(row) for row in range(50)]


QUESTIONS = texts("When does branch {} open on Mondays?")
REPLIES = texts("Branch {} opens at nine and closes at six.")
TOPICS = ["billing", "late delivery"] * 25
DAYS = [f"2024-01-{1 + row % 28:02}" for row in range(50)]


@pytest.mark.parametrize(
    ("columns", "prompts", "answer"),
    [
        ({"Ticket": range(1000, 1050), "Date": DAYS, "Message": QUESTIONS, "Category": TOPICS}, "Message", "Category"),
        ({"Ticket": texts("T-{}"), "Date": DAYS, "Messages": QUESTIONS, "Topic": TOPICS}, "Messages", "Topic"),
        ({"Q": QUESTIONS, "A": REPLIES, "label": NOISE[:50] % 3}, "Q", "A"),
        ({"Pergunta": QUESTIONS, "Resposta": REPLIES, "category": TOPICS}, "Pergunta", "Resposta"),
        ({"Question no": range(1, 51), "Frage": QUESTIONS, "Response": NOISE[:50], "Rat": REPLIES}, "Frage", "Rat"),
        ({"Reply": REPLIES, "Question": QUESTIONS}, "Question", "Reply"),
        ({"Customer": texts("Ann Lee{}"), "Anfrage": QUESTIONS, "Team": TOPICS}, "Anfrage", "Team"),
        ({"Anfrage": QUESTIONS, "Agent": texts("Ann Lee{}"), "Team": TOPICS}, "Anfrage", "Team"),
        ({"Review": REPLIES, "Stars": NOISE[:50] % 5, "Row": range(50)}, "Review", "Stars"),
        ({"sentence1": QUESTIONS, "sentence2": REPLIES, "label": TOPICS}, "sentence1 sentence2", "label"),
    ],
)
def test_the_prompt_and_the_answer_are_found_by_their_cells(columns, prompts, answer):
    rows = pd.DataFrame(columns).astype(str).to_dict("records")
    assert not layout_roles(rows[0])
    assert guess_roles(rows) == dict.fromkeys(prompts.split(), "prompt") | {answer: "answer"}


@pytest.mark.parametrize(
    ("cell", "is_conversation"),
    [
        ("Where is my parcel?", False),
        ("[Urgent] Where is it?", False),
        (3, False),
        (json.dumps([{"role": "user", "content": "Hi"}])[:-9], True),
        ([{"role": "user", "content": "Hi"}], True),
    ],
)
def test_a_column_called_messages_is_a_conversation_only_by_its_cells(cell, is_conversation):
    assert bool(layout_roles({"Messages": cell})) == is_conversation


def test_a_table_without_a_usable_input_is_refused(tmp_path):
    path = saved(tmp_path, {"id": ROWS, "sales": SALES + 0.5})
    with pytest.raises(LocalError, match=r"has no column to learn from: not used \(identifier\): 'id'"):
        prepared(path, describe_data(GraphSpec(dataset_uri=path)), auto_preprocess=True, target="sales")


def test_more_ids_than_a_column_may_have_classes_are_left_out_alike(tmp_path):
    columns = {"noise": np.resize(NOISE, 66_000), "sales": np.resize(SALES + 0.5, 66_000)}
    path = saved(tmp_path, columns | {"Order": [f"A-{row}" for row in range(66_000)]})
    report = describe_data(GraphSpec(dataset_uri=path))
    assert (report.roles, report.problem) == (["input", "number", ""], "")
    with pytest.warns(match="not used .*'Order'"):
        assert prepared(path, report, auto_preprocess=True, target="sales").train["x"].shape[1] == 1


def test_the_files_of_a_folder_need_to_agree_only_in_the_chosen_columns(tmp_path):
    saved(tmp_path, {"remark": REGIONS, "noise": NOISE, "sales": SALES}, "train.csv")
    saved(tmp_path, {"noise": NOISE + 100, "sales": SALES}, "test.csv")
    assert describe_data(GraphSpec(dataset_uri=str(tmp_path), target="sales", inputs=["noise"])).examples == 400


def test_describing_and_predicting_read_a_table_twice_however_many_columns_it_has(tmp_path, monkeypatch):
    days = {f"visit {number}": pd.date_range("2020-01-01", periods=200) for number in range(8)}
    path = saved(tmp_path, days | {"id": ROWS, "sales": SALES + 0.5})
    try_on = fitted(tmp_path, dataset_uri=path)[2]
    read_cells = Mock(wraps=cell_table.read_cells)
    for module in (cell_table, table_files):
        monkeypatch.setattr(module, "read_cells", read_cells)
    assert not describe_data(GraphSpec(dataset_uri=path)).problem and read_cells.call_count == 2
    assert try_on(path).count == 200 and read_cells.call_count == 4
