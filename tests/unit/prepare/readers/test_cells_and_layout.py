"""Tests that finding a table, reading its cells and predicting from it agree on what a cell means."""

import pytest
from openpyxl import Workbook

from cyxnode.prepare.datasets.preprocessed import fit_table
from cyxnode.prepare.jobs.predictions import load_raw
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.raw_tables import load_raw_table
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")


def write(path, lines):
    path.write_text("".join(f"{line}\n" for line in lines))
    return path


def write_workbook(folder, rows, merges=()):
    workbook = Workbook()
    for row in rows:
        workbook.active.append(row)
    for cells in merges:
        workbook.active.merge_cells(cells)
    workbook.save(path := folder / "table.xlsx")
    return path


def preprocessing_of(path):
    return fit_table([load_raw_table(path, target_column="y")], "y", None, [], False).preprocessing


MILLIONS = ["a,1.2M,0.5M", "b,2.3M,1.1M", "c,3.1M,0.7M", "d,1.5M,0.2M"]
AMOUNTS = [1.2e6, 2.3e6, 3.1e6, 1.5e6]
ABBREVIATED_TABLES = {
    "a total": (["name,v,w", *MILLIONS, "Total,8.1M,2.5M"], "v", AMOUNTS),
    "no header": (MILLIONS, "column_2", AMOUNTS),
    "above plain numbers": (["name,v,w", "a,12.5K,1.2K", "b,900,90", "c,863,83"], "v", [12_500, 900, 863]),
    "integers first": (["name,v,w", "z,900K,2M", *MILLIONS], "v", [9e5, *AMOUNTS]),
    "integers in a total": (["name,v,w", *MILLIONS, "z,900K,500K", "Total,9M,3M"], "v", [*AMOUNTS, 9e5]),
    "money": (["name,v", "a,$50K", "b,$125K", "c,$30K", "Total,$205K"], "v", [5e4, 1.25e5, 3e4]),
    "codes as names": (["fund,3M,12B", "a,1.5,7", "b,2.5,3"], "3M", [1.5, 2.5]),
    "codes above millions": (["fund,3M,10K", *MILLIONS], "3M", AMOUNTS),
}


@pytest.mark.parametrize(("lines", "name", "numbers"), ABBREVIATED_TABLES.values(), ids=ABBREVIATED_TABLES)
def test_abbreviated_numbers_are_values_when_the_table_is_found(tmp_path, lines, name, numbers):
    assert load(write(tmp_path / "table.csv", lines))[name].tolist() == pytest.approx(numbers)


@pytest.mark.parametrize("first_row", ["1.5M,2.5K", "2M,3K"])
def test_a_first_row_of_abbreviated_numbers_gets_a_prediction(tmp_path, first_row):
    train = write(tmp_path / "train.csv", ["v,u,y", *(f"{n}.5M,{9 - n}.1K,{n % 2}" for n in range(8))])
    path = write(tmp_path / "new.csv", ["v,u", first_row, "900,40", "800,30", "700,20", "650,11"])
    assert load_raw(path, preprocessing_of(train)).rows == 5


PERIODS = [f"2025M{n:02},{1000 + 37 * n},{200 + n}" for n in range(1, 13)]
MONTHS = [f"{name} 2025,{1000 + 37 * n},{n % 2}" for n, name in enumerate(["Jan", "Feb", "Mar", "Apr", "May", "Jun"])]
RATES = [f"{'AB'[n // 4]},{3 + n}.5,{n * 3 % 7}.2,{n % 2}" for n in range(8)]
TRAINED_TABLES = {
    "a total below periods": (["month,sales,y", *PERIODS, "Total,14886,2478"], 12),
    "a source below months": (["month,sales,y", *MONTHS, ",,", "Source: Eurostat,,"], 6),
    "a source with a year": (["month,sales,y", *PERIODS, "Source: Eurostat 2025,,"], 12),
    "units in brackets": (["country,a,b,y", ",(%),(%),", *RATES], 8),
    "signs of currencies": (["country,a,b,y", ",($),($),", *RATES], 8),
}


