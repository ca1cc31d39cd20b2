"""A column's own cells decide whether it holds numbers or classes, in every kind of table."""

import csv
import json
import math
import random
import subprocess
import sys
from datetime import date

import numpy as np
import pandas as pd
import pyarrow
import pytest
from openpyxl import Workbook

from cyxnode.prepare.datasets.cell_values import number_of
from cyxnode.prepare.datasets.date_values import days_of
from cyxnode.prepare.datasets.number_formats import NumberFormat
from cyxnode.prepare.datasets.preprocessed import fit_table
from cyxnode.prepare.datasets.preprocessing import ColumnEncoding, Preprocessing
from cyxnode.prepare.jobs.predictions import load_raw
from cyxnode.prepare.readers import arrow, table_files
from cyxnode.prepare.readers.column_types import class_rules
from cyxnode.prepare.readers.column_types.kernels import displayed_numbers, shapes_of
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
NUMBER_MAKERS = {
    "count": lambda rng: str(rng.randrange(2_000)),
    "signed": lambda rng: str(rng.randrange(-(10**12), 10**12)),
    "height": lambda rng: f"{rng.uniform(1.5, 2):.3f}",
    "round": lambda rng: f"{rng.randrange(1, 999)}.{rng.randrange(10)}00",
    "short": lambda rng: f"{rng.uniform(1, 999):.6g}",
    "float": lambda rng: repr(rng.gauss(0, 1) * 10 ** rng.randrange(-9, 20)),
    "gaps": lambda rng: rng.choice(["", "NA", f"{rng.uniform(0, 50):.2f}", str(rng.randrange(50))]),
}
CLASS_VALUES = {
    "stage": ["1", "2", "2b", "3", "3b", "3c"],
    "chromosome": [*"123456X"],
    "children": ["0", "1", "2", "3+"],
    "network": ["2G", "3G", "4G", "5G"],
    "age": ["<18", "18-39", "40+"],
    "district": ["00417", "417", "02981", "10455"],
    "month": [f"{month:02}" for month in range(1, 13)],
    "well": ["1E5", "10E4", "2E3", "4E1"],
    "card": ["12345678901234567890", "12345678901234567891", "7"],
    "ticks": ["1", "1,3", "2", "2,4", "1,2,4"],
    "pairs": ["1", "2", "3", "1,3", "2,3"],
    "screen": ["2K", "4K", "8K"],
    "answer": ["1", "2", "unknown", "missing"],
    "region": ["EU", "NA", "APAC"],
}


def saved(path, columns, delimiter=","):
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file, delimiter=delimiter).writerows([list(columns), *zip(*columns.values(), strict=True)])
    return str(path)


def beside_a_count(folder, cells, delimiter=","):
    return saved(folder / "table.csv", {"a": cells, "n": [row * 7 % 45 for row in range(len(cells))]}, delimiter)


@pytest.mark.parametrize("seed", range(20))
def test_a_clean_table_is_read_as_written_whatever_its_separator_and_other_columns(tmp_path, seed):
    rng = random.Random(seed)
    rows = rng.randrange(40, 120)
    cells = {name: [make(rng) for _ in range(rows)] for name, make in NUMBER_MAKERS.items()}
    cells |= {name: rng.sample((values * rows)[:rows], rows) for name, values in CLASS_VALUES.items()}
    frame = pd.read_csv(saved(tmp_path / "all.csv", cells))
    for delimiter in ",;\t|":
        names = ["count", *rng.sample(list(cells)[1:], rng.randrange(1, len(cells)))]
        table = {name: cells[name] for name in rng.sample(names, len(names))}
        path = saved(tmp_path / "table.csv", table, delimiter)
        if delimiter == ";" and "round" in table:  # 132.700 is how such files write thousands.
            with pytest.raises(LocalError, match=r"column 'round' .*locale=en"):
                load(path)
            path = f"{path}?locale=en"
        for source in (path, pyarrow.table(table)):
            columns = load(source)
            assert list(columns) == list(table)
            for name in columns.keys() & NUMBER_MAKERS:
                expected = frame[name].to_numpy()
                expected = expected.astype(np.float32) if expected.dtype.kind == "f" else expected
                np.testing.assert_array_equal(columns[name], expected, name, strict=True)
            for name in columns.keys() & CLASS_VALUES:
                assert columns.named(name, columns[name]).tolist() == cells[name]


@pytest.mark.parametrize("mark", ".,")
def test_the_kernels_give_what_exported_code_gives_for_each_cell(mark):
    rng = random.Random(0)
    forms = [
        "{}",
        "-{}",
        "({})",
        "{}-",
        "−{}",
        "+{}",
        "$ {}",
        "{}\u00a0$",
        "${}K",
        "{}M",
        "Rs. {}",
        "{} p",
        "n.a.",
        "$ -",
    ]
    cells = ["inf", "1.#IND", "１２", "٣٤", "1e5", "12.", ""]
    for _ in range(2_000):
        number = rng.randrange(10 ** rng.randrange(1, 12)) / 100
        digits = rng.choice([f"{number:,.2f}", f"{number:,.0f}", f"{number:.3f}", f"{number / 1e7:.2E}"])
        cells.append(rng.choice(forms).format(digits.translate(str.maketrans(",.", ".,") if mark == "," else {})))
    number_format = NumberFormat(mark, ("$", "Rs.", "p"), is_abbreviated=True)
    numbers = displayed_numbers(pyarrow.array(["cut off", *cells])[1:], number_format, is_whole=False)
    np.testing.assert_array_equal(numbers, list(map(number_format.number, cells)))


