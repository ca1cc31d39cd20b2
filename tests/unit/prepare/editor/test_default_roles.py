"""The editor's default roles lead to a model, and its notes name the cells that have another reading."""

import math
from datetime import date

import numpy as np
import pandas as pd
import pytest

from cyxnode.gateway.studio.wording import without_flags
from cyxnode.prepare.datasets.date_columns import date_format, days_in
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.spec import GraphSpec
from cyxnode.protocol.errors import LocalError
from support.training.raw_tables import fitted

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
NOISE, TARGET = np.random.default_rng(0).integers(0, 90, (2, 60))
WRITERS = {
    "csv": lambda frame, path: frame.to_csv(path, index=False),
    "xlsx": lambda frame, path: frame.to_excel(path, index=False),
    "parquet": lambda frame, path: frame.to_parquet(path),
}


def saved(folder, columns, suffix="csv"):
    rows = len(next(iter(columns.values())))
    frame = pd.DataFrame({**columns, "noise": np.resize(NOISE, rows), "target": np.resize(TARGET, rows) + 0.5})
    WRITERS[suffix](frame, folder / f"table.{suffix}")
    return str(folder / f"table.{suffix}")


def described(path, **settings):
    report = describe_data(GraphSpec(dataset_uri=path, **settings))
    assert not report.problem
    return report


def numbers_with(cell, form="{}", rows=60):
    return [*(form.format(100 + 3 * row) for row in range(rows - 1)), cell]


@pytest.mark.parametrize(
    ("form", "cell"),
    [("{}.5", "14.6 9"), ("{} hp", "70-85 hp"), ("${}", "€7"), ("{}%", "5"), ("{}", "<0.5"), ("{}", "12B")],
)
def test_a_column_that_the_reader_refuses_is_not_used(tmp_path, form, cell):
    path = saved(tmp_path, {"size": numbers_with(cell, form)})
    report = described(path)
    assert report.roles == ["", "input", "number"]
    for notes in (report.notes, described(path, **report.guessed_settings).notes):
        (note,) = [note for note in notes if "'size'" in note]
        assert f"{cell!r} in line 61" in note
    problem = describe_data(GraphSpec(dataset_uri=path, target="target", inputs=["size"])).problem
    assert f"{cell!r} in line 61" in problem and "Not used" in without_flags(problem)


@pytest.mark.parametrize(("suffix", "place"), [("csv", "line 61"), ("xlsx", "row 61"), ("parquet", "row 60")])
def test_refused_columns_share_one_note(tmp_path, suffix, place):
    seats = [*(str(row % 14) for row in range(59)), "2+2"]
    columns = {"power": numbers_with("70-85"), "seats": seats, "torque": numbers_with("?!")}
    report = described(saved(tmp_path, columns, suffix))
    assert report.roles == ["", "", "", "input", "number"]
    (note,) = [note for note in report.notes if "'power'" in note or "'torque'" in note]
    assert f"'70-85' in {place}" in note and "'seats'" in note and "'torque'" in note


def test_a_broken_cell_below_the_sampled_rows_is_found(tmp_path):
    report = described(saved(tmp_path, {"size": numbers_with("1 2", rows=5_100)}))
    assert report.roles == ["", "input", "number"]
    assert "'1 2' in line 5101" in " ".join(report.notes)


@pytest.mark.parametrize(
    ("cells", "numbers"),
    [
        ("66.71K|1.2M|950|0.5B", [66_710, 1_200_000, 950, 5e8]),
        ("1,5K|-2,25M|3", [1_500, -2_250_000, 3]),
        ("€110.5M|€500K|€0", [110_500_000, 500_000, 0]),
        ("$50K|$1,200K|($2M)", [50_000, 1_200_000, -2_000_000]),
        ("1.2bn|3Bn|2.5k|n/a", [1.2e9, 3e9, 2_500, math.nan]),
        ("1.5 m|2.25 m", [1.5, 2.25]),
    ],
)
@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_abbreviated_numbers_are_multiplied(tmp_path, suffix, cells, numbers):
    columns = load(saved(tmp_path, {"volume": cells.split("|")}, suffix))
    assert columns["volume"].tolist() == pytest.approx(numbers, nan_ok=True)
    assert any("is read as numbers, such as" in note for note in columns.notes)


@pytest.mark.parametrize("cells", ["3M|10K|5K", "12|12B|14", "1.5K|2.0L", "1.5K|5%"])
def test_codes_and_other_units_are_not_multiplied(tmp_path, cells):
    with pytest.raises(LocalError, match="column 'code' has"):
        load(saved(tmp_path, {"code": cells.split("|")}))
    assert described(saved(tmp_path, {"code": cells.split("|") * 10})).roles[0] == "category"


@pytest.mark.parametrize(
    ("cells", "values"),
    [
        ("273.25 K|280.5 K", [273.25, 280.5]),
        ("3 V|3.5 V|-12 V", [3, 3.5, -12]),
        ("2,5 A|16 A", [2.5, 16]),
        ("5 A|5 B|6 A|5 A|5 B|6 A", ["5 A", "5 B", "6 A"] * 2),
    ],
)
def test_a_capital_after_a_space_is_a_unit_and_no_factor(tmp_path, cells, values):
    columns = load(saved(tmp_path, {"code": cells.split("|")}))
    names = columns.classes.get("code")
    assert [names[cell] if names else cell for cell in columns["code"].tolist()] == values