@pytest.mark.parametrize(("lines", "count"), TRAINED_TABLES.values(), ids=TRAINED_TABLES)
def test_the_training_file_gets_a_prediction_for_each_example(tmp_path, lines, count):
    preprocessing = preprocessing_of(path := write(tmp_path / "table.csv", lines))
    assert len(preprocessing.inputs(load_raw(path, preprocessing))) == count


@pytest.mark.parametrize(
    ("cells", "quotes"),
    [
        (["1.061", 2.345, 3.125], "2.345 in row 3 .*'1.061' in row 2"),
        ([1.061, "2.345,50", 2.345], "1.061 in row 2 .*'2.345,50' in row 3"),
        ([1.061, "1.234.567", 2.345], "1.061 in row 2 .*'1.234.567' in row 3"),
        (["2,5", "1.061", -2.345], "-2.345 in row 4 .*'2,5' in row 2"),
    ],
)
def test_the_point_of_a_stored_number_never_separates_thousands(tmp_path, cells, quotes):
    path = write_workbook(tmp_path, [["a", "b"], *([cell, "1,5"] for cell in cells)])
    with pytest.raises(LocalError, match=quotes):
        load(f"{path}?locale=de")


def test_merged_cells_get_a_note_and_count_once_in_a_total(tmp_path):
    rows = [["item", "freight"], ["a", 1250], ["b"], ["c"], ["d", 3175], ["e"], ["f", 2210], ["Total", 6635]]
    columns = load(write_workbook(tmp_path, rows, ["B2:B4", "B5:B6"]))
    assert columns["freight"].tolist() == [1250, 1250, 1250, 3175, 3175, 2210]
    assert "merged cells in 'freight' give their value to each row that they span" in columns.notes


def test_one_note_names_all_columns_with_merged_cells(tmp_path):
    rows = [["name", "address", "pay"], ["Ann", "Main St", 51], [None, "Ulm"], ["Bob", "Oak Rd", 62], [None, "Lyon"]]
    (note,) = load(write_workbook(tmp_path, rows, ["A2:A3", "C2:C3", "A4:A5", "C4:C5"])).notes
    assert "'name'" in note and "'pay'" in note and "'address'" not in note


@pytest.mark.parametrize(
    ("first_cell", "later_cell", "number"), [("950", "1.2M", 1.2e6), ("950", "$7", 7), ("$950", "$1.2M", 1.2e6)]
)
def test_the_number_formats_of_all_shards_are_stored(tmp_path, first_cell, later_cell, number):
    (folder := tmp_path / "shards").mkdir()
    write(folder / "train-0.csv", ["v,y", f"{first_cell},0", "800,1", "600,0"])
    write(folder / "train-1.csv", ["v,y", f"{later_cell},0", "700,1", "500,1"])
    (column,) = preprocessing_of(folder).columns
    assert column.number.number(later_cell) == number and column.number.number(first_cell) == 950


@pytest.mark.parametrize(("first_cell", "number"), [("1.125", 1.125), ("9", 1125)])
def test_a_later_decimal_comma_does_not_change_the_reading_of_the_first_shard(tmp_path, first_cell, number):
    (folder := tmp_path / "shards").mkdir()
    write(folder / "train-0.csv", ["v,y", f"{first_cell},0", "8,1", "6,0"])
    write(folder / "train-1.csv", ["v,y", '"2,5",0', "7,1", "5,1"])
    columns = load_raw(write(tmp_path / "new.csv", ["v", "1.125"]), preprocessing_of(folder))
    assert columns["v"].tolist() == [number]


def test_a_first_row_with_a_dutch_date_and_gaps_gets_a_prediction(tmp_path):
    months = ["januari", "februari", "maart", "april", "mei", "juni", "juli", "oktober"]
    lines = [f"4 {name} 2025,{1000 + 37 * n},{n * 5 % 7},{n % 2}" for n, name in enumerate(months)]
    preprocessing = preprocessing_of(write(tmp_path / "train.csv", ["month,a,b,y", *lines]))
    path = write(tmp_path / "new.csv", ["month,a,b,y", "4 maart 2024,nd,nd,nd", *lines])
    assert len(preprocessing.inputs(load_raw(path, preprocessing))) == 9