def test_a_shape_keeps_the_zeros_at_the_ends_of_digits():
    cells = pyarrow.array(["2.050,70 €", "00417", "", "100", "007", "0", "5"])
    assert shapes_of(cells).to_pylist() == ["1.010,10 €", "01111", "", "110", "011", "0", "1"]


@pytest.mark.parametrize(
    ("cells", "numbers"),
    [
        ("1|2|n.a.", [1, 2, math.nan]),
        ("1|2|NA", [1, 2, math.nan]),
        ("$5|$10|7", [5, 10, 7]),
        ("36 months|60 months", [36, 60]),
        ("1|1,5|2|2,5|5", [1, 1.5, 2, 2.5, 5]),
        ("1,2|1,6|2", [1.2, 1.6, 2]),
        ("1|1,3|2|2,3|3|3,3", [1, 1.3, 2, 2.3, 3, 3.3]),
        ("05|7.5", [5, 7.5]),
        ("1e5|2e3", [1e5, 2e3]),
        ("1E5|2.5", [1e5, 2.5]),
        ("1700000000123456789|1700000000123456788", [1700000000123456789, 1700000000123456788]),
    ],
)
def test_recurring_quantities_stay_numbers(tmp_path, cells, numbers):
    columns = load(beside_a_count(tmp_path, cells.split("|") * 20))
    assert not columns.classes
    np.testing.assert_array_equal(columns["a"][: len(numbers)], np.array(numbers, columns["a"].dtype))
    assert (columns["a"].dtype == np.int64) == all(isinstance(number, int) for number in numbers)


@pytest.mark.parametrize("typo", ["4o", "l", "3+", "2b", "1.2.3"])
@pytest.mark.parametrize("distinct_count", [5, 90])
def test_one_typo_among_numbers_is_refused_with_its_line(tmp_path, typo, distinct_count):
    cells = [typo if row == 50 else row % distinct_count + 1 for row in range(100)]
    with pytest.raises(LocalError, match="in line 52") as caught:
        load(beside_a_count(tmp_path, cells))
    assert repr(typo) in caught.value.message and "rows=" not in caught.value.fix


@pytest.mark.parametrize("first_cells", [["7", "12", "950"], ["0.5", "12", ""], ["-2.5", "3"], ["<0.5"]])
@pytest.mark.parametrize("cell", ["0", "07", "", "NA", "-", "1.200", "1.2.3", "1-2", "1,5", "4o", "9" * 19, "."])
def test_a_cell_has_the_same_effect_in_a_later_batch(monkeypatch, first_cells, cell):
    table = pyarrow.table({"a": [*first_cells * 30, cell, *map(str, range(10, 50))]})
    results = []
    for rows in (1_000, 10):
        monkeypatch.setattr(arrow, "ROWS_MAX", rows)
        try:
            results.append(load(table))
        except LocalError as error:
            results.append(str(error))
    assert results[0] == results[1]


@pytest.mark.parametrize(("row", "option", "count"), [(2, "?rows=5-101", 97), (97, "?rows=2-98", 97)])
def test_the_refusal_of_a_first_or_last_row_names_the_rows_without_it(tmp_path, row, option, count):
    path = beside_a_count(tmp_path, ["see 3" if number == row else number / 4 for number in range(100)])
    with pytest.raises(LocalError) as caught:
        load(path)
    assert f"add {option} to" in caught.value.fix
    assert load(path + option).rows == count


def test_a_refusal_names_all_columns_and_a_caller_can_take_the_others(tmp_path):
    cells = {"a": ["1,659", "1,712"], "b": ["$5", "€7"], "c": [1, 2], "d": ["word " * 60, "x"]}
    path = saved(tmp_path / "table.csv", cells)
    with pytest.raises(LocalError, match=r"column 'a' has .* cannot be read either: 'b', 'd'"):
        load(path)
    (tmp_path / "table.jsonl").write_text('{"a": 1, "b": {"x": 1}, "c": 1}\n{"a": "x", "b": {"x": 1}, "c": 2}\n')
    for source, bad_names in ((path, "abd"), (tmp_path / "table.jsonl", "ab")):
        errors = {}
        assert list(load(source, on_bad_column=errors.__setitem__)) == ["c"]
        assert sorted(errors) == list(bad_names)