def test_a_prediction_reads_abbreviations_as_the_training_did(tmp_path):
    _, predict, try_on = fitted(tmp_path, dataset_uri=saved(tmp_path, {"volume": numbers_with("1.2M", "{}.5K")}))
    (expected,) = predict([{"volume": 70_000, "noise": NOISE[0]}])
    assert predict([{"volume": "70K", "noise": NOISE[0]}]) == pytest.approx([expected])
    for source in ({"volume": "70K", "noise": str(NOISE[0])}, saved(tmp_path, {"volume": ["70K", "3M"]})):
        assert float(try_on(source).predictions[0].value) == pytest.approx(expected, rel=1e-3)


@pytest.mark.parametrize(
    ("suffix", "dash", "place"), [("csv", "-", "line 61"), ("xlsx", "–", "row 61"), ("parquet", "—", "row 60")]
)
def test_dashes_are_gaps_with_one_unfolded_note(tmp_path, suffix, dash, place):
    columns = {"change": numbers_with(dash), "rate": numbers_with("-", "{}%"), "other": numbers_with("..")}
    path = saved(tmp_path, columns, suffix)
    report = described(path)
    (note,) = [note for note in report.notes if "zero" in note]
    assert f"'change' has {dash!r} in {place}" in note and "'rate'" in note and "'other'" not in note
    assert "write 0" in note and note not in report.preparation_notes
    assert math.isnan(load(path)["change"][-1])


@pytest.mark.parametrize("name", ["Auftrag-Nr", "Código Venda", "Kundennummer", "№ заказа", "OrderNo", "Volcano"])
def test_numbered_rows_are_identifiers(tmp_path, name):
    assert described(saved(tmp_path, {name: range(7_000, 7_060)})).roles[0] == ""


@pytest.mark.parametrize("name", ["No of visits", "number of rooms", "Volcano", "Barcodes sold"])
def test_distinct_numbers_that_do_not_count_the_rows_are_an_input(tmp_path, name):
    assert described(saved(tmp_path, {name: range(7_000, 7_600, 10)})).roles[0] == "input"


def test_years_and_rare_remarks_are_no_identifiers(tmp_path):
    remarks = [f"note-{row}" if row % 10 == 0 else "" for row in range(60)]
    report = described(saved(tmp_path, {"Unnamed: 0": [1991 + row // 2 for row in range(60)], "remark": remarks}))
    assert report.roles[:2] == ["input", ""]
    assert "not used (mostly empty): 'remark'" in report.notes


@pytest.mark.parametrize(
    ("form", "month"),
    [("{}M{:02}", 3), ("{}-M{}", 3), ("{}Q{}", 7), ("{}-T{}", 7), ("{} q{}", 7), ("Q{1} {0}", 7), ("T{1}/{0}", 7)],
)
def test_a_period_is_its_first_day(tmp_path, form, month):
    path = saved(tmp_path, {"period": [form.format(2010 + row // 4, 1 + row % 4) for row in range(60)]})
    assert described(path).roles[0] == "input"
    columns = load(path)
    assert (
        days_in(columns, "period", date_format(columns, "period"))[2] == (date(2010, month, 1) - date(1970, 1, 1)).days
    )


def test_inputs_that_each_give_the_target_away_share_one_warning(tmp_path):
    (warning,) = described(saved(tmp_path, {f"copy {factor}": TARGET * factor for factor in range(1, 11)})).warnings
    assert warning.startswith("'copy 1', 'copy 2'") and "and 2 more each give the target 'target' away" in warning


def test_a_typed_percentage_needs_its_sign(tmp_path):
    _, _, try_on = fitted(tmp_path, dataset_uri=saved(tmp_path, {"rate": numbers_with("5%", "{}%")}))
    with pytest.raises(LocalError, match="with its sign, like 5%"):
        try_on({"rate": "5"})


def test_a_few_rows_without_the_guessed_target_are_left_out_and_listed(tmp_path):
    path = saved(tmp_path, {"size": range(60)})
    with open(path, "a") as file:
        file.write("70,5,\n")
    report = described(path)
    assert (report.examples, report.guessed_settings["skip_invalid"]) == (60, True)
    note = "left out 1 of 61 rows, in which 'target' is empty: line 62"
    assert note in report.notes and note not in report.preparation_notes
    assert "is empty in 1 of 61 rows" in describe_data(GraphSpec(dataset_uri=path, skip_invalid=False)).problem


def test_a_column_of_ids_is_not_guessed_to_be_the_target(tmp_path):
    pd.DataFrame({"ID Loja": ["Sul", "Norte"] * 30, "a": NOISE, "b": TARGET}).to_csv(tmp_path / "a.csv", index=False)
    assert described(str(tmp_path / "a.csv")).roles == ["category", "input", "number"]