def test_codes_that_are_too_many_for_classes_are_exact_integers_or_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(class_rules, "CLASSES_MAX", 50)
    ids = [f"{row * 7:06}" for row in range(60)]
    columns = load(beside_a_count(tmp_path, ids))
    assert columns["a"].tolist() == list(map(int, ids)) and "codes, which are read as integers" in columns.notes[0]
    with pytest.raises(LocalError, match=r"'a' holds texts, not classes.*--columns"):
        load(beside_a_count(tmp_path, [*ids, "7"]))


@pytest.mark.parametrize(
    ("cells", "units", "numbers"),
    [("00417|10455", (), [417, 10455]), ("2|2b|3c", ("b", "c"), [2, 2, 3]), ("1|X|2", (), [1, math.nan, 2])],
)
def test_a_run_that_was_trained_on_numbers_gets_numbers(tmp_path, cells, units, numbers):
    column = ColumnEncoding("a", number=NumberFormat(units=units))
    path = beside_a_count(tmp_path, cells.split("|") * 20)
    columns = load_raw(path, Preprocessing(target=ColumnEncoding("n"), columns=(column,)))
    np.testing.assert_array_equal(columns["a"][: len(numbers)], numbers)


@pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet"])
def test_a_later_file_has_the_types_of_the_first(tmp_path, suffix):
    for name, codes, sizes in (("train", ["007", "12"], ["5", "12"]), ("test", ["12", "12"], ["05", "12"])):
        frame = pd.DataFrame({"code": codes, "size": sizes})
        options = {"orient": "records", "lines": True} if suffix == "jsonl" else {"index": False}
        getattr(frame, f"to_{suffix.rstrip('l')}")(tmp_path / f"{name}.{suffix}", **options)
    columns = load(tmp_path)
    assert (columns.classes, columns["size"].tolist()) == ({"code": ("007", "12")}, [5, 12, 5, 12])


def test_a_chosen_name_finds_its_column_in_another_case(tmp_path):
    frame = pd.DataFrame({"REGION": ["1", "2"], "n": [3, 4]})
    frame.to_parquet(tmp_path / "table.parquet")
    frame.to_json(tmp_path / "table.jsonl", orient="records", lines=True)
    for source in (frame, saved(tmp_path / "table.csv", dict(frame)), *tmp_path.glob("*.[pj]*")):
        assert load(source, keep=["Region"], categorical=["Region"]).classes == {"Region": ("1", "2")}


def test_a_model_takes_what_its_workbook_displays():
    assert [number_of(cell) for cell in ("$5,877.52", "$5,877", "12,50 €")] == [5877.52, 5877, 12.5]
    assert days_of("05/23/2023", "ymd") == days_of("23.05.2023", "ymd") == (date(2023, 5, 23) - date(1970, 1, 1)).days
    with pytest.raises(ValueError, match="order"):
        days_of("05/06/2023", "ymd")


@pytest.mark.parametrize(("date_format", "month"), [("mm/dd/yyyy", 5), ("dd/mm/yyyy", 6)])
def test_a_run_keeps_the_order_in_which_its_workbook_displays_dates(tmp_path, date_format, month):
    workbook = Workbook()
    workbook.active.append(["day", "share", "y"])
    for row in range(2, 12):
        workbook.active.append([date(2023, row, 3), row / 100, row % 2])
        workbook.active.cell(row, 1).number_format = date_format
        workbook.active.cell(row, 2).number_format = "0%"
    workbook.save(path := tmp_path / "table.xlsx")
    day, share = fit_table([load(path)], "y", ["day", "share"], (), False).preprocessing.columns
    assert day.date.days("05/06/2023") == day.date.days(f"2023-{month}-{11 - month}")
    assert share.number.number("15%") == 0.15
    earlier_run = Preprocessing(target=ColumnEncoding("y"), columns=(ColumnEncoding("share"),))
    assert load_raw(path, earlier_run)["share"][0] == 0.02


def test_a_json_table_is_parsed_once(tmp_path, monkeypatch):
    rows = ({"town": f"town {row % 3}", "price": f"${row}"} for row in range(600))
    (path := tmp_path / "table.jsonl").write_text("\n".join(map(json.dumps, rows)))
    readings = []
    json_records = table_files.json_records
    monkeypatch.setattr(table_files, "json_records", lambda file: readings.append(file) or json_records(file))
    assert (load(path)["price"].tolist(), len(readings)) == (list(range(600)), 1)


@pytest.mark.parametrize("depth", [33, 70])
def test_deeply_nested_lists_are_refused(tmp_path, depth):
    (path := tmp_path / "table.jsonl").write_text(f'{{"a": {"[" * depth}1{"]" * depth}, "y": 1}}\n')
    with pytest.raises(LocalError, match=f"column 'a' holds lists that are nested {depth} deep"):
        load(path)


def test_pyarrow_is_imported_only_for_a_table_and_pandas_never(tmp_path):
    code = (
        "import sys; from cyxnode.prepare.readers.load import load; assert 'pyarrow' not in sys.modules; "
        "load(sys.argv[1]); assert 'pandas' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", code, beside_a_count(tmp_path, ["$5", "", "$1,200"])], check=True)
